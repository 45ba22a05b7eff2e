"""`cert`: issues, renews and lists the certificates of a cluster from `init`."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import click
from cryptography import x509

from kvdb.common.certificates import common_name
from kvdb.tools.cli.machines.init import VALID_DAYS
from kvdb.tools.cli.runtime.console import DONE, FAILED, table
from kvdb.tools.cli.runtime.next_steps import print_steps
from kvdb.tools.cli.runtime.offline_command import (
    is_json,
    json_line,
    line,
    note,
    offline_command,
)
from kvdb.tools.cli.runtime.options import Amount, Group, profile_path
from kvdb.tools.deploy import rotation
from kvdb.tools.deploy.administrator import (
    Administrator,
    open_administrator,
)
from kvdb.tools.deploy.authority import read_certificates
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.instructions import (
    APPLY_WORDS,
    as_root_on,
    install_commands,
    kvdbctl_command,
    short_path,
    uses_apply,
)
from kvdb.tools.deploy.probe import NoAnswer, Probe
from kvdb.tools.deploy.record import (
    CLIENT_EXPIRY_NOTICE,
    MAX_VALID_DAYS,
    Machine,
    administrator_path,
)
from kvdb.tools.deploy.rotation import Step
from kvdb.tools.deploy.templates import CA_FILE, CLIENT_PAIR, MEMBER_PAIR, MEMBER_UNIT

ROTATION_POLL_SECONDS: Final = 1.0
"""Seconds between two checks whether the members have finished a step of a rotation."""

_STEP_TITLES: Final = {
    Step.TRUST: "trust both the old and the new CA",
    Step.PRESENT: "present certificates from the new CA",
    Step.DROP: "stop trusting the old CA",
}

_days_option = click.option(
    "--days",
    type=VALID_DAYS,
    help='The validity; by default, as given to "init", or else as long as the CA.'
    '  Later renewals follow "days" in cluster.toml.',
)


@click.group("cert", cls=Group)
def cert() -> None:
    """
    Issue, renew and list certificates, and rotate the CA.

    The profile must be the directory "admin" that "init" has written.
    """


@contextmanager
def _administrator() -> Iterator[Administrator]:
    profile = profile_path(click.get_current_context().ensure_object(dict))
    path = administrator_path(profile)
    if path is None:
        raise DeployError(
            "this command needs the CA's key: name the administrator's directory from"
            ' "kvdbctl init", as in --profile kvdb-cluster/admin'
        )
    with open_administrator(path, datetime.now(UTC)) as admin:
        yield admin
    for text in admin.notes:
        note(text)


def _expiry(certificate: x509.Certificate | None) -> str | None:
    return (
        None if certificate is None else f"{certificate.not_valid_after_utc:%Y-%m-%d}"
    )


def _written_expiry(admin: Administrator, path: Path, days: int) -> str | None:
    """
    Return the expiry date of a certificate that was just issued for `days`.  Warn if it
    ends with its CA, and that is soon or earlier than the operator has asked for.
    """
    certificate = read_certificates(path)[0]
    expiry = _expiry(certificate)
    is_soon = certificate.not_valid_after_utc - admin.now < rotation.ROTATION_NOTICE
    is_unexpected = is_soon or days < MAX_VALID_DAYS
    if is_unexpected and not admin.authority().outlasts(certificate):
        note(f'the CA expires on {expiry}: replace it with "cert rotate-ca" by then')
    return expiry


def _client_expiry(admin: Administrator, user: str) -> str:
    """Return a remark if the certificate of `user` needs renewing; else empty text."""
    path = admin.client_path(user) / CLIENT_PAIR[0]
    try:
        certificate = read_certificates(path)[0]
    except (FileNotFoundError, DeployError):
        return ""  # a client's files must not hold up the renewal of the members
    left = certificate.not_valid_after_utc - admin.now
    if left > CLIENT_EXPIRY_NOTICE:
        return ""
    state = "expired" if left <= timedelta(0) else "expires soon"
    return f"{state}, {_remedy(admin, certificate, f'cert issue {user} --renew')}"


def _remedy(admin: Administrator, certificate: x509.Certificate, renewal: str) -> str:
    """Name the command that extends `certificate`: `renewal`, if its CA allows that."""
    return f'see "{renewal if can_renew(admin, certificate) else "cert rotate-ca"}"'


def can_renew(admin: Administrator, certificate: x509.Certificate) -> bool:
    """Whether the CA lasts long enough for a renewal to extend `certificate`."""
    # Listing certificates must not need the CA's key.
    last = max(one.not_valid_after_utc for one in admin.trusted())
    return max(certificate.not_valid_after_utc, admin.now) < last


@cert.command("issue")
@click.argument("name")
@_days_option
@click.option("--renew", is_flag=True, help="Replace the user's key and certificate.")
@offline_command
def issue(name: str, days: int | None, renew: bool) -> int:
    """Write a client certificate that logs in as the user NAME, and a profile."""
    with _administrator() as admin:
        days = days or admin.record.days
        path = admin.issue(name, days, renew)
        expiry = _written_expiry(admin, path / CLIENT_PAIR[0], days)
    parts: list[str | list[str]] = [
        f"Wrote {short_path(path)}, whose certificate logs in as {name} until"
        f" {expiry}.",
        "Copy it to the client, and name it there with --profile or KVDB_PROFILE.",
    ]
    if not renew:
        parts += [
            'Unless the user exists, create it, and then see "user grant-role":',
            [kvdbctl_command(admin.path, "user", "add", name, "--no-password")],
        ]
    print_steps(parts, directory=str(path), expires=expiry)
    return DONE


@cert.command("renew")
@_days_option
@offline_command
def renew(days: int | None) -> int:
    """Write new keys and certificates for all machines."""
    with _administrator() as admin:
        for user in admin.record.clients:
            if remark := _client_expiry(admin, user):
                note(f"the certificate of the client {user} is not renewed: {remark}")
        machines = admin.record.machines
        days = days or admin.record.days
        admin.renew(days)
        expiry = _written_expiry(
            admin, admin.machine_path(machines[0]) / MEMBER_PAIR[0], days
        )
    if uses_apply(admin, is_json(False)):
        commands = [kvdbctl_command(admin.path, *APPLY_WORDS)]
    else:
        check = kvdbctl_command(admin.path, "cert", "list")
        commands = [*install_commands(admin, machines), check]
    print_steps(
        [
            f"Wrote certificates that are valid until {expiry}. To install them, which"
            " restarts no member, run:",
            commands,
        ],
        expires=expiry,
    )
    return DONE


@cert.command("list")
@offline_command
def list_certificates() -> int:
    """Show when the certificates of the CA, the members and the clients expire."""
    with _administrator() as admin:
        rows = list(_certificate_rows(admin))
        step = rotation.current_step(admin)
    heads = ("kind", "name", "expires", "note")
    if is_json(False):
        found = [dict(zip(heads, row, strict=True)) for row in rows]
        json_line({"certificates": found, "rotation_step": int(step)})
        return DONE
    for text in table([head.upper() for head in heads], rows):
        line(text)
    if step is not Step.NONE:
        note(f'a rotation is at step {int(step)} of 3: "cert rotate-ca" continues it')
    return DONE


def _certificate_rows(
    admin: Administrator,
) -> Iterator[tuple[str, str, str | None, str]]:
    """Yield the kind, name, expiry date and a remark for each certificate."""

    def written(path: Path) -> x509.Certificate | None:
        return read_certificates(path)[0] if path.exists() else None

    for authority in admin.trusted():
        name = common_name(authority) or authority.subject.rfc4514_string()
        yield "CA", name, _expiry(authority), ""
    probe = Probe(admin.trusted(), admin.now)
    for machine in admin.record.machines:
        newest = written(admin.machine_path(machine) / MEMBER_PAIR[0])
        try:
            used = probe.presented(machine.host, admin.record.port)
        except NoAnswer as error:
            remark = f"as issued; the member cannot be asked ({error})"
            yield "member", machine.host, _expiry(newest), remark
            continue
        remark = "in use"
        if used.not_valid_after_utc <= admin.now:
            remark += f"; expired, {_remedy(admin, used, 'cert renew')}"
        if newest not in (None, used):
            remark += "; the one in its directory is not installed"
        yield "member", machine.host, _expiry(used), remark
    for user in admin.record.clients:
        issued = written(admin.client_path(user) / CLIENT_PAIR[0])
        remark = (
            _client_expiry(admin, user) if issued else "its directory has been removed"
        )
        yield "client", user, _expiry(issued), remark


@cert.command(
    "rotate-ca",
    epilog='Without "apply", each further call writes the files of the next step, '
    "or exits with status 1 if a member has not finished the last one.  If "
    "the CA has expired, this goes straight to the second step.",
)
@click.option(
    "--clients-updated",
    is_flag=True,
    help='Confirm that the clients from "cert issue" have the files of the last step.',
)
@click.option(
    "--wait",
    type=Amount(0),
    default=10.0,
    show_default=True,
    metavar="SECONDS",
    help="How long the members may take to load the files of the last step.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Go on without any check.  This risks an outage.",
)
@offline_command
def rotate_ca(clients_updated: bool, wait: float, force: bool) -> int:
    """
    Replace the CA without an outage.

    This writes the files of the first of three steps, and "apply" does the rest.
    """
    with _administrator() as admin:
        step = rotation.current_step(admin)
        # No member accepts a connection under an expired CA, so none can be checked.
        force = force or admin.authority().has_expired(admin.now)
        # "apply" checks the members, which this machine may reach only over ssh.
        if not force and not (step is Step.NONE and uses_apply(admin, is_json(False))):
            admin.refresh()  # the last call may have been interrupted
            if behind := _await_members(admin, wait):
                for machine, reason in behind:
                    note(f"step {int(step)} is not finished: {machine.host} {reason}")
                _print_step(admin, step, [machine for machine, _ in behind])
                return FAILED
            if rotation.needs_confirmation(admin, step) and not clients_updated:
                note(f"step {int(step)} is finished once you confirm it for clients")
                _print_step(admin, step, [])
                return FAILED
        _print_step(admin, rotation.advance(admin), admin.record.machines)
    return DONE


def _await_members(admin: Administrator, seconds: float) -> list[tuple[Machine, str]]:
    """Return the machines that have not finished the step after `seconds`, and why."""
    deadline = time.monotonic() + seconds
    probe = Probe(admin.trusted(), admin.now, admin.password())
    rotation.check_membership(admin, probe)
    while behind := rotation.unfinished(admin, probe):
        if time.monotonic() >= deadline:
            break
        time.sleep(ROTATION_POLL_SECONDS)
    return behind


def _print_step(admin: Administrator, step: Step, machines: list[Machine]) -> None:
    """Print what remains to be done in `step`, for `machines` and for clients."""
    is_applied = uses_apply(admin, is_json(False))
    if step is Step.NONE:
        restarts = []
        for machine in machines:
            restarts.append(as_root_on(machine, "systemctl", "restart", MEMBER_UNIT))
            restarts.append(kvdbctl_command(admin.path, "health", "--wait", "60"))
        if is_applied:
            restarts = [kvdbctl_command(admin.path, *APPLY_WORDS, "--restart")]
        text = (
            "The CA is replaced. Connections from before stay open, so if a key was"
            " stolen, restart the members:"
        )
        print_steps([text, restarts], step=0, done=True)
        return
    parts: list[str | list[str]] = [f"Step {int(step)} of 3: {_STEP_TITLES[step]}."]
    clients = [short_path(admin.client_path(user)) for user in admin.record.clients]
    if clients:
        parts.append(f"First copy these to their clients: {', '.join(clients)}.")
    if step is not Step.PRESENT or rotation.has_old_ca_expired(admin):
        trust = short_path(admin.path / CA_FILE)
        parts.append(f"Give {trust} to every client that has its own copy of it.")
    again = [*APPLY_WORDS] if is_applied else ["cert", "rotate-ca"]
    if rotation.needs_confirmation(admin, step):
        again.append("--clients-updated")
    commands = [] if is_applied else install_commands(admin, machines)
    commands.append(kvdbctl_command(admin.path, *again))
    print_steps([*parts, "Then run:", commands], step=int(step), done=False)
