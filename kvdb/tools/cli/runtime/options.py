"""
The common options: endpoints, credentials and output format.

Rules: the options can be given before or after a command, and most of them in the
environment or in a profile (`kvdb.client.profile`).  There is no option for a secret
itself, because all users of the machine can read command lines: secrets are read from a
file or from the environment.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from kvdb.client.arguments import lease_id
from kvdb.client.profile import (
    Credentials,
    Environment,
    Profile,
    ProfileError,
    choose_profile,
    overruled_variables,
    system_directory,
)
from kvdb.common.saved_text import read_secret_file, typed_path
from kvdb.tools.cli.runtime.script_input import refuse_script_input

if TYPE_CHECKING:
    from pathlib import Path

    from click.shell_completion import CompletionItem

    from kvdb.client.client import Client


class Count(click.IntRange):
    """
    A Click parameter type for an integer in a range, which errors describe in words.
    """

    name = "whole number"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter:
            raise _not_one(self, value, param, ctx) from None

    def _describe_range(self) -> str:
        return _bounds(self)


class Amount(click.FloatRange):
    """A Click parameter type for a float in a range, which errors describe in words."""

    name = "number"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        try:
            found = super().convert(value, param, ctx)
        except click.BadParameter:
            found = math.nan
        if math.isnan(found):
            raise _not_one(self, value, param, ctx)
        return found

    def _describe_range(self) -> str:
        return _bounds(self)


def _not_one(
    kind: Count | Amount,
    value: Any,
    param: click.Parameter | None,
    ctx: click.Context | None,
) -> click.BadParameter:
    text = f"{value!r} is not a {kind.name} {_bounds(kind)}".rstrip()
    return click.BadParameter(text, ctx=ctx, param=param)


def _bounds(kind: Count | Amount) -> str:
    if kind.min is None:
        return ""
    return f"from {kind.min} " + ("on" if kind.max is None else f"to {kind.max}")


class FileName(click.types.StringParamType):
    """
    A Click parameter type for a path.  It expands `~`, and does not check that the path
    exists.
    """

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        path = typed_path(super().convert(value, param, ctx))
        refuse_script_input(path)
        return path

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        from click.shell_completion import CompletionItem

        return [CompletionItem(incomplete, type="file")]


FILE_NAME: Final = FileName()

ALIASES: Final = {
    "ls": "list",
    "keys": "list",
    "set": "put",
    "del": "delete",
    "rm": "delete",
}
"""Other names of commands, in any group that has the command."""

_SECONDS: Final = Amount()

_OPTIONS: Final[list[tuple[str, str | None, str, Any]]] = [
    ("profile", "KVDB_PROFILE", "A file with defaults for these options.", FILE_NAME),
    (
        "endpoints",
        "KVDB_ENDPOINTS",
        "The members to contact, separated by commas.",
        str,
    ),
    (
        "timeout",
        "KVDB_TIMEOUT",
        "The time limit for a request, including retries.",
        _SECONDS,
    ),
    ("cacert", "KVDB_CACERT", "Trusted CA certificates, PEM.", FILE_NAME),
    ("cert", "KVDB_CERT", "Client certificate, PEM.", FILE_NAME),
    ("key", "KVDB_KEY", "The private key of --cert, if that file lacks it.", FILE_NAME),
    (
        "token-file",
        "KVDB_TOKEN_FILE",
        "A file with a token (or: KVDB_TOKEN).",
        FILE_NAME,
    ),
    ("user", "KVDB_USER", "User name; requires a password.", str),
    (
        "password-file",
        "KVDB_PASSWORD_FILE",
        "A file with the password (or: KVDB_PASSWORD).",
        FILE_NAME,
    ),
]


_MARK: Final = "common_"
"""
The prefix of the common options' parameter names, which keeps them from colliding with
a command's own parameters.
"""


def _keep(context: click.Context, parameter: click.Parameter, value: Any) -> None:
    """
    Store a common option's value in Click's context.  If the option is given more than
    once, the occurrence nearest to the command takes precedence.
    """
    kept = context.ensure_object(dict)
    if value is not None and value is not False:
        assert parameter.name is not None, "all options have a name"
        kept[parameter.name.removeprefix(_MARK)] = value
        context.meta[parameter.name] = context.get_parameter_source(parameter.name)


def typed_options(context: click.Context) -> dict[str, Any]:
    """Return the common options that are from the command line, not from variables."""
    return {
        name: value
        for name, value in context.ensure_object(dict).items()
        if context.meta.get(_MARK + name) is not ParameterSource.ENVIRONMENT
    }


def _overrule_variables(context: click.Context) -> None:
    """
    If the variables describe another cluster than `--profile`, replace them by that
    profile.  This changes the process's environment, so that the programs under `lock`
    and `run` do not go to the other cluster either.
    """
    kept, typed = context.ensure_object(dict), typed_options(context)
    if "profile" not in typed:
        return
    if typed.get("endpoints") == os.environ.get("KVDB_ENDPOINTS"):
        return  # the user has asked for the cluster of the variables, or there is none
    try:
        names = overruled_variables(
            typed["profile"], os.environ.get, has_user="user" in typed
        )
    except ProfileError:
        return  # a command that needs the profile reports this
    for name in names:
        os.environ.pop(name, None)
        if (option := name.removeprefix("KVDB_").lower()) not in typed:
            kept.pop(option, None)
    if names:
        os.environ.update(profile_variables(kept))


def _common(outermost: bool) -> list[click.Parameter]:
    """
    The common options, as Click parameters.

    @param outermost: whether they are for `kvdbctl` itself: only these are read from
        the environment and shown in the help.
    """
    made: list[click.Parameter] = [
        click.Option(
            [f"--{name}", _MARK + name.replace("-", "_")],
            envvar=variable if outermost else None,
            show_envvar=outermost,
            help=text,
            type=kind,
            expose_value=False,
            callback=_keep,
            hidden=not outermost,
            metavar="SECONDS" if kind is _SECONDS else "TEXT",
        )
        for name, variable, text, kind in _OPTIONS
    ]
    made.append(
        click.Option(
            ["--json", _MARK + "json"],
            is_flag=True,
            help="Print JSON.",
            expose_value=False,
            callback=_keep,
        )
    )
    return made


class Command(click.Command):
    """A Click command that also accepts the common options, such as `--endpoints`."""

    def __init__(self, *args: Any, **more: Any) -> None:
        super().__init__(*args, **more)
        self.params += _common(outermost=False)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, for the cluster that its options name."""
        _overrule_variables(ctx)
        return super().invoke(ctx)


