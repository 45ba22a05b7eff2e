"""
`apply --recover`: runs `kvdbctl recover` on the best survivor of a lost majority, and
adds the other machines to the new cluster as new members.

Rule: two clusters must never serve under one CA.  So every machine is either stopped by
this run, or named as lost by the operator.  The survivors get the list of the abandoned
members, and stop those that return (`kvdb.core.node.members.abandoned_members`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from attrs import evolve

from kvdb.common.abandoned_members import (
    ABANDONED_MEMBERS_FILE,
    UNKNOWN_INSTANCE,
    AbandonedMember,
    abandoned_members_text,
)
from kvdb.core.store.restored_revisions import default_step
from kvdb.tools.deploy.abandoned_machines import (
    absent_abandoned,
    listed_abandoned,
    record_abandoned,
)
from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.apply.connection import Remote
from kvdb.tools.deploy.apply.plan import Choices, Plan, Target
from kvdb.tools.deploy.apply.refounding import Refounding
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.install import Action
from kvdb.tools.deploy.probe import NoAnswer
from kvdb.tools.deploy.record import RECORD_FILE


class Recovery(Refounding):
    """
    The recovery of a cluster whose members on the hosts `abandoned` will never come
    back.

    @param serves: says whether a host's member responds to this computer directly.
    @param skip_damaged, without_accounts: as for `kvdbctl recover`.
    """

    def __init__(
        self,
        admin: Administrator,
        remotes: Mapping[str, Remote],
        choices: Choices,
        report: Callable[[str], None],
        abandoned: Collection[str],
        serves: Callable[[str], bool],
        skip_damaged: bool = False,
        without_accounts: bool = False,
    ) -> None:
        super().__init__(admin, remotes, choices, report)
        self._abandoned = set(abandoned)
        self._serves = serves
        self._flags = ["--skip-damaged"] * skip_damaged
        self._flags += ["--without-accounts"] * without_accounts
        self._preparation = self._rollout(remotes)
        self._founder: Target | None = None  # the machine that has the recovered data
        self._highest = 0  # the highest revision that any machine shows

    def plan(self) -> Plan:
        self._survey()
        notes = self._preparation.plan_releases()
        logs = {one.host: self._ask(one) for one in self.targets}
        self._highest = max([0, *(one.get("revision", 0) for one in logs.values())])
        self._founder = self._earlier_founder(logs)
        if self._founder is not None:
            steps = [
                f"go on with the cluster that was recovered on {self._founder.host}"
            ]
        else:
            self._check_no_majority(logs)
            steps = self._plan_survivors(logs)
        recovered = self._noted().get("cluster-id") if self._founder else None
        for target in self.targets:
            if not target.survey.is_running:
                target.action = Action.START
            elif not recovered or logs[target.host].get("cluster_id") != recovered:
                target.action = Action.RESTART
        steps.append("add the other machines as new members, one at a time")
        steps += [
            f"remove {host} from {RECORD_FILE}; its old member must never start again"
            for host in self._absent()
        ]
        return Plan(notes, steps, "")

    def lost_endpoints(self) -> list[str]:
        """After `execute`, return the client URLs that clients must no longer use."""
        return sorted({one.endpoint for one in absent_abandoned(self._admin)})

    def _survey(self) -> None:
        """Find the machines that respond, and have no member of another cluster."""
        unreachable = self._preparation.survey()
        self.targets = self._preparation.targets
        if unnamed := [one for one in self._absent() if one not in self._abandoned]:
            raise DeployError(
                f"{unreachable}. A member may still run there: repair the connection,"
                f" or make sure that it never starts again and add --lost {unnamed[0]}"
            )
        for target in list(self.targets):
            if target.marker and not target.is_ours:
                self.targets.remove(target)

    def _absent(self) -> list[str]:
        """Return the recorded hosts that take no part."""
        present = [one.host for one in self.targets]
        return [m.host for m in self._admin.record.machines if m.host not in present]

    def _ask(self, target: Target) -> dict[str, Any]:
        """
        Return what a machine's member or data says about its log, with the fields of
        `recover --dry-run`.  If nothing can be read, only `error` is set.
        """
        if not target.survey.has_data:
            return {"error": "it has no data"}
        if not target.survey.is_running:
            return self._read_log(target)
        try:
            status = self._members.status(target.host)
        except NoAnswer as error:
            raise DeployError(
                f"the member on {target.host} may belong to a majority, and cannot be"
                f' asked ({error}): repair it, or run "systemctl stop kvdb" there'
            ) from None
        members = status["members"]
        own = [one["last_index"] for one in members if one["id"] == status["id"]]
        return {
            **status,
            "last_index": own[0] if own else status["commit_index"],
            "voters": [one["url"] for one in members if one["role"] != "learner"],
            "is_damaged": False,
            "warnings": [],
        }

    def _read_log(self, target: Target) -> dict[str, Any]:
        words = [*self._recover_words(target), *self._flags, "--dry-run"]
        done = self._try_offline(target, *words)
        return dict(done["result"] or {"error": done["error"]})

    def _earlier_founder(self, logs: Mapping[str, dict[str, Any]]) -> Target | None:
        """Return the machine on which an interrupted run has recovered the data."""
        noted = self._noted()
        for target in self.targets:
            if target.survey.is_switching and target.host == noted.get("host"):
                return target
            found = target.host, logs[target.host].get("cluster_id")
            if found == (noted.get("host"), noted.get("cluster-id", "")):
                return target
        return None

    def _check_no_majority(self, logs: Mapping[str, dict[str, Any]]) -> None:
        """Refuse a recovery that is not needed, or that would leave two clusters."""
        admin = self._admin
        for target in self.targets:
            if self._members.is_healthy(target.host):
                raise DeployError(
                    f"the member on {target.host} reaches a majority, so no recovery is"
                    ' needed: replace a lost machine with "member replace ID"'
                )
        hosts = [one.host for one in admin.record.machines]
        if unknown := sorted(self._abandoned.difference(hosts)):
            raise DeployError(f"--lost: {unknown[0]} is not in {RECORD_FILE}")
        known = [one for one in logs.values() if "voters" in one]
        newest = max(known, key=lambda one: one["revision"], default={})
        urls = newest.get("voters", [one.peer_url for one in admin.record.machines])
        if strangers := [one for one in urls if not admin.machines_among([one])]:
            raise DeployError(
                f"the cluster has a voter at {strangers[0]}, which is not in"
                f" {RECORD_FILE}, and may still run: use the newest copy of that file"
            )
        voters = [one.host for one in admin.machines_among(urls)]
        able = [one for one in self._absent() if one in voters and self._serves(one)]
        able += [
            one.host
            for one in self.targets
            if one.host in voters
            and not logs[one.host].get("is_damaged", True)
            and logs[one.host]["cluster_id"] == newest["cluster_id"]
            and (one.survey.is_running or one.host not in self._abandoned)
        ]
        if 2 * len(able) > len(voters):
            raise DeployError(
                f"the members on {', '.join(able)} are a majority, and lose no write:"
                ' start them with "apply --no-upgrade", and let them reach each other.'
                " If one cannot work again, stop it and name it with --lost"
            )

    def _survivors(self) -> list[Target]:
        return [
            one
            for one in self.targets
            if one.survey.has_data and one.host not in self._abandoned
        ]

    def _plan_survivors(self, logs: Mapping[str, dict[str, Any]]) -> list[str]:
        """Describe the survivors' logs, and return what becomes of them."""
        usable = []
        for target in self.targets:
            log = logs[target.host]
            if target in self._survivors() and (
                "error" not in log or target.needs_build
            ):
                usable.append(target.host)
                if "error" not in log:
                    target.details.append(
                        f"its log ends at index {log['last_index']}, and its revision"
                        f" is {log['revision']}"
                    )
                    target.details += log["warnings"]
                if target.machine.replica:
                    target.details.append(
                        "this replica becomes a voter if its log is the newest"
                    )
            elif target in self._survivors():
                target.details.append(f"its data cannot be used: {log['error']}")
            if target.survey.has_data:
                target.details.append("move its data aside")
        if not usable:
            raise DeployError(_no_survivor(logs, self._survivors()))
        ends = {host: log.get("last_index", 0) for host, log in logs.items()}
        for target in self.targets:
            if 0 < max(ends[host] for host in usable) < ends[target.host]:
                target.details.append(
                    "warning: it has a longer log than any survivor, but is named lost"
                )
        origin = "" if len(usable) == 1 else "the newest log among "
        return [
            f"stop all members, and found a cluster from {origin}{', '.join(usable)}",
            "lose the history, and the writes that only the lost members had",
        ]

    def _execute(self) -> str:
        admin = self._admin
        self._preparation.install_releases()
        founder = self._founder or self._recover()
        if self._founder is not None and founder.survey.is_switching:
            founder.remote.call("open_workspace", data=self._data(founder))
            self._switch(founder, uninstall=founder.is_new)
        noted = self._noted()
        if not noted.get("recorded"):
            # The ids of the old cluster mean nothing in the new one.
            admin.update_replicas({founder.machine.peer_url: False})
            admin.refound(admin.record.machines)
            admin.change(evolve(admin.record, founders=[founder.machine.peer_url]))
            self._note_unfinished(**noted, recorded=True)
        joined = [founder.host, *(m.host for m in admin.record.machines if m.joined_as)]
        joined = [one.host for one in self.targets if one.host in joined]
        self._tell_of_abandoned(joined)
        self._start(joined)
        for target in self.targets:
            if target.host not in joined:
                self._add(target, founder.host)
                joined.append(target.host)
                self._start(joined)
                self._tell_of_abandoned([target.host])
        absent = self._absent()
        admin.keep_machines([one.machine.peer_url for one in self.targets])
        remaining = self._start(joined)
        # After an interruption, a member may have had no log until it was started.
        self._tell_of_abandoned(joined)
        if absent and not remaining:
            self._report(
                f"the cluster lacks {', '.join(absent)}: add a machine for each with"
                ' "member add https://HOST:PORT" and "apply --no-upgrade"'
            )
        return remaining

    def _recover(self) -> Target:
        """Stop all members, put the recovered data in place, and return its machine."""
        workspaces = {one.host: self._workspace(one) for one in self._survivors()}
        self._stop("--recover")
        logs = {one.host: self._read_log(one) for one in self._survivors()}
        best = _best(logs, self._survivors())
        if best is None:
            raise DeployError(_no_survivor(logs, self._survivors()))
        self._report(f"{best.host} has the newest log, and is recovered")
        if best.machine.replica:
            self._report(f"the replica on {best.host} becomes the first voter")
        # A machine that is named as lost may have a later cluster, as when a restore is
        # taken back, and clients must not see its revisions a second time.
        revision = logs[best.host]["revision"]
        highest = max(self._highest, revision)
        step = highest - revision + default_step(highest)
        words = [f"--to={workspaces[best.host]}/data", f"--revision-step={step}"]
        made = self._offline(
            best, *self._recover_words(best), *self._flags, *words, "--yes"
        )
        self._report(f"recovered {made['keys']} keys, at revision {made['revision']}")
        record_abandoned(self._admin, self._abandoned_members(logs))
        self._note_unfinished(
            "--recover", host=best.host, cluster_id=made["cluster_id"]
        )
        self._switch(best, uninstall=best.is_new)
        return best

    def _abandoned_members(
        self, logs: Mapping[str, dict[str, Any]]
    ) -> Iterator[AbandonedMember]:
        """Yield the members on the abandoned machines, as each survivor knows them."""
        admin = self._admin
        abandoned = [
            one for one in admin.record.machines if one.host in self._abandoned
        ]
        for log in (one for one in logs.values() if "error" not in one):
            instances = {
                machine.host: instance
                for url, instance in log["instances"].items()
                for machine in admin.machines_among([url])
            }
            for machine in abandoned:
                instance = instances.get(machine.host, UNKNOWN_INSTANCE)
                endpoint = admin.record.client_url(machine)
                yield AbandonedMember(log["cluster_id"], instance, endpoint)

    def _tell_of_abandoned(self, hosts: Collection[str]) -> None:
        """
        Give the list of abandoned members to the new cluster's members on `hosts`.
        """
        listed = listed_abandoned(self._admin)
        for target in self.targets:
            if listed and target.host in hosts:
                target.remote.call(
                    "write_beside_log",
                    data=self._data(target),
                    name=ABANDONED_MEMBERS_FILE,
                    text=abandoned_members_text(listed),
                )

    def _add(self, target: Target, founder: str) -> None:
        """Empty a machine, and record it as a member that has been added."""
        url = target.machine.peer_url
        target.remote.call("stop")
        self._switch(target, uninstall=True)
        machine = target.machine
        try:
            member_id = self._members.add_member(founder, machine, self._choices.wait)
        except NoAnswer as error:
            raise DeployError(f"{target.host} cannot be added: {error}") from None
        others = [m.peer_url for m in self._admin.record.machines if m.peer_url != url]
        self._admin.add_machine(member_id, url, others, machine.replica)


