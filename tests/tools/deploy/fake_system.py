"""A machine on which `Installer` works, and which only records the commands."""

import os
from datetime import UTC, datetime

from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.install import Installer
from kvdb.tools.deploy.system import System


class FakeSystem(System):
    def __init__(self, root):
        super().__init__(root)
        (root / "etc/systemd/system").mkdir(parents=True)
        self.commands = []
        self.is_root = self.has_systemd = True
        self.addresses = ["10.0.0.1"]

    def is_superuser(self):
        return self.is_root

    def run(self, *command):
        if not self.has_systemd:
            raise DeployError("systemctl is not installed")
        self.commands.append(" ".join(command))
        return ""

    def user_ids(self, name):
        exists = any(one.startswith("useradd") for one in self.commands)
        return (os.getuid(), os.getgid()) if exists else None

    def login_home(self):
        return self.root / "home/ann"

    def own_addresses(self, host):
        return self.addresses

    def install(self, source, replace=False, keep_data=False, update=False):
        now = datetime.now(UTC)
        installer = Installer(source, self, "/srv/my kvdb/bin", now, print)
        installer.install(replace, keep_data, update)
