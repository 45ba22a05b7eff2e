"""
Makes the images without a registry, and keeps them for later runs.

The stand-in for the base image is the same Debian with its own Python of the same
version.  It has the wheels of kvdb's dependencies, because a build has no route out.
"""

import re
import shutil

from tests.containers.engine import DIRECTORY, podman
from tests.machines.supplies import RELEASE, check_out, download_wheels, make_once, run
from tests.support import ROOT

SUITE, PYTHON = "trixie", "3.13"
PACKAGES = "python3,python3-venv,python-is-python3,libstdc++6"
BASE = f"docker.io/library/python:{PYTHON}-slim"
CURRENT, RELEASED = "localhost/kvdb:current", "localhost/kvdb:released"

RELEASED_TREE = DIRECTORY / RELEASE
_DEBIAN = DIRECTORY / f"root-{SUITE}"
_BASE_CONTEXT = DIRECTORY / "base"
_BASE_RECIPE = f"""
FROM localhost/{SUITE}
COPY wheels /srv/wheels
ENV PATH=/usr/sbin:/usr/bin PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/wheels
"""


def download():
    """Fetch what the images need and earlier runs have not left."""
    bootstrap = ("mmdebstrap", "--variant=essential", f"--include={PACKAGES}", SUITE)
    make_once(_DEBIAN, lambda target: run(*bootstrap, target / "root.tar"))
    examples = ("Containerfile", "compose.yaml", "examples")
    make_once(RELEASED_TREE, lambda target: check_out(RELEASE, target, examples))
    for tree in (ROOT, RELEASED_TREE):
        pyproject = (tree / "pyproject.toml").read_text()
        download_wheels(pyproject, PYTHON, _BASE_CONTEXT / "wheels")


def build_base():
    """Build the stand-in under the name of the base image."""
    if not podman("images", "--quiet", f"localhost/{SUITE}"):
        podman("import", _DEBIAN / "root.tar", f"localhost/{SUITE}")
    (_BASE_CONTEXT / "Containerfile").write_text(_BASE_RECIPE)
    build(BASE, _BASE_CONTEXT)


def build(name, tree):
    """Build the image `name` from the Containerfile in `tree`."""
    podman("build", "--pull-never", "--tag", name, tree)


def use_checkout(tree, image, target):
    """Make `target` a checkout of `tree`, and build `image` for its pods."""
    shutil.rmtree(target, ignore_errors=True)
    ignored = shutil.ignore_patterns("__pycache__", "dropin.cache")
    for name in ("kvdb", "twisted", "examples"):
        shutil.copytree(tree / name, target / name, ignore=ignored)
    for name in (
        "pyproject.toml",
        "README.md",
        "LICENSE",
        "Containerfile",
        "compose.yaml",
    ):
        shutil.copy(tree / name, target)
    for path in target.glob("examples/kubernetes*.yaml"):
        path.write_text(re.sub(r"image: \S+", f"image: {image}", path.read_text()))
    # Compose needs these layers in the cache: a build through Podman's socket ignores
    # BUILDAH_ISOLATION, and could run no instruction without a cgroup of its own.
    build(image, target)
