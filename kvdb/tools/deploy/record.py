"""
The administrator's record of a cluster's machines and clients, and its form in TOML.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from attrs import NOTHING, Attribute, asdict, evolve, field, fields_dict, frozen

from kvdb.common.toml_text import parse_file
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.files import read_text
from kvdb.tools.deploy.hosts import bracketed, parse_host

RECORD_FILE: Final = "cluster.toml"

MAX_VALID_DAYS: Final = 36500
"""
The longest validity of a certificate, in days.  No certificate outlasts its CA, so this
value also means "as long as the CA", in a form that every release reads.
"""

CLIENT_EXPIRY_NOTICE: Final = timedelta(days=60)
"""How long before a client's certificate expires `kvdbctl` mentions it, at most."""

RECORD_FORMAT: Final = 2
"""The format of the record's file.  kvdb 0.3.0 and 0.4.0 wrote format 1, unmarked."""

_CLIENT_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@:-]{0,63}")

KINDS: Final[dict[str, tuple[type, type, str]]] = {
    "int": (int, object, "a whole number, without quotes"),
    "str": (str, object, "a text in quotes"),
    "bool": (bool, object, "true or false, without quotes"),
    "list[str]": (list, str, 'a list of texts, as in ["a", "b"]'),
    "list[Machine]": (list, dict, "a [[machines]] table for each machine"),
    "dict[str, Any]": (dict, object, "a table"),
}
"""For the annotation of each field: the type of its value in TOML, that of the value's
items, and how a message describes both."""


def _up_to(most: int) -> Callable[[object, Attribute[int], int], None]:
    """Return a validator that accepts the numbers from 1 to `most`."""

    def check(_record: object, checked: Attribute[int], value: int) -> None:
        if not 1 <= value <= most:
            name = checked.name.replace("_", "-")
            raise ValueError(f"{name} must be from 1 to {most}, and is {value}")

    return check


def parse_user(name: str) -> str:
    """
    Return `name` if it can be a certificate's common name and part of a file name.

    @raise DeployError: it cannot.
    """
    if _CLIENT_NAME.fullmatch(name) is None:
        raise DeployError(
            f"{name!r} cannot be the user of a certificate: use 1 to 64 ASCII letters,"
            " digits and _ . @ : -, beginning with a letter or a digit"
        )
    return name


def parse_peer_address(url: str) -> tuple[str, int]:
    """
    Return the host, in its usual form, and the port of a secured member's peer URL.

    @raise DeployError: the URL is not `https://HOST:PORT`, or its host is invalid.
    """
    try:
        parts = urlsplit(url)
        if parts.scheme == "https" and parts.hostname and parts.port:
            return parse_host(parts.hostname), parts.port
    except ValueError:
        pass
    raise DeployError(
        f"{url} is not https://HOST:PORT, and the members of this cluster use TLS"
    )


def parse_options(table: Mapping[str, Any]) -> dict[str, Any]:
    """
    Return a table of a member's options, with hyphens in their names.  Whether a member
    accepts them depends on its release, so `install` checks that.

    @raise ValueError: a name or a value is of a kind that no option has.
    """
    options = {}
    for key, value in table.items():
        name = key.replace("_", "-")
        if re.fullmatch(r"[A-Za-z0-9-]+", name) is None:
            raise ValueError(f"{key!r} cannot be the name of an option")
        if name in options:
            raise ValueError(f"the option {name} is given more than once")
        try:
            json.dumps(value, allow_nan=False)
        except (TypeError, ValueError):
            raise ValueError(f"put the value of {name} in quotes") from None
        options[name] = value
    return options


def with_current_names(options: Mapping[str, Any]) -> dict[str, Any]:
    """
    Return the options of one member without the two that stored files may have, but
    that members refuse.  `log-namespaces` is dropped.  `host` becomes `listen-host`,
    unless that is set too.
    """
    current = {n: v for n, v in options.items() if n not in ("host", "log-namespaces")}
    if "host" in options and options.get("listen-host", False) is False:
        current["listen-host"] = options["host"]
    return current


def _check_release(_record: object, _field: object, name: str) -> None:
    # The name becomes that of a directory, also on the machines.
    if re.fullmatch(r"(\w[\w.-]*)?", name) is None:
        raise ValueError(f"{name!r} cannot be the name of a release")


def _parse_certificate_names(names: Sequence[str]) -> list[str]:
    try:
        return [parse_host(name) for name in names]
    except DeployError as error:
        raise DeployError(f"certificate-names: {error}") from None


