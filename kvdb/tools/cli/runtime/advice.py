"""
The advice that `kvdbctl` gives when it cannot reach a cluster or log in: where the
endpoints and credentials came from, and what to change.

Rule: on a machine with a member's configuration, the advice is never to start `kvdb`,
which would create a second, empty cluster.
"""

from __future__ import annotations

from typing import Any, Final

from kvdb.client import errors
from kvdb.client.network.addresses import endpoint_urls
from kvdb.client.profile import (
    DEFAULT_ENDPOINTS,
    Environment,
    Profile,
    ProfileError,
    default_profile_path,
    read_profile,
    system_directory,
)
from kvdb.tools.cli.runtime.command_client import START_A_MEMBER
from kvdb.tools.cli.runtime.local_members import find_members
from kvdb.tools.cli.runtime.options import profile_in_use

_WAIT: Final = '"kvdbctl health --wait 30" waits for a start.'


def advice(
    error: errors.ClientError, hint: str, kept: dict[str, Any], environment: Environment
) -> str:
    """
    Return `hint`, the general advice for `error`, adapted to this machine's profile and
    members.

    @param kept: the common options of the command that failed.
    """
    try:
        profile = profile_in_use(kept, environment)
    except ProfileError:  # it has changed while the command ran
        return hint
    if isinstance(error, errors.Unauthorized):
        given = kept.get("endpoints", profile.endpoints_or_default)
        is_secure = profile.uses_tls or "cacert" in kept
        if profile.for_urls(endpoint_urls(given, is_secure)) != profile:
            return (
                f"The login of {profile.path} goes to an http:// endpoint only if that"
                " file lists it."
            )
        if profile.user or profile.token_file:
            return f"Check the credentials in {profile.path}."
        if profile.cert:
            return (
                f"Check the certificate in {profile.path}. A member with"
                " --client-cert-auth also needs a password or a token."
            )
        parts = [hint, _unused_profile(kept, profile, environment)]
    elif type(error) in (errors.Unavailable, errors.NotTrusted):
        is_refused = hint == START_A_MEMBER
        parts = [
            _origin(error.endpoint, kept, profile, environment),
            _after_refusal(profile, environment) if is_refused else hint,
            "" if is_refused else _unused_profile(kept, profile, environment),
            _unusable_member(kept, profile, environment),
        ]
    else:
        return hint
    return " ".join(filter(None, parts))


def _origin(
    failed: str, kept: dict[str, Any], profile: Profile, environment: Environment
) -> str:
    """Say where the endpoints came from, unless the user has just typed them."""
    if "endpoints" in kept:
        is_variable = kept["endpoints"] == environment("KVDB_ENDPOINTS")
        return "The endpoints are from KVDB_ENDPOINTS." if is_variable else ""
    if not profile.endpoints:
        return "That is the default endpoint." if failed == DEFAULT_ENDPOINTS else ""
    return f"The endpoints are from {profile.endpoints_path or profile.path}."


def _after_refusal(profile: Profile, environment: Environment) -> str:
    """Return the advice for when all endpoints have refused the connection."""
    members, problems = find_members(system_directory(environment))
    if members:
        first = members[0]
        own = f"This machine's member is configured in {first.path}, at {first.url}. "
        return (
            "" if profile.endpoints_path else own
        ) + f"Check that the member's service runs, or set --endpoints. {_WAIT}"
    if problems or profile.endpoints:
        return f"Check that the members run, or set --endpoints to one. {_WAIT}"
    return START_A_MEMBER


def _unused_profile(
    kept: dict[str, Any], profile: Profile, environment: Environment
) -> str:
    """Say why the default profile was not used for the given endpoints."""
    path = default_profile_path(environment)
    if path is None or profile.path is not None or "endpoints" not in kept:
        return ""
    try:
        read_profile(path)
    except ProfileError as error:
        return f"The profile was not used: {error}."
    return f"{path} does not list these endpoints: use --profile to apply it to them."


def _unusable_member(
    kept: dict[str, Any], profile: Profile, environment: Environment
) -> str:
    """Say why the default endpoint was used although a member may be configured."""
    if "endpoints" in kept or profile.endpoints or profile.is_empty:
        return ""
    problems = find_members(system_directory(environment)).problems
    return f"{problems[0]}." if problems else ""
