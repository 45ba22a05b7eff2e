"""
Chooses the credentials of `kvdbctl` and of the Python clients.

Rules: what the caller was given takes precedence over variables; a user takes
precedence over a token from a variable; a variable is read only if it is needed.
"""

from __future__ import annotations

from kvdb.client.profile import Credentials, Environment, Profile


def choose_credentials(
    given: Credentials,
    variable: Environment,
    profile: Profile,
    *,
    needs_user: str,
    needs_password: str,
) -> Credentials:
    """
    Complete the credentials `given` in arguments or options.

    @param variable: returns the value for `KVDB_TOKEN`, `KVDB_USER` or `KVDB_PASSWORD`.
    @param profile: the result of `Profile.yielding_to`, which has credentials only if
        they apply.
    @param needs_user, needs_password: the error messages for a password without a user
        and for a user without a password, which name the caller's own settings.
    @raise ValueError: the credentials are incomplete, or a file cannot be read.
    """
    token, user, password = given

    def completed(value: str | None, name: str) -> str | None:
        return variable(name) if value is None else value

    if profile.user or profile.token_file:
        return profile.credentials(completed(password, "KVDB_PASSWORD"))
    if token is None:
        user = completed(user, "KVDB_USER")
    if user is None and password is None:
        token = completed(token, "KVDB_TOKEN")
        if token is not None:
            return token, None, None
    password = completed(password, "KVDB_PASSWORD")
    if user is None and password is not None:
        raise ValueError(needs_user)
    if user is not None and password is None:
        raise ValueError(needs_password)
    return token, user, password