class Group(click.Group):
    """A Click group that also accepts the common options, such as `--endpoints`."""

    command_class = Command

    def __init__(self, *args: Any, outermost: bool = False, **more: Any) -> None:
        super().__init__(*args, **more)
        self.params += _common(outermost)

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        """Return the command that has `name` as its name or alias, or None."""
        if name == "rm" and "remove" in self.commands:
            name = "remove"
        found = super().get_command(context, name)
        return found or super().get_command(context, ALIASES.get(name, name))

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse a group's arguments, treating `help WORDS` as `WORDS --help`."""
        if "help" in args and not ctx.resilient_parsing:
            _, rest, _ = self.make_parser(ctx).parse_args(list(args))
            if rest[:1] == ["help"]:
                words = [word for word in rest if word != "help"]
                args = [*args[: -len(rest)], *words, "--help"]
        return super().parse_args(ctx, args)


Group.group_class = Group


def is_json(kept: dict[str, Any]) -> bool:
    """Whether results are printed as JSON."""
    return bool(kept.get("json"))


_TLS_FILES: Final = ("cacert", "cert", "key")


def profile_in_use(kept: dict[str, Any], environment: Environment) -> Profile:
    """
    Return the settings that complete the common options: those of the profile, and the
    endpoints and CA of this machine's members if nothing else gives endpoints.

    @raise ProfileError: the profile is invalid or cannot be read.
    """
    found = choose_profile(kept.get("profile"), kept.get("endpoints"), environment)
    if not ("endpoints" in kept or found.endpoints or found.is_empty):
        from kvdb.tools.cli.runtime.local_members import find_members

        local = find_members(system_directory(environment)).profile()
        found = found._replace(
            path=found.path or local.path,
            endpoints=local.endpoints,
            endpoints_path=local.path,
            cacert=found.cacert or local.cacert,
        )
    has_token, has_password = environment("KVDB_TOKEN"), environment("KVDB_PASSWORD")
    return found.yielding_to(
        login=bool(has_token or {"user", "token_file", "cert", "key"} & kept.keys()),
        password=bool(has_password or "password_file" in kept),
    )


