"""
What a restore and a recovery share: both found a new cluster on the recorded machines.

::

    prepare  install the release, and create the new data beside the old
    stop     stop all members, and keep them from starting at a boot
    switch   move the old data aside, and the new data into its place
    start    let a `Rollout` install and start the members

Rules:

* No member stops before everything that can be checked has been checked.
* Old data is moved aside, and never deleted.
* From the first stop to the end, `UNFINISHED_FILE` keeps a plain `apply` from starting
  a mixture of old and new members.
* A new cluster that has started may have acknowledged writes, so a repeated command
  goes on with it, and does not found another.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

from attrs import evolve

from kvdb.tools.deploy import templates
from kvdb.tools.deploy.administrator import UNFINISHED_FILE, Administrator
from kvdb.tools.deploy.apply.connection import Remote
from kvdb.tools.deploy.apply.members import Members
from kvdb.tools.deploy.apply.plan import Choices, Plan, Target
from kvdb.tools.deploy.apply.rollout import Rollout
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.files import PUBLIC_MODE, write_file
from kvdb.tools.deploy.record import read_toml, toml_lines


class Refounding(ABC):
    """
    One restore or recovery: call `plan`, and then `execute`, as with a `Rollout`.

    @param remotes: the agents of the recorded machines, by host.
    @param report: called with a sentence about each step.
    @ivar targets: the machines that take part, once `plan` has returned.
    """

    def __init__(
        self,
        admin: Administrator,
        remotes: Mapping[str, Remote],
        choices: Choices,
        report: Callable[[str], None],
    ) -> None:
        self.targets: list[Target] = []
        self._admin = admin
        self._remotes = remotes
        self._report = report
        self._members = Members(admin, remotes)
        # The worst day is no time for an upgrade that nobody has asked for.
        self._choices = evolve(
            choices,
            no_upgrade=not choices.is_source_named,
            keep_data=True,
            is_refounding=True,
        )

    @abstractmethod
    def plan(self) -> Plan:
        """
        Check the machines, change nothing, and fill in `targets`.

        @raise DeployError: the run is refused.
        """

    def execute(self, allow_outage: bool) -> str:
        """
        Found the new cluster.

        @param allow_outage: whether a running member of another cluster may be stopped.
        @return: what the operator must do next, if anything.
        @raise DeployError: a step has failed; `targets` has the machines' states.
        """
        if not allow_outage and (outage := self._outage()):
            raise DeployError(f"{outage}: confirm with --allow-outage")
        with self._discarding_on_error():
            remaining = self._execute()
        (self._admin.path / UNFINISHED_FILE).unlink()
        return remaining

    def discard(self) -> None:
        """Delete what has been prepared on the machines, and is not in use."""
        for target in self.targets:
            with suppress(DeployError):
                target.remote.call("discard")

    @contextmanager
    def _discarding_on_error(self) -> Iterator[None]:
        try:
            yield
        except DeployError:
            self.discard()
            raise

    @abstractmethod
    def _execute(self) -> str:
        """Take all steps from `prepare` to `start`."""

    def _rollout(self, hosts: Collection[str]) -> Rollout:
        remotes = {host: self._remotes[host] for host in hosts}
        return Rollout(self._admin, remotes, self._choices, self._report)

    def _outage(self) -> str:
        """Say which running member of another cluster would be stopped, if any."""
        for target in self.targets:
            if target.survey.is_running and not target.is_ours:
                return f"{target.host} runs a member that this directory does not know"
        return ""

    def _data(self, target: Target) -> str:
        return templates.data_directory(self._admin.record, target.machine)

    def _workspace(self, target: Target) -> str:
        """Return an empty directory beside the machine's data, for this run's files."""
        return str(target.remote.call("new_workspace", data=self._data(target)))

    def _offline(self, target: Target, *words: object, **more: object) -> Any:
        """
        Run an offline command of `kvdbctl` on a machine, and show its remarks.

        @param more: further arguments of `Agent.offline`.
        @raise DeployError: it has failed.
        """
        return self._result(target.host, self._try_offline(target, *words, **more))

    def _result(self, host: str, done: Mapping[str, Any]) -> Any:
        """Show the remarks of a command that `host` has run, and return its result."""
        for text in done["notes"]:
            self._report(f"{host}: {text}")
        if done["error"]:
            raise DeployError(f"{host}: {done['error']}")
        return done["result"]

    def _try_offline(self, target: Target, *words: object, **more: object) -> Any:
        build = target.survey.build if target.needs_build else target.build
        texts = [str(one) for one in words]
        return target.remote.call("offline", release=build, words=texts, **more)

    def _recover_words(self, target: Target) -> list[str]:
        """Return the command that makes the machine's data that of a new cluster."""
        data, url = self._data(target), target.machine.peer_url
        return ["recover", f"--data-dir={data}", "--id=1", f"--cluster={url}"]

    def _stop(self, flag: str, **progress: object) -> None:
        """Stop all members, for the run that `apply` begins with `flag`."""
        self._note_unfinished(flag, **progress)
        for target in self.targets:
            if target.survey.is_running:
                self._report(f"{target.host}: stopping the member")
            target.remote.call("stop")
            target.state = "its member is stopped, and has its old data"

    def _noted(self) -> dict[str, Any]:
        """Return how far an unfinished run has got; empty if there is none."""
        path = self._admin.path / UNFINISHED_FILE
        return read_toml(path) if path.exists() else {}

    def _note_unfinished(self, flag: str, **progress: object) -> None:
        text = toml_lines({"flag": flag, **progress})
        write_file(self._admin.path / UNFINISHED_FILE, text, PUBLIC_MODE)

    def _switch(self, target: Target, uninstall: bool) -> None:
        """
        Move a stopped member's data aside, and any that was prepared into its place.

        @param uninstall: whether to move the member's configuration aside too.
        """
        data = self._data(target)
        aside = target.remote.call("switch", data=data, uninstall=uninstall)
        if aside:
            self._report(f"{target.host}: moved the old data to {aside}")
        target.state = "its member is stopped, and its old data is set aside"

    def _start(self, hosts: Collection[str]) -> str:
        """Install and start the members on `hosts`, and wait for their health."""
        rollout = self._rollout(hosts)
        try:
            rollout.plan()
            return rollout.execute(allow_outage=True)
        finally:
            states = {one.host: one.state for one in rollout.targets}
            for target in self.targets:
                if states.get(target.host, "not changed") != "not changed":
                    target.state = states[target.host]
