"""
Replaces a cluster's CA in three steps, between which all machines install their files.

::

    step      ca.crt      signs    other file    finished when every member
    TRUST     old, new    old      new-ca.pem    trusts the new CA
    PRESENT   old, new    new      old-ca.pem    presents a certificate from it
    DROP      new         new      old-ca.pem    refuses the old CA

Members in two neighbouring steps accept each other, so there is no outage.  A directory
from `init --from-machines` begins at PRESENT, and has `lost-ca.crt` in place of
`old-ca.pem`.  The rotation of an expired CA also goes straight to PRESENT: that CA can
sign nothing, and no new connection accepts what it has signed.

A CA that is not among `Administrator.own_cas` has no bearing on the step.  It stays in
`ca.crt` until DROP.

Rule: the step follows from `ca.crt` and `ca.key`, and one atomic write begins the next
one.  A rotation can therefore be continued after an interruption at any point.
"""

from __future__ import annotations

from datetime import timedelta
from enum import IntEnum
from typing import Final

from kvdb.tools.deploy.administrator import (
    CA_KEY_FILE,
    LOST_CA_FILE,
    NEW_CA_FILE,
    OLD_CA_FILE,
    Administrator,
)
from kvdb.tools.deploy.authority import (
    KeyPair,
    certificates_pem,
    new_authority,
    read_pair,
)
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.files import PUBLIC_MODE, write_file
from kvdb.tools.deploy.probe import NoAnswer, Probe
from kvdb.tools.deploy.record import RECORD_FILE, Machine
from kvdb.tools.deploy.templates import CA_FILE, ETC_DIRECTORY

ROTATION_NOTICE: Final = timedelta(days=120)
"""How long before a CA expires the operator is asked to rotate it, at most."""


class Step(IntEnum):
    """The step of a CA rotation that the administrator's directory has reached."""

    NONE = 0
    TRUST = 1
    PRESENT = 2
    DROP = 3


def current_step(admin: Administrator) -> Step:
    """Return the step of the rotation that is in progress."""
    own = admin.own_cas()
    if len(own) == 1:
        has_old = (admin.path / OLD_CA_FILE).exists() or _is_old_key_lost(admin)
        return Step.DROP if has_old else Step.NONE
    return Step.PRESENT if admin.authority().certificate == own[-1] else Step.TRUST


def is_adopting(admin: Administrator) -> bool:
    """Whether members may still present certificates of a CA whose key is lost."""
    return _is_old_key_lost(admin) and current_step(admin) is Step.PRESENT


def _is_old_key_lost(admin: Administrator) -> bool:
    return (admin.path / LOST_CA_FILE).exists()


def is_due(admin: Administrator) -> bool:
    """Whether the CA that signs expires so soon that it is time to replace it."""
    left = admin.authority().certificate.not_valid_after_utc - admin.now
    return left < min(ROTATION_NOTICE, timedelta(days=admin.record.ca_days) / 3)


def has_old_ca_expired(admin: Administrator) -> bool:
    """Whether the CA that a rotation is replacing is still listed, and has expired."""
    old = admin.own_cas()[:-1]
    return bool(old) and all(one.not_valid_after_utc <= admin.now for one in old)


def advance(admin: Administrator) -> Step:
    """Begin the next step in which a valid CA signs, write all files, and return it."""
    admin.guard_cas()
    _begin_next_step(admin)
    while admin.authority().has_expired(admin.now):
        _begin_next_step(admin)
    admin.refresh()
    return current_step(admin)


def _begin_next_step(admin: Administrator) -> None:
    step, path = current_step(admin), admin.path
    signer = admin.authority()
    if step is Step.NONE:
        new = new_authority(admin.now, admin.record.ca_days)
        write_file(path / NEW_CA_FILE, new.certificate_pem + new.key_pem)
        # `install` may take a directory that drops the last CA for an outdated copy.
        trusted = certificates_pem([*admin.trusted(), new.certificate])
        write_file(path / CA_FILE, trusted, PUBLIC_MODE)
    elif step is Step.TRUST:
        new = _saved(admin, NEW_CA_FILE)
        # The last step needs the old key to check that members refuse it.
        write_file(path / OLD_CA_FILE, signer.certificate_pem + signer.key_pem)
        write_file(path / CA_KEY_FILE, new.key_pem)
    elif step is Step.PRESENT:
        write_file(path / CA_FILE, signer.certificate_pem, PUBLIC_MODE)
    else:
        (path / (LOST_CA_FILE if _is_old_key_lost(admin) else OLD_CA_FILE)).unlink()
    if step is not Step.NONE:
        (path / NEW_CA_FILE).unlink(missing_ok=True)


def needs_confirmation(admin: Administrator, step: Step) -> bool:
    """Whether the step after `step` shuts out issued clients that have older files."""
    if has_old_ca_expired(admin):
        return False  # such clients are shut out already
    has_clients = bool(admin.record.clients) or _is_old_key_lost(admin)
    return has_clients and step in (Step.TRUST, Step.PRESENT)


def check_membership(admin: Administrator, probe: Probe) -> None:
    """
    Compare the record with the cluster's members, and drop removed members from it.

    @raise DeployError: no member answers, or a member is not in the record and so would
        be shut out by a rotation.
    """
    urls: set[str] = set()
    reasons = []
    # A lagging member may not know of the newest one, so all lists are combined.
    for machine in admin.record.machines:
        try:
            urls.update(
                probe.peer_urls(machine.host, admin.record.port, admin.authority())
            )
        except NoAnswer as error:
            reasons.append(f"{machine.host}: {error}")
    if not urls:
        raise DeployError(f"no member can be asked ({'; '.join(reasons)})")
    for url in sorted(urls):
        if not admin.machines_among([url]):
            raise DeployError(
                f"the member at {url} is not in {admin.path / RECORD_FILE}, and would"
                ' get no new certificate: add it there, or use "member replace ID"'
            )
    admin.keep_machines(urls)


def unfinished(admin: Administrator, probe: Probe) -> list[tuple[Machine, str]]:
    """Return the machines that have not finished the current step, with the reasons."""
    step = current_step(admin)
    found = []
    for machine in admin.record.machines:
        try:
            reason = _why_unfinished(admin, probe, step, machine.host)
        except NoAnswer as error:
            reason = f"cannot be asked ({error})"
        if reason:
            found.append((machine, reason))
    return found


def _why_unfinished(
    admin: Administrator, probe: Probe, step: Step, host: str
) -> str | None:
    port, signer = admin.record.port, admin.authority()
    if step is Step.TRUST:
        if not probe.trusts(host, port, _saved(admin, NEW_CA_FILE), signer):
            return "does not trust the new CA yet"
    elif step is Step.PRESENT:
        if probe.presented(host, port).issuer != signer.certificate.subject:
            return "still presents a certificate from the old CA"
    elif step is Step.DROP and not _is_old_key_lost(admin):
        old = _saved(admin, OLD_CA_FILE)
        if not old.has_expired(admin.now) and probe.trusts(host, port, old, signer):
            return "still trusts the old CA"
    return None


def _saved(admin: Administrator, name: str) -> KeyPair:
    if not (admin.path / name).exists():
        raise DeployError(
            f"{admin.path / name} is missing: get it from the administrator who rotates"
            f" the CA. If nobody does, delete the last CA from {admin.path / CA_FILE},"
            f" and from {ETC_DIRECTORY}/{CA_FILE} on each machine"
        )
    return read_pair(admin.path / name, admin.path / name)