def profile_path(
    kept: dict[str, Any], environment: Environment = os.environ.get
) -> Path | None:
    """
    Return the absolute path of the profile that a command uses, or None if it uses none
    or an empty one.

    @raise click.UsageError: the profile is invalid or cannot be read.
    """
    from pathlib import Path

    try:
        found = choose_profile(kept.get("profile"), kept.get("endpoints"), environment)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    return None if found.path is None or found.is_empty else Path(found.path)


def profile_variables(kept: dict[str, Any]) -> dict[str, str]:
    """
    Return the variable that passes a named profile on to a child process.  The path is
    absolute, because the child may change its directory.
    """
    named = kept.get("profile")
    return {} if named is None else {"KVDB_PROFILE": os.path.abspath(named)}


def make_client(kept: dict[str, Any], reactor: Any, environment: Environment) -> Client:
    """
    Create a client from the common options and the profile.

    @raise click.UsageError: an option or the profile is invalid.
    """
    from kvdb.client.credentials import choose_credentials
    from kvdb.client.network.addresses import endpoint_urls
    from kvdb.tools.cli.runtime.command_client import CommandClient

    try:
        profile = profile_in_use(kept, environment)
        tls = profile.tls(*map(kept.get, _TLS_FILES))
        timeout = kept.get("timeout", profile.timeout)
        named = kept.get("endpoints", profile.endpoints_or_default)
        if "@" in named:  # the message must not contain the password
            raise ValueError(
                "--endpoints (or KVDB_ENDPOINTS) cannot contain credentials: use"
                " --user, and --password-file or KVDB_PASSWORD"
            )
        endpoints = endpoint_urls(named, tls is not None or profile.uses_tls)
        token, user, password = choose_credentials(
            _given_credentials(kept),
            lambda name: environment(name) or None,
            profile.for_urls(endpoints),
            needs_user="a password requires --user (or KVDB_USER)",
            needs_password=(
                "--user requires a password: --password-file or KVDB_PASSWORD"
            ),
        )
        return CommandClient(
            reactor,
            endpoints,
            tls=tls,
            timeout=timeout,
            token=token,
            user=user,
            password=password,
            spread=False,
        )
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def _given_credentials(kept: dict[str, Any]) -> Credentials:
    """Read the credentials that the common options name."""

    def secret(option: str) -> str | None:
        path = kept.get(option.replace("-", "_"))
        return None if path is None else read_secret(option, path)

    return secret("token-file"), kept.get("user"), secret("password-file")


def read_secret(option: str, path: str) -> str:
    """
    Read a secret from the file that an option names.

    @raise ValueError: it cannot be read.
    """
    try:
        text = read_secret_file(path)
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) else error
        raise ValueError(f"--{option}: {path} cannot be read: {why}") from None
    if text != text.strip() or "\n" in text:
        click.echo(
            f"kvdbctl: --{option}: {path} has several lines, or spaces at an end: they"
            " count as part of the secret",
            err=True,
        )
    return text


def at_most_once(
    context: click.Context, parameter: click.Parameter, values: tuple[str, ...]
) -> str | None:
    """Return an option's only value.  Click would silently drop all but the last."""
    if len(values) > 1:
        raise click.BadParameter("it can be given only once")
    if values and not values[0].strip():
        raise click.BadParameter("it is empty")
    return values[0] if values else None


def key_argument(text: str, or_all: bool = False) -> bytes:
    """
    A key or a prefix from the command line, as its original bytes.

    @param or_all: whether it may be empty: a prefix that all keys have.
    @raise click.UsageError: it is empty.
    """
    if not text and not or_all:
        raise click.UsageError("the key is empty")
    return os.fsencode(text)


def lease_argument(
    context: click.Context, parameter: click.Parameter, value: str | None
) -> str | None:
    """Validate a lease id on the command line, as the callback of a Click parameter."""
    if value is None:
        return None
    try:
        return lease_id("lease", value)
    except ValueError:
        text = f"{value!r} is not a lease id: 1 to 16 hexadecimal digits"
        raise click.BadParameter(text, ctx=context, param=parameter) from None


class Invocation(dict[str, Any]):
    """
    The object of Click's context: the common options that were given, by name.

    @ivar main: runs `kvdbctl` anew with `sys.argv`, as a line of `shell`, and exits.
    @ivar arguments: the words of the command line.
    """

    def __init__(self, main: Callable[[], object], arguments: Sequence[str]) -> None:
        self.main = main
        self.arguments = arguments
