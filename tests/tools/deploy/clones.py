"""Copies of a cluster's directory, as another administrator gets them from git."""

import os
import shutil
import subprocess
from pathlib import Path
from tempfile import mkdtemp

SECRETS = ("ca.key", "password", "initial-accounts.toml")


def clone(admin_path, secrets=SECRETS):
    """Return `admin` in a copy of what git would track, and of the named secrets."""
    tree = admin_path.parent
    place = Path(mkdtemp(dir=tree.parent))
    git = ["git", f"--git-dir={place}/git", f"--work-tree={tree}"]
    environment = {"PATH": os.environ["PATH"]}
    for words in ("init -q", "add -A", "checkout-index -a"):
        more = [f"--prefix={place}/clone/"] if "index" in words else []
        subprocess.run(
            [*git, *words.split(), *more], cwd=tree, env=environment, check=True
        )
    for name in secrets:
        shutil.copy(admin_path / name, place / "clone/admin")
    return place / "clone/admin"