@frozen(kw_only=True)
class Machine:
    """
    A machine with one member.

    @ivar host: its name or address, for ssh, the member's URLs and its certificate.
    @ivar peer_port: the port at which the other members reach its member.
    @ivar installation: a random text that is new for each member, so that `install` can
        tell renewed files from those of a member that replaces the installed one.
        `kvdbctl` writes it.
    @ivar joined_as: the id under which the member was added; 0 for a founding member.
        A member that has rejoined has another id, so the peer URL identifies it.
        `kvdbctl` writes it.
    @ivar user: the user of `kvdbctl` on this machine; empty for the one that machines
        share.  `kvdbctl` writes it.
    @ivar replica: whether its member is a replica.  The file decides that when a
        cluster is founded.  Afterwards the cluster does, and `apply` updates the file.
    @ivar keep_release: whether upgrades leave it out, so that an upgrade of the others
        can be taken back.
    @ivar options: its overrides of the cluster's options.  `false` leaves one out.
    """

    host: str = field(converter=parse_host)
    peer_port: int = field(validator=_up_to(65535))
    installation: str
    joined_as: int
    user: str = ""
    replica: bool = False
    keep_release: bool = False
    options: dict[str, Any] = field(factory=dict, converter=parse_options, hash=False)

    @property
    def peer_url(self) -> str:
        """The URL at which the other members reach this machine's member."""
        return f"https://{bracketed(self.host)}:{self.peer_port}"


@frozen(kw_only=True)
class Record:
    """
    What is needed to write the directories of a cluster's machines and clients.

    @ivar port: the client port of all members.
    @ivar listen_host: the address at which members listen; empty for their own hosts.
    @ivar days: the validity of new certificates in days, unless their CA ends earlier.
    @ivar ca_days: the validity of a new CA, in days.
    @ivar bin_dir: the directory of `kvdb` and `kvdbctl` on the machines.
    @ivar founders: the peer URLs of the first members, in the order of their ids.
        `kvdbctl` writes it, and it matters only until the cluster is founded.
    @ivar clients: the users for whom `cert issue` has made certificates.
    @ivar machines: the machines, each with one member.
    @ivar certificate_names: further hosts for which each member's certificate is valid,
        such as a load balancer's.
    @ivar backup_url: the members' `--backup-url`, as given to `init`.
    @ivar nightly_backup: whether `apply` turns on the nightly backup on every machine.
    @ivar source: the wheel, checkout or git URL from which `apply` installs kvdb; empty
        if the operator installs it.  `kvdbctl` stands for the installation of that
        program, which only the first `apply` and `apply --source kvdbctl` read.
    @ivar release: the release that `apply` has last installed, whose wheel it keeps.
        `kvdbctl` writes it.
    @ivar options: the options of all members, named as in `kvdb --help` without the
        leading dashes.  `false` leaves an option out.
    """

    port: int = field(validator=_up_to(65535))
    listen_host: str
    days: int = field(default=MAX_VALID_DAYS, validator=_up_to(MAX_VALID_DAYS))
    ca_days: int = field(validator=_up_to(MAX_VALID_DAYS))
    bin_dir: str
    founders: list[str]
    clients: list[str]
    machines: list[Machine]
    backup_url: str = ""
    source: str = ""
    release: str = field(default="", validator=_check_release)
    options: dict[str, Any] = field(factory=dict, converter=parse_options)
    certificate_names: list[str] = field(
        factory=list, converter=_parse_certificate_names
    )
    nightly_backup: bool = False

    def client_url(self, machine: Machine) -> str:
        """Return the URL at which clients reach the member on `machine`."""
        return f"https://{bracketed(machine.host)}:{self.port}"

    @property
    def endpoints(self) -> list[str]:
        """The client URLs of all members."""
        return [self.client_url(machine) for machine in self.machines]


def toml_value(value: object) -> str:
    """Format a string, a number, a boolean, or a list or table of those as TOML."""
    if isinstance(value, dict):
        pairs = (f"{toml_value(key)} = {toml_value(one)}" for key, one in value.items())
        return "{" + ", ".join(pairs) + "}"
    # DEL is the one character that TOML, unlike JSON, wants escaped.
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def toml_lines(values: Mapping[str, object]) -> str:
    """Format strings, numbers, booleans and lists as TOML, with hyphens in the keys."""
    return "".join(
        f"{name.replace('_', '-')} = {toml_value(value)}\n"
        for name, value in values.items()
    )


def read_toml(path: Path) -> dict[str, Any]:
    """
    Return the contents of a TOML file.

    @raise DeployError: the file is not TOML.
    """
    text = read_text(path)
    try:
        return parse_file(path, text)
    except ValueError as error:
        raise DeployError(str(error)) from None


