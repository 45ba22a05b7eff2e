"""
Decides whether a run of `apply` founds an empty cluster.

No configuration from `kvdbctl` can found one.  Only the file that `allow` puts into
each data directory can, and its member deletes it (`kvdb.server.config.new_cluster`).

A run that founds takes these steps in this order:

1. It draws a token, so that no earlier file counts any more.
2. It stops each member, and gives it the file.
3. It lists a version of the administrator's directory, which ends the first run.
4. It starts the members.

So a run that fails before step 3 has started no member, and the next one founds again.
After step 3 each machine has its file or its store, and the next run only starts them.
tests/tools/deploy/apply/test_founding.py searches the sequences of such failures.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvdb.common.version import is_lower
from kvdb.tools.deploy import templates
from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.apply.plan import Choices, Target
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.install import Action
from kvdb.tools.deploy.record import Record

OLDEST_FOUNDER: Final = "0.14.0"
"""The oldest release whose members read the file."""


def is_first_run(admin: Administrator, targets: Sequence[Target]) -> bool:
    """Whether neither the directory nor a machine shows that a member was installed."""
    return admin.is_unused() and not any(one.is_ours for one in targets)


def may_found(
    admin: Administrator, targets: Sequence[Target], choices: Choices
) -> bool:
    """Whether a run that reaches all machines lets them found an empty cluster."""
    if is_first_run(admin, targets):
        return not (choices.keep_data and any(one.survey.has_data for one in targets))
    return choices.start_empty and not any(one.survey.has_store for one in targets)


def is_pending(record: Record, target: Target) -> bool:
    """Whether an earlier run has given a machine its file, and that can still work."""
    listed = {one.peer_url for one in record.machines}
    is_current = target.survey.new_cluster == templates.new_cluster_text(record)
    return is_current and listed.issuperset(record.founders)


def check_release(target: Target) -> None:
    """Refuse to found a cluster with a release whose member would wait for ever."""
    if is_lower(target.build, OLDEST_FOUNDER):
        raise DeployError(
            f"{target.host} would run kvdb {target.build}, which cannot found a cluster"
            " for this kvdbctl, because it ignores the file new-cluster.toml. Name"
            f" {OLDEST_FOUNDER} or later with --source, and go back afterwards if you"
            " must"
        )


def allow(record: Record, targets: Sequence[Target]) -> None:
    """Stop the members of `targets`, and let each found the cluster at its start."""
    text = templates.new_cluster_text(record)
    for target in targets:
        data = templates.data_directory(record, target.machine)
        target.remote.call("allow_founding", data=data, text=text)
        target.action = Action.START
