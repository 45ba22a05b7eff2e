"""What the workflow that publishes a release relies on."""

import re
import subprocess
import sys
import tomllib

import pytest
import yaml

from scripts import build_release
from scripts.build_release import CLIENT_PAGE, SERVER_PAGE, Origin, description
from tests.support import ROOT
from tests.support.releases import RELEASES

ORIGIN = Origin("https://example.org/owner/kvdb", "0123abc")
TARGETS = re.compile(r"]\(([^)\s]*)\)")


def test_links_are_rewritten_except_in_code():
    code = "`a[b](c)`\n```python\nd[e](f)\n```\n[g](https://example.org/) "
    text = code + "[`h`\ni](../j.md#k) ![l](m.png) [n](#o)"
    assert description(text, "docs/guides/p.md", None) == code + "`h`\ni  n"
    at = "https://example.org/owner/kvdb/{}/0123abc/docs/".format
    assert description(text, "docs/guides/p.md", ORIGIN) == (
        f"{code}[`h`\ni]({at('blob')}j.md#k) ![l]({at('raw')}guides/m.png)"
        f" [n]({at('blob')}guides/p.md#o)"
    )


@pytest.mark.parametrize("origin", [None, ORIGIN])
@pytest.mark.parametrize("page", [SERVER_PAGE, CLIENT_PAGE])
def test_a_description_has_no_dead_link(page, origin):
    text = description((ROOT / page).read_text(), page, origin)
    assert "not on PyPI" not in text
    for target in TARGETS.findall(text):
        assert target.startswith("https://")
        if ORIGIN.commit in target:
            assert (ROOT / target.split(f"{ORIGIN.commit}/")[1].split("#")[0]).exists()


def test_the_metadata_names_the_source_and_the_changelog(tmp_path, monkeypatch):
    monkeypatch.setenv("REPOSITORY_URL", f"{ORIGIN.url}.git")
    monkeypatch.setenv("RELEASE_COMMIT", ORIGIN.commit)
    build_release.copy_project(tmp_path, SERVER_PAGE)
    project = tomllib.loads((tmp_path / "pyproject.toml").read_text())["project"]
    assert project["urls"] == {
        "Source": f"{ORIGIN.url}/tree/0123abc",
        "Changelog": f"{ORIGIN.url}/blob/0123abc/CHANGELOG.md",
    }
    monkeypatch.delenv("RELEASE_COMMIT")
    with pytest.raises(SystemExit, match="set both"):
        build_release.origin_from_environment()


@pytest.mark.slow
def test_only_a_listed_commit_is_published():
    def check(commit):
        command = [sys.executable, ROOT / "scripts/listed_release.py", commit]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    newest = [*RELEASES][-1]
    outputs = rf"commit={newest}[0-9a-f]{{33}}\nversion=\d+\.\d+\.\d+\n"
    assert re.fullmatch(outputs, check(newest).stdout)
    for other in ("f4a6f46", "197ce1e", "0000000", "main", f"{newest}~1", ""):
        refused = check(other)
        assert (refused.returncode, refused.stdout) == (1, ""), other


def test_only_a_person_starts_the_workflow_and_no_publishing_job_runs_our_code():
    workflow = yaml.safe_load((ROOT / ".github/workflows/publish.yml").read_text())
    assert list(workflow[True]) == ["workflow_dispatch"]  # YAML reads `on` as true
    for job in workflow["jobs"].values():
        [access] = job["permissions"].values()
        assert access == "read" or "actions/checkout" not in str(job)
        assert not any("${{" in step.get("run", "") for step in job["steps"])
