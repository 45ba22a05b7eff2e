"""
Keeps the administrator's directory from `init` in step with changes of the membership.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

import click

from kvdb.client.errors import ClientError
from kvdb.core.store.membership.peer_urls import read_url
from kvdb.tools.cli.access.account_calls import ROOT_NAME, Accounts
from kvdb.tools.cli.cluster.join_instructions import Instructions, NewMember
from kvdb.tools.cli.cluster.member_changes import is_unstarted
from kvdb.tools.cli.runtime.session import Session
from kvdb.tools.deploy import machine_users
from kvdb.tools.deploy.administrator import Administrator, open_administrator
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.instructions import (
    APPLY_WORDS,
    install_commands,
    kvdbctl_command,
    short_path,
    uses_apply,
)
from kvdb.tools.deploy.record import (
    RECORD_FILE,
    Machine,
    parse_peer_address,
    read_record,
)
from kvdb.tools.deploy.templates import ETC_DIRECTORY


class RecordedMachines:
    """
    The machines that the administrator's directory at `path` records.

    @param as_json: whether a program reads the instructions.
    """

    def __init__(self, path: Path, as_json: bool = False) -> None:
        self._path = path
        self._as_json = as_json

    async def check(
        self, session: Session, url: str | None, port: int | None, old: int | str = 0
    ) -> dict[int, str]:
        """
        Check, before the membership changes, that a new member can get its directory.

        @param url: its peer URL; None for that of the member that it replaces.
        @param port: its port for clients, if the operator chose one.
        @param old: the id or peer URL of the member that it replaces.
        @return: the peer URLs of the present members, by id.
        @raise click.ClickException: it cannot.
        """
        members = await session.client.members(of_leader=True)
        urls = {one.id: one.url for one in members}
        old_url = urls.get(old) if isinstance(old, int) else old
        url = url or old_url
        if url is None:
            return urls  # the replacement itself explains that the member is unknown
        leaving = {read_url(url), read_url(old_url or url)}
        staying = [one for one in urls.values() if read_url(one) not in leaving]
        with self._opened() as admin:
            if port not in (None, admin.record.port):
                raise DeployError(
                    f"--port: all members of this cluster use {admin.record.port}"
                )
            admin.check_new_member(url, staying)
            # A member that has yet to start may be the successor that a leader has
            # added for --rejoin.  With its id, the machine would pass for installed,
            # and keep the data that prevents its start.
            admin.update_ids({m.id: m.url for m in members if not is_unstarted(m)})
            admin.update_replicas({one.url: one.replica for one in members})
        for text in admin.notes:
            session.note(text)
        return urls

    def was_replica(self, old: int | str, urls: Mapping[int, str]) -> bool | None:
        """
        Whether the removed member with the id or peer URL `old` was a replica; None if
        it is still a member, or the record does not show it.

        @param urls: the peer URLs of the present members, by id.
        """
        with self._opened() as admin:
            present = admin.machines_among(list(urls.values()))
            gone = [one for one in admin.record.machines if one not in present]
            if isinstance(old, str):
                named = [one for one in admin.machines_among([old]) if one in gone]
            elif old in urls:
                return None
            else:
                # The record has no ids of founding members.
                named = [one for one in gone if one.joined_as == old]
                named = named or [one for one in gone if not one.joined_as]
        return named[0].replica if named else None

    def held_urls(self) -> list[str]:
        """Return the peer URLs of the machines that have `keep-release`."""
        try:
            record = read_record(self._path / RECORD_FILE)
        except (DeployError, OSError):
            return []  # the commands that change the record report that
        return [one.peer_url for one in record.machines if one.keep_release]

    def promote(self, url: str) -> None:
        """
        Record that the member at the peer URL `url` is a voter.

        @raise click.ClickException: the record cannot be written.
        """
        # Waiting for a joining member must work while `apply` has locked the directory.
        consequence = "; the member is a voter nonetheless, so repeat the command"
        with suppress(DeployError, OSError):
            unlocked = Administrator(self._path, datetime.now(UTC))
            if not any(one.replica for one in unlocked.machines_among([url])):
                return
        with self._opened(consequence) as admin:
            admin.update_replicas({url: False})

    def add(self, new: NewMember) -> Instructions:
        """
        Write the directory of a member that was added, and return how to install it.

        @raise click.ClickException: the directory cannot be written.
        """
        with self._opened(
            f"; member {new.id} is added, so repeat the command"
        ) as admin:
            is_reused = admin.has_had_member(parse_peer_address(new.url)[0])
            before = admin.record.machines
            others = [one.url for one in new.others]
            machine = admin.add_machine(new.id, new.url, others, new.is_replica)
        notes = [*admin.notes, f"wrote {short_path(admin.machine_path(machine))}"]
        if new.replaces is not None:
            notes.append(self._remaining_keys(admin, before))
        if uses_apply(admin, self._as_json):
            notes.append(f"to install and start the member on {machine.host}, run:")
            return Instructions(notes, [kvdbctl_command(admin.path, *APPLY_WORDS)])
        options = ["--replace"] if is_reused else []
        if is_reused:
            notes.append(
                "install --replace stops an earlier member on that machine, and moves"
                " its data aside; without systemd, do both by hand first"
            )
        notes.append(f"with kvdb in {admin.record.bin_dir} on {machine.host}, run:")
        wait = kvdbctl_command(admin.path, "member", "promote", str(new.id))
        if new.is_replica:
            endpoint = admin.record.client_url(machine)
            words = ("health", "--wait", "600", "--endpoints", endpoint)
            wait = kvdbctl_command(admin.path, *words)
        return Instructions(
            notes, [*install_commands(admin, [machine], *options), wait]
        )

    def move(self, old_url: str, url: str, others: list[str]) -> Instructions:
        """
        Write the directory of a member whose peer URL has changed from `old_url` to
        `url`, and return how to install it.

        @param others: the peer URLs of the other members.
        @raise click.ClickException: the directory cannot be written.
        """
        with self._opened("; the peer URL is changed nonetheless") as admin:
            machine = admin.move_machine(old_url, url, others)
        notes = [
            f"wrote {short_path(admin.machine_path(machine))}",
            f"once {machine.host} has the member's data, this restarts it there:",
        ]
        if uses_apply(admin, self._as_json):
            apply = kvdbctl_command(admin.path, *APPLY_WORDS, "--keep-data")
            return Instructions(notes, [apply])
        return Instructions(notes, install_commands(admin, [machine], "--keep-data"))

    def keep(self, urls: list[str]) -> str:
        """
        Forget the machines whose peer URLs are not among `urls`, after a removal.

        @return: a warning about the keys that the removed machine still has.
        @raise click.ClickException: the record cannot be written.
        """
        with self._opened("; the member is removed nonetheless") as admin:
            before = admin.record.machines
            admin.keep_machines(urls)
        return self._remaining_keys(admin, before)

    async def update_users(self, session: Session) -> None:
        """
        Create the users of new machines, and delete those of removed ones.  A failure
        is only reported, because the membership has changed already.
        """
        with self._opened() as admin:
            record = admin.record
        if not machine_users.uses_accounts(record):
            return
        accounts = Accounts(session)
        try:
            users = await accounts.names("user/list", "users")
            for user in machine_users.retired_users(record, users):
                await accounts.change("user/delete", name=user)
                session.note(f"deleted the removed machine's user {user}")
            for user in machine_users.needed_users(record):
                if user not in users:
                    options = {"no_password": True}
                    await accounts.change("user/add", name=user, options=options)
                    await accounts.change("user/grant", user=user, role=ROOT_NAME)
        except ClientError as error:
            session.note(
                f"warning: the machines' users are not updated ({error}), so a removed"
                f" machine may still log in: run {kvdbctl_command(self._path, 'apply')}"
            )

    def _remaining_keys(self, admin: Administrator, before: list[Machine]) -> str:
        """Warn of the keys of a removed machine, which is one of `before`."""
        record = admin.record
        users = {machine_users.user_of(record, one) for one in before}
        if machine_users.MACHINE_USER in users:
            keys = "keys still log in with the role root, as a user that machines share"
        else:
            keys = "certificate stays valid for its host"
        rotate = kvdbctl_command(self._path, "cert", "rotate-ca")
        advice = (
            f"the removed member's {keys}: if you retire its machine, erase"
            f" {ETC_DIRECTORY} there, and if you cannot, run: {rotate}"
        )
        if not machine_users.uses_accounts(record):
            return advice
        rotate_key = kvdbctl_command(self._path, "auth", "rotate-key")
        return f"{advice}; its data is enough to forge tokens, so run: {rotate_key}"

    @contextmanager
    def _opened(self, consequence: str = "") -> Iterator[Administrator]:
        try:
            with open_administrator(self._path, datetime.now(UTC)) as admin:
                yield admin
        except DeployError as error:
            raise click.ClickException(f"{error}{consequence}") from None
        except OSError as error:
            name = error.filename or self._path
            raise click.ClickException(
                f"{name}: {error.strerror}{consequence}"
            ) from None
