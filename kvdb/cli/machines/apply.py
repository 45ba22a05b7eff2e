"""`apply`: makes the machines match the administrator's directory."""

from __future__ import annotations

import os
import sys
import time
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

import click
from attrs import asdict, astuple

from kvdb.cli.runtime.console import DONE, FAILED, table
from kvdb.cli.runtime.moments import Moment, MomentType
from kvdb.cli.runtime.offline_command import (
    is_json,
    json_line,
    json_option,
    line,
    note,
    offline_command,
)
from kvdb.cli.runtime.options import FILE_NAME, Amount, profile_path
from kvdb.deploy.administrator import (
    ADMIN_NAME,
    RECORD_FILE,
    Administrator,
    administrator_path,
    open_administrator,
)
from kvdb.deploy.apply.connection import Connection
from kvdb.deploy.apply.plan import Choices, Contents, Plan
from kvdb.deploy.apply.recovery import Recovery
from kvdb.deploy.apply.refounding import Refounding
from kvdb.deploy.apply.restore import Backup, Restore
from kvdb.deploy.apply.rollout import Rollout
from kvdb.deploy.apply.source import is_git_url, own_source, with_login
from kvdb.deploy.errors import DeployError
from kvdb.deploy.hosts import parse_host
from kvdb.deploy.install import Action
from kvdb.deploy.instructions import USUAL_OUTPUT_DIR
from kvdb.deploy.probe import NoAnswer, Probe

_USUAL_PLACES: Final = (f"{USUAL_OUTPUT_DIR}/{ADMIN_NAME}", ADMIN_NAME, ".")
"""Where the administrator's directory is looked for, if no profile is named."""


