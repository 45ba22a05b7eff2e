"""
Keeps the administrator's directory from `init` in step with changes of the membership.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import click

from kvdb.cli.cluster.join_instructions import Instructions, NewMember
from kvdb.cli.runtime.session import Session
from kvdb.deploy.administrator import Administrator, open_administrator
from kvdb.deploy.errors import DeployError
from kvdb.deploy.install import ETC_DIRECTORY
from kvdb.deploy.instructions import install_commands, kvdbctl_command, short_path
from kvdb.deploy.record import parse_peer_address
from kvdb.store.membership.peer_urls import read_url


class RecordedMachines:
    """The machines that the administrator's directory at `path` records."""

    def __init__(self, path: Path) -> None:
        self._path = path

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
        urls = {m.id: m.url for m in await session.client.members(of_leader=True)}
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
            admin.update_ids(urls)
        return urls

    def add(self, new: NewMember) -> Instructions:
        """
        Write the directory of a member that was added, and return how to install it.

        @raise click.ClickException: the directory cannot be written.
        """
        with self._opened(
            f"; member {new.id} is added, so repeat the command"
        ) as admin:
            is_reused = admin.has_had_member(parse_peer_address(new.url)[0])
            machine = admin.add_machine(new.id, new.url, [m.url for m in new.others])
        notes = [f"wrote {short_path(admin.machine_path(machine))}"]
        if new.replaces is not None:
            notes.append(self._remaining_keys())
        options = ["--replace"] if is_reused else []
        if is_reused:
            notes.append(
                "install --replace stops an earlier member on that machine, and moves"
                " its data aside; without systemd, do both by hand first"
            )
        notes.append(f"with kvdb in {admin.record.bin_dir} on {machine.host}, run:")
        wait = kvdbctl_command(admin.path, "member", "promote", str(new.id))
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
        return Instructions(notes, install_commands(admin, [machine], "--keep-data"))

    def keep(self, urls: list[str]) -> str:
        """
        Forget the machines whose peer URLs are not among `urls`, after a removal.

        @return: a warning about the keys that the removed machine still has.
        @raise click.ClickException: the record cannot be written.
        """
        with self._opened("; the member is removed nonetheless") as admin:
            admin.keep_machines(urls)
        return self._remaining_keys()

    def _remaining_keys(self) -> str:
        rotate = kvdbctl_command(self._path, "cert", "rotate-ca")
        return (
            "the removed member's keys still log in with the role root: if you retire"
            f" its machine, erase {ETC_DIRECTORY} and the copied directory there, and"
            f" if you cannot, run: {rotate}"
        )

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
