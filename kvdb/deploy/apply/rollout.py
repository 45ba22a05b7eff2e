"""
Checks all machines, and changes them in an order that keeps the cluster serving.

::

    plan     survey the machines, and take over the options that were edited there
    prepare  install the release beside the running one, and let it check the files
    change   reload; start what is down; restart one at a time, the leader last
    finish   take the remaining steps of a CA rotation; delete what is obsolete

Rules:

* `plan` changes neither a machine nor the administrator's directory.
* No member is touched until every machine has passed `prepare`.
* The majority is counted again before each restart.
"""

from __future__ import annotations

import json
import shutil
import tempfile
import time
import tomllib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from attrs import define, evolve, field, frozen

from kvdb.deploy import machine_users, options, rotation, templates
from kvdb.deploy.administrator import ADMIN_NAME, RECORD_FILE, Administrator
from kvdb.deploy.apply.agent import LINK_DIRECTORY, encoded
from kvdb.deploy.apply.connection import Refusal, Remote
from kvdb.deploy.apply.members import Members
from kvdb.deploy.apply.source import Release, read_release
from kvdb.deploy.errors import DeployError
from kvdb.deploy.install import Action
from kvdb.deploy.probe import NoAnswer
from kvdb.deploy.record import Machine
from kvdb.deploy.rotation import Step
from kvdb.deploy.templates import CONFIG_FILE, ETC_DIRECTORY, MACHINE_FILE

HEALTH_POLL_SECONDS: Final = 0.3
"""Seconds between two checks whether a member has reached the awaited state."""

_SENT_FILES: Final = (
    *templates.COPIED_FILES,
    *templates.UNIT_FILES,
    CONFIG_FILE,
    MACHINE_FILE,
)
_INTENTIONS: Final = {
    Action.NONE: "no change",
    Action.RELOAD: "install new files, without a restart",
    Action.START: "start the member",
    Action.RESTART: "restart the member",
}


@frozen(kw_only=True)
class Choices:
    """
    What the operator has asked for, beyond the administrator's directory.

    @ivar source: the wheel, checkout or git URL to install.
    @ivar wait: the seconds that a member may take to start, and then to become healthy.
    @ivar replace, keep_data: as for `kvdbctl install`, on machines that are new.
    @ivar restart: whether to restart all members even if nothing requires it.
    @ivar clients_updated: whether clients have the files of the rotation's last step.
    """

    source: str
    wait: float = 300.0
    replace: bool = False
    keep_data: bool = False
    restart: bool = False
    clients_updated: bool = False


@define
class Target:
    """
    A machine, and what this run does to it.

    @ivar survey: the result of `Agent.survey`.
    @ivar flags: the flags of `kvdbctl install` on it.
    @ivar is_mere_restart: whether it restarts only because the operator has asked.
    @ivar details: the changes, for the operator.
    @ivar state: how far this run has got with it, for the operator.
    """

    machine: Machine
    remote: Remote
    survey: dict[str, Any] = field(factory=dict)
    flags: list[str] = field(factory=lambda: ["--update"])
    action: Action = Action.NONE
    is_mere_restart: bool = False
    details: list[str] = field(factory=list)
    state: str = "not changed"

    @property
    def host(self) -> str:
        """The machine's host."""
        return self.machine.host

    @property
    def marker(self) -> dict[str, Any]:
        """The installed `machine.toml`; empty if there is none, or a damaged one."""
        try:
            return tomllib.loads(self.survey["marker"])
        except ValueError:
            return {}

    @property
    def is_new(self) -> bool:
        """Whether the recorded member was not installed when this run began."""
        return self.marker.get("installation") != self.machine.installation

    @property
    def intention(self) -> str:
        """What will happen to the member, for the operator."""
        is_tidied = self.action is Action.NONE and self.details
        return "the member keeps running" if is_tidied else _INTENTIONS[self.action]


@frozen
class Plan:
    """
    What a run will do, besides what its targets say.

    @ivar notes: remarks that call for no action.
    @ivar steps: the changes to the cluster as a whole, and to the record.
    @ivar outage: why the restarts will interrupt the service; empty if they will not.
    """

    notes: list[str]
    steps: list[str]
    outage: str