@click.command("apply")
@click.option("--dry-run", is_flag=True, help="Only show what would change.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--source",
    metavar="PATH_OR_URL",
    help="Install kvdb from this wheel, checkout or git URL, from now on.",
)
@click.option(
    "--no-upgrade",
    is_flag=True,
    help="Keep the release that the machines have, and make all other changes.",
)
@click.option(
    "--rebuild",
    is_flag=True,
    help="Install the release again with its newest dependencies, and restart.",
)
@click.option("--allow-outage", is_flag=True, help="Let a change stop the service.")
@click.option("--restart", is_flag=True, help="Restart all members in any case.")
@click.option(
    "--wait",
    type=Amount(0),
    default=300.0,
    show_default=True,
    metavar="SECONDS",
    help="How long a member may take to start, and then to become healthy.",
)
@click.option(
    "--clients-updated",
    is_flag=True,
    help='During a CA rotation: the clients from "cert issue" have their newest files.',
)
@click.option(
    "--replace",
    is_flag=True,
    help="If a new machine has another member, stop it and move its data aside.",
)
@click.option(
    "--keep-data",
    is_flag=True,
    help="Use data that is already on a new machine, as after a restore.",
)
@click.option(
    "--overwrite",
    is_flag=True,
    help="Undo what another copy of the directory has applied, instead of refusing.",
)
@click.option(
    "--start-empty",
    is_flag=True,
    help="Begin again without any keys, after all machines have lost their data.",
)
@click.option(
    "--restore",
    "backup",
    type=FILE_NAME,
    metavar="BACKUP",
    help="Replace the cluster's data with that of this file or continuous backup.",
)
@click.option(
    "--time",
    "moment",
    type=MomentType(),
    help="With --restore: restore this time, such as 2026-12-17T09:30:00Z.",
)
@click.option(
    "--revision",
    type=click.IntRange(1, 2**63 - 1),
    metavar="N",
    help="With --restore: restore this revision.",
)
@click.option(
    "--without-accounts",
    is_flag=True,
    help="With --restore or --recover: leave out all users and roles.",
)
@click.option(
    "--recover",
    is_flag=True,
    help="Found a new cluster from the best survivor, after the majority is lost.",
)
@click.option(
    "--lost",
    multiple=True,
    metavar="HOST",
    help="With --recover: a machine whose member will never run again.  Repeatable.",
)
@click.option(
    "--skip-damaged",
    is_flag=True,
    help="With --recover: give up the keys in damaged blocks, and save all others.",
)
@click.option(
    "--write-only",
    is_flag=True,
    help='Only write the directories of the machines, for your own calls of "install".',
)
@json_option
@offline_command
def apply(
    dry_run: bool,
    yes: bool,
    source: str | None,
    allow_outage: bool,
    restart: bool,
    wait: float,
    clients_updated: bool,
    replace: bool,
    keep_data: bool,
    write_only: bool,
    as_json: bool,
    overwrite: bool = False,
    start_empty: bool = False,
    no_upgrade: bool = False,
    rebuild: bool = False,
    backup: str | None = None,
    moment: Moment | None = None,
    revision: int | None = None,
    without_accounts: bool = False,
    recover: bool = False,
    lost: tuple[str, ...] = (),
    skip_damaged: bool = False,
) -> int:
    """
    Make the machines match the administrator's directory, over ssh.

    This installs or upgrades kvdb, and installs the options in cluster.toml, the
    certificates and the systemd units.  It shows the changes and asks, and then
    restarts one member at a time where needed.  After a failure, run it again.

    With --restore or --recover, it first gives the machines the data of a new cluster,
    and upgrades only if --source is given.  For an encrypted backup, set
    KVDB_BACKUP_IDENTITY_FILE to the file with its key.
    """
    if replace and keep_data:
        raise click.UsageError("--replace and --keep-data exclude each other")
    if no_upgrade and source is not None:
        raise click.UsageError("--no-upgrade and --source exclude each other")
    if write_only and rebuild:
        raise click.UsageError("--write-only and --rebuild exclude each other")
    if write_only and (dry_run or source is not None):
        raise click.UsageError("--write-only excludes --dry-run and --source")
    if backup is None and (moment or revision):
        raise click.UsageError("--time and --revision need --restore")
    if without_accounts and backup is None and not recover:
        raise click.UsageError("--without-accounts needs --restore or --recover")
    if moment is not None and revision is not None:
        raise click.UsageError("--revision and --time exclude each other")
    if not recover and (lost or skip_damaged):
        raise click.UsageError("--lost and --skip-damaged need --recover")
    modes = (
        backup is not None,
        recover,
        write_only or replace or keep_data or start_empty,
    )
    if sum(modes) > 1:
        raise click.UsageError(
            "--restore and --recover exclude each other, and also --write-only,"
            " --replace, --keep-data and --start-empty"
        )
    with ExitStack() as stack:
        admin = stack.enter_context(open_administrator(_find(), datetime.now(UTC)))
        if write_only:
            admin.refresh()
            for text in (*admin.notes, "wrote the directories of the machines"):
                note(text)
            return DONE
        choices = Choices(
            source=_source(admin, source),
            is_source_named=bool(source),
            no_upgrade=no_upgrade,
            rebuild=rebuild,
            wait=wait,
            replace=replace,
            keep_data=keep_data,
            restart=restart,
            clients_updated=clients_updated,
            overwrite=overwrite,
            start_empty=start_empty,
        )
        password = SudoPassword()
        remotes = {
            one.host: stack.enter_context(closing(Connection(one.host, password, note)))
            for one in admin.record.machines
        }
        rollout: Rollout | Refounding
        if backup is not None:
            chosen = Backup(
                place=backup,
                revision=revision,
                time_ms=None if moment is None else moment.past_ms(time.time()),
                given_time=moment,
                without_accounts=without_accounts,
                environment=os.environ,
            )
            rollout = Restore(admin, remotes, choices, note, chosen)
        elif recover:
            hosts = [parse_host(one) for text in lost for one in text.split(",")]
            serves = partial(_serves, admin)
            rollout = Recovery(
                admin,
                remotes,
                choices,
                note,
                hosts,
                serves,
                skip_damaged,
                without_accounts,
            )
        else:
            rollout = Rollout(admin, remotes, choices, note)
        note(f"checking {', '.join(remotes)}")
        try:
            plan = rollout.plan()
        except DeployError as error:
            raise DeployError(f"nothing was changed: {error}") from None
        data = {}
        if isinstance(rollout, Restore):
            try:
                data = rollout.compare(not dry_run and (yes or _has_terminal()))
            except DeployError as error:
                note(f"no member was changed: {error}")
                return FAILED
        has_changes = _show(rollout, plan, data)
        if dry_run:
            return DONE
        if has_changes and not yes and not confirm("Apply these changes?", "--yes"):
            if isinstance(rollout, Restore):
                rollout.discard()
            return FAILED
        if plan.outage and not allow_outage:
            if not confirm("Interrupt the service?", "--allow-outage"):
                return FAILED
            allow_outage = True
        return _execute(rollout, allow_outage)