def _best(logs: Mapping[str, dict[str, Any]], targets: list[Target]) -> Target | None:
    """Return the one of `targets` with the newest log; None if no log can be read."""
    readable = [one for one in targets if "error" not in logs[one.host]]

    def rank(target: Target) -> tuple[int, bool, bool, int, int]:
        log = logs[target.host]
        # After an interrupted restore or recovery, machines have data of different
        # clusters.  Their terms cannot be compared, but the later has higher revisions.
        reached = max(
            other["revision"]
            for other in (logs[one.host] for one in readable)
            if other["cluster_id"] == log["cluster_id"]
        )
        # A log that others have contradicted has committed writes that no other has.
        rarity = not log.get("lost_keys"), bool(log.get("has_conflict"))
        # A longer log that ends in an earlier term can lack acknowledged writes.
        return reached, *rarity, log["last_term"], log["last_index"]

    # Of equal logs, the first is taken, and a replica should keep its role.
    readable.sort(key=lambda one: one.machine.replica)
    return max(readable, key=rank, default=None)


def _no_survivor(logs: Mapping[str, dict[str, Any]], survivors: list[Target]) -> str:
    reasons = "".join(f" ({t.host}: {logs[t.host]['error']})" for t in survivors)
    return (
        f"no survivor has data that can be used{reasons}: check that the volumes are"
        ' mounted, or see "apply --restore BACKUP"'
    )
