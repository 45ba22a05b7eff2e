"""A cluster's directory in git, which has none of its secrets."""

import shutil

import pytest

from kvdb.tools.deploy import rotation
from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.apply import renewal
from kvdb.tools.deploy.authority import read_pair
from kvdb.tools.deploy.errors import DeployError
from tests.tools.deploy.clones import SECRETS, clone


def test_git_gets_no_secret(admin):
    admin.issue("web", 30, renew=False)
    rotation.advance(admin)
    tree = clone(admin.path, secrets=()).parent
    files = [one for one in tree.rglob("*") if one.is_file()]
    assert tree / "admin/versions.txt" in files
    for secret in ("PRIVATE KEY", "$scrypt$", admin.password()):
        assert not [one for one in files if secret in one.read_text()]


def test_an_older_directory_gets_a_gitignore_unless_it_has_one(admin):
    path = admin.path.parent / ".gitignore"
    written = path.read_text()
    path.write_text("mine\n")
    admin.refresh()
    assert path.read_text() == "mine\n"
    path.unlink()
    admin.refresh()
    assert path.read_text() == written


@pytest.mark.parametrize("name", ["ca.key", "initial-accounts.toml"])
def test_a_missing_secret_is_named(admin, name):
    path = clone(admin.path, secrets={*SECRETS} - {name})
    with pytest.raises(DeployError, match=f"{name} is missing.*not kept in git"):
        Administrator(path, admin.now).refresh()


def test_a_clone_keeps_a_clients_certificate_until_it_is_renewed(admin):
    original = admin.issue("web", 30, renew=False)
    other = Administrator(clone(admin.path), admin.now)
    path = other.client_path("web")
    other.refresh()
    assert (path / "client.crt").read_text() == (original / "client.crt").read_text()
    with pytest.raises(DeployError, match="--renew"):
        other.issue("web", 30, renew=False)
    assert renewal.reminders(other) == []
    other.issue("web", 30, renew=True)
    shutil.copy(path / "client.crt", original)  # as git pull does
    admin.refresh()
    read_pair(original / "client.crt", path / "client.key")
    assert "do not give these files" in renewal.reminders(admin)[0]


def test_the_old_cas_key_does_not_undo_a_rotation(admin):
    old = (admin.path / "ca.key").read_text()
    rotation.advance(admin)
    for reason in ("being replaced", "has rotated the CA"):
        rotation.advance(admin)
        path = clone(admin.path)
        (path / "ca.key").write_text(old)
        with pytest.raises(DeployError, match=reason):
            Administrator(path, admin.now).refresh()
