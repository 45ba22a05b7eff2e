"""`init --from-machines`: replaces an administrator's directory that is lost."""

from __future__ import annotations

import shlex
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path

from kvdb.tools.cli.machines.apply import SudoPassword, confirm
from kvdb.tools.cli.runtime.console import DONE, FAILED
from kvdb.tools.cli.runtime.next_steps import print_steps
from kvdb.tools.cli.runtime.offline_command import note
from kvdb.tools.deploy.administrator import ADMIN_USER, PASSWORD_FILE, Administrator
from kvdb.tools.deploy.apply.adoption import Adoption
from kvdb.tools.deploy.apply.agent import LINK_DIRECTORY
from kvdb.tools.deploy.apply.connection import Connection
from kvdb.tools.deploy.apply.source import INSTALLED, own_source
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.instructions import install_commands, kvdbctl_command, short_path
from kvdb.tools.deploy.machine_users import uses_accounts
from kvdb.tools.deploy.record import Record
from kvdb.tools.deploy.templates import CA_FILE


def init_from_machines(hosts: list[str], path: Path, yes: bool) -> int:
    """Write the directory `path` for the cluster on `hosts`; return the exit status."""
    with ExitStack() as stack:
        password = SudoPassword()
        adoption = Adoption(
            path,
            lambda host: stack.enter_context(closing(Connection(host, password, note))),
            datetime.now(UTC),
        )
        note(f"checking {', '.join(hosts)}")
        try:
            record = adoption.plan(hosts, own_source() or INSTALLED)
        except DeployError as error:
            raise DeployError(f"nothing was changed: {error}") from None
        _show(record, path, adoption.has_expired)
        if not yes and not confirm("Make these changes?", "--yes"):
            return FAILED
        try:
            admin = adoption.execute(record)
        except BaseException:
            note("stopped; this command continues from here when you run it again")
            raise
    _print_next_steps(admin, adoption.has_expired)
    return DONE


def _show(record: Record, path: Path, has_expired: bool) -> None:
    hosts = ", ".join(one.host for one in record.machines)
    if has_expired:
        note(
            "warning: the certificates have expired, so no member can list the others:"
            " go on only if you have named all machines"
        )
    note(f"this writes {short_path(path)} for the members on {hosts}")
    note("they will trust a new CA besides the old one, and none of them restarts")
    if uses_accounts(record) and not has_expired:
        note("root gets a new password, and the old one stops working at once")


def _print_next_steps(admin: Administrator, has_expired: bool) -> None:
    password = short_path(admin.path / PASSWORD_FILE)
    issue = kvdbctl_command(admin.path, "cert", "issue")
    if admin.record.bin_dir == LINK_DIRECTORY:
        commands, words = [], ("apply", "--no-upgrade")
    else:
        # Without an upgrade, `apply` cannot rotate the CA of an installation by hand.
        commands = install_commands(admin, admin.record.machines)
        words = ("cert", "rotate-ca")
    commands.append(kvdbctl_command(admin.path, *words, "--clients-updated"))
    if not uses_accounts(admin.record):
        login = f"Put root's password from your access file into {password}."
    elif has_expired:
        login = f"The last command below gives root the new password in {password}."
        root = admin.client_path(ADMIN_USER)
        change = kvdbctl_command(root, "user", "passwd", ADMIN_USER)
        commands += [f"{issue} {ADMIN_USER}", f"{change} < {shlex.quote(password)}"]
    else:
        login = f"Root has a new password, which is in {password}."
    print_steps(
        [
            f"Wrote {short_path(admin.path.parent)}. Keep {short_path(admin.path)}"
            " safe: it has the new CA's key.",
            f"{login} Other users keep their passwords.",
            f"Give {short_path(admin.path / CA_FILE)} to every client in place of its"
            f" {CA_FILE}. A client with a certificate needs the directory from"
            f' "{issue} USER" instead.',
            "Then move the members to the new CA, which shuts out all other clients:",
            commands,
        ],
        admin=str(admin.path),
        machines={m.host: str(admin.machine_path(m)) for m in admin.record.machines},
    )
