"""The changelog names each release, and can be made from its fragments."""

import re
import tomllib

from kvdb import __version__
from tests.support import ROOT
from tests.support.releases import RELEASES


def test_releases_are_named_by_their_commits():
    text = (ROOT / "CHANGELOG.md").read_text()
    _, newest, *earlier = text.split("\n## ")
    assert newest.startswith(f"{__version__} (")
    # A state since the last version is named in a fragment until the next release.
    fragments = [path.read_text() for path in ROOT.glob("changes/+*")]
    named = re.findall(r"\b[0-9a-f]{7}\b", "\n".join([text, *fragments]))
    assert set(named) == set(RELEASES)
    # No commit can name itself.
    assert all(re.search(r"[Cc]ommit [0-9a-f]{7}", one) for one in earlier)


def test_fragments_have_a_plus_and_an_area():
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    areas = "|".join(one["directory"] for one in settings["tool"]["towncrier"]["type"])
    for path in ROOT.glob("changes/*"):
        assert re.fullmatch(rf"(README|\+[\w-]+\.({areas}))\.md", path.name)
