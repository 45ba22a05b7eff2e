"""
Decides which certificates a run of `apply` installs, and when it renews them.

Rule: a machine never gets certificates that were issued before its own.  Keys are not
shared through git, so an up-to-date copy of the directory may well have older ones.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from cryptography import x509

from kvdb.tools.deploy import rotation
from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.apply.plan import Target
from kvdb.tools.deploy.authority import CLOCK_SKEW, read_certificates, read_pair
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.templates import CA_FILE, CLIENT_PAIR, MEMBER_PAIR

_CERTIFICATE_FILES: Final = (MEMBER_PAIR[0], CLIENT_PAIR[0])


def has_usable_certificates(admin: Administrator, target: Target) -> bool:
    """Whether the member's installed certificates are valid under the trusted CAs."""
    issuers = [one.subject for one in admin.trusted()]
    installed = _installed(target)
    return bool(installed) and all(
        one.issuer in issuers
        and one.not_valid_before_utc <= admin.now < one.not_valid_after_utc
        for one in installed
    )


def keeps_certificates(admin: Administrator, target: Target) -> bool:
    """Whether the machine's certificates are the directory's, or renewals of them."""
    return has_usable_certificates(admin, target) and all(
        installed == offered
        or (
            installed.not_valid_before_utc > offered.not_valid_before_utc
            and _identity(installed) == _identity(offered)
        )
        for installed, offered in zip(
            _installed(target), _offered(admin, target), strict=True
        )
    )


def usable_certificates(
    admin: Administrator, targets: Sequence[Target]
) -> dict[str, list[x509.Certificate]]:
    """Return the valid certificates that the machines have installed, by host."""
    usable = (one for one in targets if has_usable_certificates(admin, one))
    return {one.host: _installed(one) for one in usable}


def needs_certificates(admin: Administrator, target: Target) -> bool:
    """Whether the machine lacks its certificates or the CAs that it should trust."""
    trusted = (admin.path / CA_FILE).read_text("utf-8")
    return not keeps_certificates(admin, target) or target.survey.trusted != trusted


def renew_if_due(admin: Administrator, targets: Sequence[Target]) -> str:
    """
    Renew the certificates in the machines' directories, if one that the machines would
    use has less than a third of its life left.

    @return: what was done, for the plan; empty if nothing.
    """
    used = [
        certificate
        for one in targets
        for certificate in (
            _installed(one) if keeps_certificates(admin, one) else _offered(admin, one)
        )
    ]
    # No certificate outlives its CA, so some cannot be improved.
    authority = admin.authority()
    due = [one for one in used if _is_due(one, admin.now) and authority.outlasts(one)]
    if not due:
        return ""
    admin.renew(max(admin.record.days, *(_life(one).days for one in due)))
    end = min(one.not_valid_after_utc for one in due)
    return f"renew the machines' certificates, which are valid until {end:%Y-%m-%d}"


def reminders(admin: Administrator) -> list[str]:
    """Return a sentence about each certificate that needs the operator's attention."""
    notes = []
    authority = admin.authority()
    # During a rotation, that command would skip ahead of this run.
    if rotation.is_due(admin) and rotation.current_step(admin) is rotation.Step.NONE:
        end = authority.certificate.not_valid_after_utc
        notes.append(f'the CA is valid until {end:%Y-%m-%d}: run "cert rotate-ca"')
    for user in admin.record.clients:
        path = admin.client_path(user) / CLIENT_PAIR[0]
        key = path.with_name(CLIENT_PAIR[1])
        try:
            certificate = read_certificates(path)[0]
        except (FileNotFoundError, DeployError):
            notes.append(
                f"{path.parent.name} has no certificate, and gets a new one. The one"
                " that the client uses stays valid, but may expire earlier"
            )
            continue
        try:
            if key.exists():
                read_pair(path, key)
        except DeployError as error:
            notes.append(
                f"{error}: do not give these files to the client. If another"
                " administrator has renewed the certificate, delete this key"
            )
        if _is_due(certificate, admin.now) and authority.outlasts(certificate):
            notes.append(
                f"the certificate of {user} is valid until"
                f' {certificate.not_valid_after_utc:%Y-%m-%d}: run "cert issue --renew'
                f' {user}", and give that client its new files'
            )
    return notes


def _installed(target: Target) -> list[x509.Certificate]:
    """Return the member's two certificates; none if a file is missing or damaged."""
    texts = [target.survey.certificates.get(one, "") for one in _CERTIFICATE_FILES]
    try:
        found = [x509.load_pem_x509_certificate(one.encode()) for one in texts]
    except ValueError:
        return []
    return [] if target.is_new else found


def _offered(admin: Administrator, target: Target) -> list[x509.Certificate]:
    path = admin.machine_path(target.machine)
    return [read_certificates(path / one)[0] for one in _CERTIFICATE_FILES]


def _identity(certificate: x509.Certificate) -> object:
    """Return what a renewal leaves unchanged: the CA, the user and the hosts."""
    values = (one.value for one in certificate.extensions)
    hosts = [set(one) for one in values if isinstance(one, x509.SubjectAlternativeName)]
    return certificate.issuer, certificate.subject, hosts


def _life(certificate: x509.Certificate) -> timedelta:
    start = certificate.not_valid_before_utc + CLOCK_SKEW
    return certificate.not_valid_after_utc - start


def _is_due(certificate: x509.Certificate, now: datetime) -> bool:
    return certificate.not_valid_after_utc - now < _life(certificate) / 3
