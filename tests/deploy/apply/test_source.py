"""What is sent to the machines for a wheel, a checkout and a git URL."""

import shutil
import subprocess

import pytest

from kvdb.deploy.apply.source import read_release
from kvdb.deploy.errors import DeployError


@pytest.fixture
def checkout(tmp_path):
    path = tmp_path / "my checkout"
    for name in (
        "pyproject.toml",
        "kvdb/common/version.py",
        "kvdb-cluster/admin/ca.key",
    ):
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_text('__version__: Final = "1.2.3"\n')
    return path


def test_only_the_sources_of_a_checkout_are_sent_and_name_the_release(checkout):
    release = read_release(checkout.name, checkout.parent, ["s3"])
    assert set(release.files) == {
        "sources/pyproject.toml",
        "sources/kvdb/common/version.py",
    }
    assert (release.name[:6], release.requirement) == ("1.2.3-", "sources[s3]")
    (checkout / "kvdb/new.py").touch()
    assert read_release(str(checkout), checkout, ["s3"]).name != release.name


@pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")
def test_a_git_url_gives_the_files_of_its_revision(checkout):
    git = ["git", "-C", checkout, "-c", "user.name=x", "-c", "user.email=x@example.org"]
    for command in ("init", "add .", "commit -m first", "tag v1"):
        subprocess.run([*git, *command.split()], check=True, capture_output=True)
    tagged = read_release(str(checkout), checkout, [])
    (checkout / "pyproject.toml").write_text("changed")
    assert read_release(f"git+{checkout.as_uri()}@v1", checkout, []) == tagged


@pytest.mark.parametrize("source", ["kvdb", "kvdb-raft", "kvdb-raft==0.3.0", "."])
def test_a_name_is_never_passed_to_pip(tmp_path, source):
    with pytest.raises(DeployError, match="--source"):
        read_release(source, tmp_path, [])