class Rollout:
    """
    One run of `apply`: call `plan`, and then `execute`.

    @param remotes: the agents of the recorded machines, by host.
    @param report: called with a sentence about each step.
    """

    def __init__(
        self,
        admin: Administrator,
        remotes: Mapping[str, Remote],
        choices: Choices,
        report: Callable[[str], None],
    ) -> None:
        self.targets = [Target(one, remotes[one.host]) for one in admin.record.machines]
        self._admin = admin
        self._members = Members(admin, remotes)
        self._choices = choices
        self._report = report
        self._release = self._read_release(admin)

    def plan(self) -> Plan:
        """
        Check all machines, and fill in `targets`.

        @raise DeployError: a machine is unreachable or unsuitable.
        """
        self._survey()
        with _draft_of(self._admin) as draft:
            self._update_directories(draft)
            # An option that was taken over may need an extra.
            if _extras(draft) != _extras(self._admin):
                self._release = self._read_release(draft)
                self._survey()
            healthy = self._healthy()
            listed = self._members.listed(healthy)
            for target in self.targets:
                self._check_membership(target, listed)
                self._plan_machine(draft, target)
            steps = [*draft.notes, *self._plan_cluster(draft, healthy)]
        notes = [
            f"{one.host} also has options in {templates.ENV_PATH}, which no other"
            f" machine gets: {', '.join(one.survey['variables'])}"
            for one in self.targets
            if one.survey["variables"]
        ]
        # Members that are down start first, and unhealthy ones restart first.
        changed = (Action.START, Action.RESTART)
        expected = healthy + [t.host for t in self.targets if t.action is Action.START]
        if healthy:
            expected += [t.host for t in self.targets if t.action in changed]
        outages = (
            self._outage(one, expected, listed)
            for one in self.targets
            if one.action is Action.RESTART
        )
        return Plan(notes, steps, next(filter(None, outages), ""))

    def execute(self, allow_outage: bool) -> str:
        """
        Make the planned changes.

        @param allow_outage: whether a restart may cost the majority.
        @return: what the operator must do before a CA rotation can go on, if anything.
        @raise DeployError: a step has failed; `targets` has the machines' states.
        """
        admin = self._admin
        self._update_directories(admin)
        for target in self.targets:
            self._prepare(target)
        # A machine's new certificate should log in as soon as it is installed.
        with suppress(NoAnswer):
            self._add_users()
        for target in self._with(Action.RELOAD):
            self._install(target)
        # A member that joins needs the others, and does not start without them.
        starting = sorted(self._with(Action.START), key=lambda t: t.machine.joined_as)
        for target in starting:
            self._install(target)
            if self._healthy():
                self._await_health(target)
        self._restart_all(allow_outage)
        for target in self.targets:
            self._await_health(target)
        for target in self.targets:
            self._call_for(target, "tidy")
        admin.change(evolve(admin.record, bin_dir=LINK_DIRECTORY))
        try:
            self._add_users()
            self._delete_users()
        except NoAnswer as error:
            raise DeployError(f"the machines' users cannot be set: {error}") from None
        return self._rotate()

    def _read_release(self, admin: Administrator) -> Release:
        return read_release(self._choices.source, self._admin.path, _extras(admin))

    def _call_for(self, target: Target, call: str) -> Any:
        directory = self._admin.machine_path(target.machine).name
        return target.remote.call(call, release=self._release.name, directory=directory)

    def _survey(self) -> None:
        """Survey all machines, so that one message names all that are unreachable."""
        problems = []
        for target in self.targets:
            try:
                target.survey = self._call_for(target, "survey")
            except DeployError as error:
                target.state = "not changed, and could not be checked"
                problems.append(str(error))
        if problems:
            raise DeployError(
                f'{"; ".join(problems)}. If a machine is lost, see "member replace"'
            )

    def _is_ours(self, target: Target) -> bool:
        """Whether the machine has, or had, a member of this cluster."""
        trusted = target.survey["trusted"]
        own = self._admin.authority().certificate_pem
        return not target.is_new or (bool(target.marker) and own in trusted)

    def _update_directories(self, admin: Administrator) -> None:
        """Record the source and the machines' edits, and write their directories."""
        # The directories' edits come first, so that a contradiction is noticed.
        admin.refresh()
        found = {
            one.host: options.Found(
                f"{ETC_DIRECTORY}/{CONFIG_FILE} on {one.host}",
                one.survey["config"],
                one.marker,
            )
            for one in self.targets
            if one.survey["config"] and self._is_ours(one)
        }
        admin.take_over(found)
        machines = [
            evolve(one, user=one.user or machine_users.own_user(one.installation))
            for one in admin.record.machines
        ]
        source = self._choices.source
        admin.change(evolve(admin.record, source=source, machines=machines))
        admin.refresh()

    def _check_membership(self, target: Target, listed: list[dict[str, Any]]) -> None:
        """Check that the cluster expects the member, and choose how to install it."""
        machine, choices = target.machine, self._choices
        member = self._entry(target, listed)
        if listed and not member:
            raise DeployError(
                f"{machine.peer_url} is in {RECORD_FILE}, but is not a member: remove"
                ' it there, or use "member add"'
            )
        if not target.is_new:
            return
        if member.get("started") and not choices.keep_data:
            raise DeployError(
                f"member {member['id']} has run before, but is not installed on"
                f' {target.host}: if its data is lost, run "member replace'
                f' {member["id"]}", and if its data is there, add --keep-data'
            )
        is_successor = member.get("id") == machine.joined_as and self._is_ours(target)
        if choices.keep_data:
            target.flags.append("--keep-data")
        elif choices.replace or is_successor:
            target.flags.append("--replace")
            target.details.append("stop any earlier member, and move its data aside")
        elif target.marker:
            raise DeployError(
                f"{target.host} already has another member: if that one has been"
                " removed from its cluster, add --replace, which moves its data aside"
            )

    def _plan_machine(self, draft: Administrator, target: Target) -> None:
        survey, name = target.survey, self._release.name
        if not survey["uses_release"]:
            target.details.append(f"install kvdb {name} from {self._choices.source}")
        if not target.is_new:
            path = draft.machine_path(target.machine) / CONFIG_FILE
            target.details += options.differences(
                options.read_options(survey["config"], target.host),
                options.read_options(path.read_text("utf-8"), str(path)),
            )
        if not survey["is_linked"]:
            target.details.append(f"link kvdb and kvdbctl into {LINK_DIRECTORY}")
        target.details += [f"erase {path}" for path in survey["copied_keys"]]
        if survey["has_release"]:
            self._check_files(draft, target)
        elif target.is_new or not survey["is_running"]:
            target.action = Action.START
        else:
            target.action = Action.RESTART

    def _check_files(self, admin: Administrator, target: Target) -> None:
        """Let the new release check the machine's files, and say what they require."""
        output = self._run_install(admin, target, "--dry-run", "--json")
        target.action = Action(json.loads(output)["action"])
        if self._choices.restart and target.action is not Action.START:
            target.is_mere_restart = target.action is not Action.RESTART
            target.action = Action.RESTART

    def _plan_cluster(self, draft: Administrator, healthy: list[str]) -> list[str]:
        steps = []
        if draft.record.source != self._admin.record.source:
            steps.append(f"record {draft.record.source} as the source")
        if healthy and machine_users.uses_accounts(draft.record):
            with suppress(NoAnswer):
                missing, retired = self._user_changes(draft, healthy[0])
                steps += [f"add the machine's user {one}" for one in missing]
                steps += [f"delete the user {one}, of no machine" for one in retired]
        if rotation.current_step(draft) is not Step.NONE:
            steps.append("go on with the rotation of the CA, without a restart")
        return steps

    def _with(self, action: Action) -> list[Target]:
        return [one for one in self.targets if one.action is action]

    def _healthy(self) -> list[str]:
        return [one.host for one in self.targets if self._members.is_healthy(one.host)]

    def _entry(self, target: Target, listed: list[dict[str, Any]]) -> dict[str, Any]:
        """Return what `listed` says about the member of `target`; empty if nothing."""
        for member in listed:
            machines = self._admin.machines_among([member["url"]])
            if [one.host for one in machines] == [target.host]:
                return member
        return {}

    def _outage(
        self, target: Target, healthy: list[str], listed: list[dict[str, Any]]
    ) -> str:
        """Say why restarting `target` costs the majority; empty if it does not."""
        learners = [m for m in listed if m["role"] == "learner"]
        if self._entry(target, learners):
            return ""
        voters = len(listed or self.targets) - len(learners)
        others = sum(
            one is not target and one.host in healthy and not self._entry(one, learners)
            for one in self.targets
        )
        if 2 * others > voters:
            return ""
        return (
            f"while {target.host} restarts, {others} of {voters} voters are healthy,"
            " which is no majority"
        )

    def _prepare(self, target: Target) -> None:
        if target.survey["has_release"]:
            return  # `plan` has checked the files
        release = self._release
        self._report(f"{target.host}: installing kvdb {release.name}")
        target.remote.call(
            "add_release",
            release=release.name,
            files=release.files,
            requirement=release.requirement,
        )
        target.state = "has the new release, but its member is not changed"
        self._check_files(self._admin, target)

    def _run_install(self, admin: Administrator, target: Target, *flags: str) -> str:
        directory = admin.machine_path(target.machine)
        files = {name: encoded((directory / name).read_bytes()) for name in _SENT_FILES}
        words = [*target.flags, *flags]
        release = self._release.name
        return str(
            target.remote.call("install", release=release, files=files, flags=words)
        )

    def _install(self, target: Target) -> None:
        self._report(f"{target.host}: {target.intention}")
        target.state = "its change was begun, but not completed"
        flags = ["--restart"] if target.action is Action.RESTART else []
        flags.append(f"--wait={self._choices.wait}")
        try:
            self._run_install(self._admin, target, *flags)
        except Refusal:
            target.state = "its change has failed, as the error says"
            raise
        target.state = "changed"

    def _restart_all(self, allow_outage: bool) -> None:
        waiting = self._with(Action.RESTART)
        while waiting:
            target, outage = self._next_restart(waiting)
            if outage and not allow_outage:
                # An election, or a member that has just started, needs a moment.
                self._await(lambda: not self._next_restart(waiting)[1], "a majority")
                target, outage = self._next_restart(waiting)
                if outage:
                    raise DeployError(f"{outage}: repair that, or add --allow-outage")
            was_serving = bool(self._healthy())
            self._install(target)
            waiting.remove(target)
            # A cluster without a majority may need all the restarts to regain one.
            if was_serving:
                self._await_health(target)

    def _next_restart(self, waiting: list[Target]) -> tuple[Target, str]:
        """Return the member to restart next, and the outage that this would cause."""
        healthy = self._healthy()
        listed = self._members.listed(healthy)

        def order(target: Target) -> tuple[bool, bool]:
            is_leader = self._entry(target, listed).get("role") == "leader"
            return target.host in healthy, is_leader

        target = min(waiting, key=order)
        return target, self._outage(target, healthy, listed)

    def _await(self, is_reached: Callable[[], bool], what: str) -> bool:
        """Wait for a state, and return whether it was reached in time."""
        if is_reached():
            return True
        self._report(f"waiting for {what}")
        deadline = time.monotonic() + self._choices.wait
        while time.monotonic() < deadline:
            time.sleep(HEALTH_POLL_SECONDS)
            if is_reached():
                return True
        return False

    def _await_health(self, target: Target) -> None:
        """
        Wait until a member is a healthy voter.  If it dies after this run has updated
        it, return its machine to the earlier installation.
        """
        members, host = self._members, target.host
        is_updated = target.action is Action.RESTART and target.state == "changed"
        # After a mere restart, going back would undo the change of an earlier run.
        is_updated = is_updated and not target.is_mere_restart

        def is_healthy() -> bool:
            if members.is_healthy(host):
                entry = self._entry(target, members.listed([host]))
                return entry.get("role") != "learner"
            if is_updated and not target.remote.call("is_running"):
                target.state = "its member has died after the change"
                target.remote.call("revert", release=self._release.name)
                target.state = "returned to the earlier installation"
                raise DeployError(
                    f'{host}: the member died after its start; "journalctl -u kvdb"'
                    " there shows why. The earlier installation runs again"
                )
            return False

        if not self._await(is_healthy, f"{host} to become healthy"):
            target.state += ", but not healthy"
            raise DeployError(
                f"{host} is not healthy after {self._choices.wait:g} seconds"
                f' ({members.why_unhealthy(host)}): see "journalctl -u kvdb" there'
            )
        if target.state == "changed":
            target.state = "changed, and healthy"

    def _user_changes(
        self, admin: Administrator, host: str
    ) -> tuple[list[str], list[str]]:
        """Return the machines' users that are missing, and those that are retired."""
        users = self._members.users(host)
        missing = [
            one
            for one in machine_users.needed_users(admin.record)
            if one not in users or not self._members.is_root(host, one)
        ]
        return missing, machine_users.retired_users(admin.record, users)

    def _account_hosts(self) -> list[str]:
        """Return a host at which users can be changed, if there is one."""
        has_accounts = machine_users.uses_accounts(self._admin.record)
        return self._healthy()[:1] if has_accounts else []

    def _add_users(self) -> None:
        for host in self._account_hosts():
            for user in self._user_changes(self._admin, host)[0]:
                self._members.add_user(host, user)

    def _delete_users(self) -> None:
        for host in self._account_hosts():
            for user in self._user_changes(self._admin, host)[1]:
                self._members.delete_user(host, user)
                self._report(f"deleted the user {user}")

    def _rotate(self) -> str:
        """Take the remaining steps of a CA rotation, as far as clients allow."""
        admin, is_confirmed = self._admin, self._choices.clients_updated
        has_installed = any(one.action is not Action.NONE for one in self.targets)
        if has_installed and rotation.current_step(admin) is Step.PRESENT:
            # This may repeat an interrupted run, whose confirmation was for step 1.
            is_confirmed = False
        while (step := rotation.current_step(admin)) is not Step.NONE:
            self._check_all_recorded()
            what = f"step {int(step)} of 3 of the CA's rotation"
            if not self._await(
                lambda: not rotation.unfinished(admin, self._members), what
            ):
                for machine, reason in rotation.unfinished(admin, self._members):
                    raise DeployError(
                        f"{what} is not finished: {machine.host} {reason}"
                    )
            self._report(f"finished {what}")
            if rotation.needs_confirmation(admin, step):
                if not is_confirmed:
                    names = (admin.client_path(u).name for u in admin.record.clients)
                    return (
                        f"the rotation waits for clients: copy {', '.join(names)} to"
                        ' them, and then run "apply --clients-updated"'
                    )
                is_confirmed = False  # the next step gives clients new files
            if rotation.advance(admin) is not Step.NONE:
                for target in self.targets:
                    target.action = Action.RELOAD
                    self._install(target)
        return ""

    def _check_all_recorded(self) -> None:
        for member in self._members.listed(self._healthy()):
            if not self._admin.machines_among([member["url"]]):
                raise DeployError(
                    f"the member at {member['url']} is not in {RECORD_FILE}, and would"
                    ' get no new certificate: add it there, or use "member replace"'
                )


def _extras(admin: Administrator) -> list[str]:
    """Return the optional dependencies that the members' options require."""
    extras = set()
    for machine in admin.record.machines:
        chosen = templates.member_options(admin.record, machine)
        if str(chosen.get("backup-url")).startswith("s3://"):
            extras.add("s3")
        if "backup-recipient" in chosen:
            extras.add("age")
    return sorted(extras)


@contextmanager
def _draft_of(admin: Administrator) -> Iterator[Administrator]:
    """Yield a temporary copy of the administrator's and the machines' directories."""
    originals = {admin.path: ADMIN_NAME} | {
        path: path.name for path in map(admin.machine_path, admin.record.machines)
    }
    # The copy has the CA's key, which must not leave the administrator's directory.
    with tempfile.TemporaryDirectory(prefix=".draft-", dir=admin.path) as name:
        for original, copy in originals.items():
            Path(name, copy).mkdir()
            for path in filter(Path.is_file, original.glob("*")):
                if original == admin.path or path.name in _SENT_FILES:
                    shutil.copy(path, Path(name, copy))
        try:
            yield Administrator(Path(name, ADMIN_NAME), admin.now)
        except DeployError as error:
            message = str(error).replace(name, str(admin.path.parent))
            raise DeployError(message) from None