def record_text(record: Record) -> str:
    """Return the text of the file that holds `record`."""
    values = asdict(record)
    machines, options = values.pop("machines"), values.pop("options")
    text = (
        '# This cluster.  After an edit, run "kvdbctl apply".  kvdbctl rewrites this'
        " file,\n# and keeps your settings but not your comments.\n"
        '# A certificate ends after "days", or with its CA if that is earlier.\n'
        + _field_lines({"format": RECORD_FORMAT, **values})
        + '\n# The options of all members, as "kvdb --help" lists them.  A table'
        "\n# [machines.options] after a machine has the overrides for that machine."
        f"\n[options]\n{toml_lines(options)}"
    )
    for machine in machines:
        overrides = machine.pop("options")
        text += f"\n[[machines]]\n{_field_lines(machine)}"
        if overrides:
            text += f"[machines.options]\n{toml_lines(overrides)}"
    return text


def _field_lines(values: Mapping[str, object]) -> str:
    optional = (
        "backup_url",
        "certificate_names",
        "keep_release",
        "nightly_backup",
        "release",
        "replica",
        "source",
        "user",
    )
    return toml_lines({n: v for n, v in values.items() if v or n not in optional})


def read_record(path: Path) -> Record:
    """
    Read the file that `record_text` has written, and that a user may have edited.

    @raise DeployError: the format is newer, or a field is missing, unknown or invalid.
    """
    values = _with_underscores(read_toml(path))
    _check_format(path, values.pop("format", 1))
    values.setdefault("machines", [])
    is_misplaced = values.pop("keep_release", None) is not None
    _check_fields(path, values, Record)
    tables = [_with_underscores(one) for one in values.pop("machines")]
    # A line that is appended to the file, or put beside backup-url, is in a table.
    options = (one.get("options") for one in (values, *tables))
    inner = [*tables, *(_with_underscores(o) for o in options if isinstance(o, dict))]
    if any("nightly_backup" in one for one in inner):
        raise DeployError(f"{path}: move nightly-backup to the top, above [options]")
    if is_misplaced or any("keep_release" in one for one in inner[len(tables) :]):
        raise DeployError(f"{path}: move keep-release directly below a [[machines]]")
    for table in tables:
        _check_fields(path, table, Machine)
    try:
        machines = [Machine(**table) for table in tables]
        record = Record(machines=machines, **values)
        for name in (*record.clients, *(one.user for one in machines if one.user)):
            parse_user(name)
    except (ValueError, DeployError) as error:
        raise DeployError(f"{path} is damaged: {error.args[0]}") from None
    if not machines:
        raise DeployError(f"{path} is damaged: it lists no machines")
    return _with_current_options(record)


def _with_current_options(record: Record) -> Record:
    """Apply `with_current_names` to all tables, and keep each member's address."""

    def convert(
        table: dict[str, Any], above: dict[str, Any], converted_above: dict[str, Any]
    ) -> dict[str, Any]:
        # `listen-host` takes precedence over `host` even from a more general table, so
        # a table cannot be converted alone.
        address = with_current_names(above | table)["listen-host"]
        kept = with_current_names({n: v for n, v in table.items() if n != "host"})
        if (converted_above | kept)["listen-host"] != address:
            kept["listen-host"] = address
        return kept

    top = {"listen-host": record.listen_host or False}
    options = convert(record.options, top, top)
    machines = [
        evolve(one, options=convert(one.options, top | record.options, top | options))
        for one in record.machines
    ]
    return evolve(record, options=options, machines=machines)


def _check_format(path: Path, number: object) -> None:
    if type(number) is not int or number < 1:
        raise DeployError(f"{path} is damaged: format must be a positive integer")
    if number > RECORD_FORMAT:
        raise DeployError(
            f"{path} has format {number}, from a later release of kvdb, and this one"
            f" reads formats up to {RECORD_FORMAT}: upgrade kvdbctl on this computer"
        )


def _check_fields(
    path: Path, table: Mapping[str, Any], kind: type[Record] | type[Machine]
) -> None:
    if unknown := sorted(table.keys() - fields_dict(kind).keys()):
        raise DeployError(
            f"{path}: {unknown[0].replace('_', '-')} is unknown here: a member's"
            " options belong under [options], or under a machine's [machines.options]"
        )
    owner = "a machine's " if kind is Machine else ""
    for key, wanted in fields_dict(kind).items():
        name = owner + key.replace("_", "-")
        if key not in table:
            if wanted.default is NOTHING:
                raise DeployError(f"{path} is damaged: {name} is missing")
            continue
        value, (outer, inner, described) = table[key], KINDS[str(wanted.type)]
        items = value if isinstance(value, list) else []
        if type(value) is not outer or not all(isinstance(i, inner) for i in items):
            raise DeployError(f"{path} is damaged: {name} must be {described}")


def _with_underscores(table: Mapping[str, Any]) -> dict[str, Any]:
    return {name.replace("-", "_"): value for name, value in table.items()}


def administrator_path(profile: Path | None) -> Path | None:
    """Return the administrator's directory that holds the file `profile`, if any."""
    if profile is None:
        return None
    directory = profile.resolve().parent
    return directory if (directory / RECORD_FILE).is_file() else None
