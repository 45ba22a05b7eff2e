"""Keys for encrypted backups."""

from types import SimpleNamespace

from pyrage import x25519

from kvdb.core.backup.encryption import IDENTITY_VARIABLE


def new_key(path):
    """Write a new private key to `path`, as age-keygen does."""
    identity = x25519.Identity.generate()
    public = str(identity.to_public())
    path.write_text(f"# public key: {public}\n{identity}\n")
    environ = {IDENTITY_VARIABLE: str(path)}
    return SimpleNamespace(identity=identity, public=public, path=path, environ=environ)