def _find() -> Path:
    """Return the administrator's directory: the profile's, or the one from `init`."""
    kept = click.get_current_context().ensure_object(dict)
    profile = profile_path(kept)
    path = administrator_path(profile)
    # Another cluster must not be changed in place of the one that the user has named.
    is_named = profile is not None and (
        kept.get("profile") or "KVDB_PROFILE" in os.environ
    )
    if path is None and not is_named:
        places = (Path(one).absolute() for one in _USUAL_PLACES)
        path = next((one for one in places if (one / RECORD_FILE).is_file()), None)
    if path is None:
        raise DeployError(
            'name the administrator\'s directory from "kvdbctl init", as in --profile'
            f" {_USUAL_PLACES[0]}"
        )
    return path


def _serves(admin: Administrator, host: str) -> bool:
    """Whether this cluster's member on `host` responds to this computer directly."""
    try:
        Probe(admin.trusted(), admin.now, admin.password()).peer_urls(
            host, admin.record.port, admin.authority()
        )
    except NoAnswer:
        return False
    return True


def _source(admin: Administrator, given: str | None) -> str:
    if given:
        return given if is_git_url(given) else str(Path(given).expanduser().absolute())
    return with_login(admin.record.source, admin.path) or own_source()


class SudoPassword:
    """Asks for sudo's password, and tries the last one on the next machine first."""

    def __init__(self) -> None:
        self._last: str | None = None

    def __call__(self, host: str, refused: int) -> str:
        if self._last is None or refused:
            if not _has_terminal():
                raise DeployError(f"sudo on {host} needs a password, and so a terminal")
            prompt = f"Password for sudo on {host}"
            self._last = str(click.prompt(prompt, hide_input=True, err=True))
        return self._last


def _has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def confirm(question: str, flag: str) -> bool:
    """Ask the operator; without a terminal, name the `flag` that stands for yes."""
    if not _has_terminal():
        note(f"nothing was changed: without a terminal, confirm with {flag}")
        return False
    return click.confirm(question, err=True)


def _show(rollout: Rollout | Refounding, plan: Plan, data: dict[str, Contents]) -> bool:
    """Print the plan and a restore's `data`, and return whether anything changes."""
    targets = rollout.targets
    for text in plan.notes:
        note(text)
    if is_json(False):
        machines = [
            {"host": one.host, "action": one.action.value, "changes": one.details}
            for one in targets
        ]
        fields = {"machines": machines, "cluster": plan.steps}
        more = {"data": {name: asdict(data[name]) for name in data}} if data else {}
        json_line({**fields, "outage": plan.outage or None, **more})
    else:
        sections = [(f"{one.host}: {one.intention}", one.details) for one in targets]
        if plan.steps:
            sections.append(("the cluster:", plan.steps))
        if data:
            rows = [(name, *astuple(one)) for name, one in data.items()]
            heads = ("", "TIME", "REVISION", "KEYS")
            sections.append(("the data:", table(heads, rows, right=heads[2:])))
        for heading, details in sections:
            line(heading)
            for text in details:
                line(f"    {text}")
        if plan.outage:
            line(f"This causes an outage: {plan.outage}.")
    return bool(plan.steps) or any(
        one.details or one.action is not Action.NONE for one in targets
    )


def _execute(rollout: Rollout | Refounding, allow_outage: bool) -> int:
    try:
        remaining = rollout.execute(allow_outage)
    except BaseException as error:
        for target in rollout.targets:
            note(f"{target.host}: {target.state}")
        note("stopped; the same command continues from here when you run it again")
        if not isinstance(error, DeployError):
            raise
        note(str(error))
        return FAILED
    if is_json(False):
        json_line({"done": not remaining, "remaining": remaining or None})
    elif remaining:
        note(remaining)
    else:
        line("All machines are up to date, and their members are healthy.")
    if isinstance(rollout, Recovery) and (lost := rollout.lost_endpoints()):
        note(
            f"take {', '.join(lost)} from all clients and load balancers now: lost"
            " machines that return can serve the old cluster, and lose the writes that"
            " they acknowledge"
        )
    return DONE
