"""
What programs can use of kvdb, one item in a line, as the code and a member tell it.

    python -m tests.releases.surface     adds what is new to surface.txt, for a release

Rules: a line is deleted from that file only by hand, together with an upgrade step in
`changes/`, and no alias stays for it.  A line has one fact, so that whatever is added
to kvdb only adds lines.
"""

import ast
import inspect
import json
import os
import re
import subprocess
import sys
import urllib.request
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import attrs
import click
from twisted.python.usage import UsageError

import kvdb
from scripts.reference.python_api import PUBLIC_MODULES
from tests.support.processes import PATIENCE, ask, local_cluster

FILE = Path(__file__).with_name("surface.txt")

TRANSACTION = {
    "if": [{"key": "/k", "version": 0}],
    "else": [{"put": "/t", "value": "v"}, {"get": "/k"}, {"delete": "/none"}],
}
LEASE_TRANSACTION = {
    "create_lease": {"id": "a", "ttl": 600},
    "then": [{"put": "/t", "value": "v", "keep_lease": True}, {"list": "/t"}],
}
REQUESTS = [
    ("POST /_/leases", {"ttl": 600}),
    ("PUT /k", "v"),
    ("PUT /k?lease=ID", "w"),
    ("PUT /_/kv/a/%ff", b"\xff"),
    ("PUT /_/key/k", "v"),
    ("POST /_/txn", TRANSACTION),
    ("POST /_/txn", LEASE_TRANSACTION),
    ("POST /_/txn", {"end_lease": "a"}),
    ("POST /_/add?key=/n&amount=2&ttl=600", None),
    *(
        (f"GET {path}", None)
        for path in (
            "/k",
            "/none",
            "/_/kv/k",
            "/_/key/k",
            "/_/kv",
            "/_/kv?count_only=true",
            "/_/kv?prefix=/&delimiter=/",
            "/_/history?key=/k",
            "/_/revision?time=99999999999",
            "/_/usage?prefix=/&delimiter=/",
            "/_/leases",
            "/_/leases/ID",
            "/_/snapshot",
            "/_/members",
            "/_/status",
            "/_/top",
            "/_/whoami",
            "/_/live",
            "/_/ready",
            "/health",
            "/version",
            "/metrics",
            "/_/rates",
            "/_/openapi.json",
            "/_/ui",
            "/_/ui/",
            "/_/ui/app.js",
        )
    ),
    ("POST /v3/kv/range", {"key": "L2s="}),
    ("POST /_/leases/ID", None),
    ("DELETE /k", None),
    ("DELETE /_/kv/t", None),
    ("DELETE /_/key/k", None),
    ("DELETE /_/kv?prefix=/a", None),
    ("DELETE /_/leases/ID", None),
    ("GET /_/watch?since=1&previous=true", None),
    ("POST /_/compact", {"revision": 2, "advance": False}),
    ("POST /_/leader", {"id": 1}),
    ("POST /k", "v"),
    ("POST /7", "http://127.0.0.1:1"),
    ("DELETE /7", None),
    ("POST /_/members", {"id": 8, "url": "http://127.0.0.1:1"}),
    ("PUT /_/members/8", {"url": "http://127.0.0.1:2"}),
    ("POST /_/members/8/promote", None),
    ("DELETE /_/members/8", None),
]
"""One for each endpoint at least, in this order; ID is that of the lease."""

COMMANDS = (
    "put /c v",
    "put /c v --if-absent",
    "get /c",
    "get /none",
    "get",
    "list --values",
    "add /counter 2 --ttl 600",
    "get /counter",
    "delete /c",
    "lease create 600",
    "lease list",
    "member list",
    "member remove 99",
    "leader show",
    "status",
    "health",
    "version",
    "snapshot save FILE",
    "snapshot verify FILE",
)
"""Of kvdbctl, for their exit statuses and their JSON."""


def options(directory):
    """Of the server: typed, in the environment, and in the configuration file."""
    from kvdb.server.config.options import Options

    for name, short, *rest in [*Options.optParameters, *Options.optFlags]:
        is_flag = len(rest) == 1
        yield f"kvdb --{name}" + ("" if is_flag else " VALUE")
        if short:
            yield f"kvdb -{short} is --{name}"
        (directory / "config").write_text(f"{name} = []")
        try:
            Options().parseOptions([f"--config={directory}/config"])
        except UsageError as error:
            if "unknown option" not in str(error):
                yield f"configuration {name}"
    with mock.patch.object(os.environ, "get", return_value=None) as asked:
        Options().parseOptions([])
    yield from (f"kvdb ${call.args[0]}" for call in asked.call_args_list)


def etcd_flags():
    """The flags that `kvdb etcd` knows, and those of them that have an effect."""
    from kvdb.server.etcd_command.flags import ETCD_FLAGS, Translated

    for name, flag in ETCD_FLAGS.items():
        yield f"kvdb etcd --{name}"
        if isinstance(flag, Translated):
            yield f"kvdb etcd --{name} is supported, and takes {flag.kind.name}"


def formats():
    """The versions of each kind of file that can be read; samples/ has such files."""
    from kvdb.core.backup import file_format, owner, segment
    from kvdb.core.store import releases
    from kvdb.core.store.snapshots.snapshot import SNAPSHOT_FORMAT
    from kvdb.tools.transfer.formats.json_lines import EXPORT_FORMAT

    for kind, numbers in {
        "store": releases.STORE_FORMATS,
        "log": releases.LOG_FORMATS,
        "snapshot": range(1, SNAPSHOT_FORMAT + 1),
        f"backup {file_format.BACKUP_MAGIC.decode()}": range(
            1, file_format.BACKUP_FORMAT + 1
        ),
        f"segment {segment.BACKUP_SEGMENT_MAGIC.decode()}": range(
            1, segment.BACKUP_SEGMENT_FORMAT + 1
        ),
        "continuous backup": range(1, owner.LAYOUT_FORMAT + 1),
        "export": range(1, EXPORT_FORMAT + 1),
    }.items():
        yield from (f"format {kind} {number}" for number in numbers)


def names():
    from kvdb.common.names.errors import ErrorName
    from kvdb.common.names.warnings import WarningName

    yield from (f"error {n} {status}" for n in ErrorName for status in n.statuses)
    yield from (f"warning {name}" for name in WarningName)


def defined_metrics():
    """Also those that a lone, healthy member has no sample of."""
    from kvdb.server.metrics.etcd_metrics import ETCD_METRICS
    from kvdb.server.metrics.table import METRICS

    for row in (*METRICS, *ETCD_METRICS):
        name = row.name + ("_total" if row.kind == "counter" else "")
        yield f"metric {name} {row.kind}"
        yield from (f"metric {name}{{{label}}}" for label in row.labels)


def access_file():
    """The keys of each table, as the error for an unknown one lists them."""
    from kvdb.core.access.rules import parse_access

    for table in ("", "[roles.NAME]", "[users.NAME]", "[anonymous]"):
        try:
            parse_access(f"{table}\nunknown = 1".encode())
        except ValueError as error:
            for key in re.search(r"(?:\w+, )*\w+(?=\W*$)", str(error))[0].split(", "):
                yield f"access file {table}{key}"


def command_line():
    """Commands, options and exit statuses of kvdbctl."""
    from kvdb.tools.cli import commands, main
    from kvdb.tools.cli.runtime import console
    from kvdb.tools.cli.runtime import options as common

    yield from _command(commands.tree, "kvdbctl")
    yield from (f"kvdbctl {a} is {b}" for a, b in common.ALIASES.items())
    yield from (f"kvdbctl exits {n} at {kind.__name__}" for kind, n in main.STATUSES)
    for name, value in vars(console).items():
        if type(value) is int:
            yield f"kvdbctl exits {value} as {name}"
    asked = []
    common.make_client({"endpoints": "a:1"}, None, asked.append)
    yield from (f"kvdbctl ${name}" for name in asked)


def _command(command, path):
    yield path
    for one in command.params:
        if isinstance(one, click.Argument):
            place = [p for p in command.params if isinstance(p, click.Argument)].index(
                one
            )
            yield f"{path} argument {place + 1}"
        elif not one.hidden:
            for name in (*one.opts, *one.secondary_opts):
                yield f"{path} {name}" + ("" if one.is_flag else " VALUE")
        if one.envvar:
            yield f"{path} ${one.envvar}"
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            _, found, _ = command.resolve_command(context, [name])
            yield from _command(found, f"{path} {name}")


def library():
    """Names and signatures."""
    from kvdb.embed.in_process import MemberService

    for module in map(import_module, PUBLIC_MODULES):
        for name in module.__all__:
            path, found = f"{module.__name__}.{name}", getattr(module, name)
            yield path
            if module.__name__ == "kvdb.pytest_plugin":
                continue  # pytest calls these functions, and supplies their arguments
            if inspect.isclass(found) and issubclass(found, Exception):
                yield from _class(found, path)
            elif module.__name__ != "kvdb.database":  # programs use only its errors
                is_class = inspect.isclass(found)
                yield from (_class if is_class else _signature)(found, path)
    yield from _class(MemberService, "kvdb.embed.service()")


def _class(kind, path):
    inherited = dir(Exception)
    if issubclass(kind, Exception):
        yield from (f"{path} is {base.__name__}" for base in kind.__mro__[1:-3])
    for name in dir(kind):
        is_protocol = re.fullmatch("__a?(enter|iter)__", name)
        if name not in inherited and (is_protocol or not name.startswith("_")):
            yield f"{path}.{name}"
            yield from _signature(getattr(kind, name), f"{path}.{name}")
    if (
        attrs.has(kind)
        or issubclass(kind, Exception)
        or path.endswith(("Client", "Cluster"))
    ):
        yield from _signature(kind.__init__, path)


def _signature(function, path):
    if not (inspect.isfunction(function) or inspect.ismethod(function)):
        return
    parameters = inspect.signature(function).parameters.values()
    named = [p for p in parameters if p.name != "self" and "*" not in str(p)[:1]]
    for place, one in enumerate(named, 1):
        yield f"{path}({one.name})"
        if one.kind is not one.KEYWORD_ONLY:
            yield f"{path}({one.name}) is argument {place}"
        if one.default is not one.empty:
            yield f"{path}({one.name}) is optional"
    required = [one.name for one in named if one.default is one.empty]
    yield f"{path} can be called with ({', '.join(required)})"


def log_events():
    """Namespaces, and the fields of their events.  Messages are for people."""
    from kvdb.server.logs.events import json_line

    yield from (f"log {field}" for field in json.loads(json_line({})))
    for path in Path(kvdb.__file__).parent.rglob("*.py"):
        text = path.read_text()
        namespace = re.search(r'\nlog = Logger\(namespace="(.*?)"', text)
        for node in ast.walk(ast.parse(text)) if namespace else ():
            yield f"log {namespace[1]}"
            if isinstance(node, ast.Call) and re.fullmatch(
                r"log\.(info|warn|error|critical|failure|emit)", ast.unparse(node.func)
            ):
                for one in node.keywords:
                    yield f"log {namespace[1]} {node.func.attr} {one.arg}"


def etcd_api():
    """The addresses of its methods; their messages are etcd's."""
    from kvdb.api.etcd.transports.gateway import PATHS

    yield from (f"etcd /v3/{path} is {method.name}" for path, method in PATHS.items())


def _fields(value, path):
    if isinstance(value, dict):
        for name, inner in value.items():
            yield f"{path}.{name}"
            yield from _fields(inner, f"{path}.{name}")
    elif isinstance(value, list):
        for inner in value:
            yield from _fields(inner, f"{path}[]")


def routes(url):
    """Statuses, parameters, headers and fields."""
    lease = "1"
    for line, body in REQUESTS:
        method, target = line.replace("ID", lease).split()
        data = json.dumps(body) if isinstance(body, dict) else body
        data = data.encode() if isinstance(data, str) else data
        if "watch" in target:
            yield from _events(url + target, line)
        else:
            response = ask(method, url + target, data)
            yield f"{line} {response.status}"
            for name in response.headers:
                if name == "ETag" or name.startswith("X-Kvdb-"):
                    yield f"{line} {response.status} {name}"
            # The fields of the OpenAPI document are OpenAPI's, not kvdb's.
            is_json = "json" in response.headers.get("Content-Type", "")
            if is_json and target != "/_/openapi.json":
                yield from _fields(response.json(), f"{line} {response.status} ")
            if line == "POST /_/leases":
                lease = response.json().get("id", lease)
        refusal = ask(method, f"{url}{target.partition('?')[0]}?unknown=1", data)
        for known in re.findall(rb"Known parameters: (.*?)\.", refusal.body):
            for name in known.decode().split(", "):
                yield f"{line.partition('?')[0]} takes {name}"


def _events(url, line):
    """Of a watch, up to its first deletion."""
    with urllib.request.urlopen(url, timeout=PATIENCE) as stream:
        for text in stream:
            name, _, value = text.decode().strip().partition(": ")
            if name == "event":
                event = value
            elif name == "data":
                yield from _fields(json.loads(value), f"{line} {event} ")
                if event == "delete":
                    return


def metrics(url):
    """Their kinds and labels."""
    text = ask("GET", url + "/metrics").body.decode()
    yield from (f"metric {one}" for one in re.findall(r"(?m)^# TYPE (.*)", text))
    for name, labels in re.findall(r"(?m)^(kvdb\w+)\{(.*)\}", text):
        yield from (f"metric {name}{{{one}}}" for one in re.findall(r'(\w+)="', labels))


def results(url, directory):
    """What kvdbctl gives to scripts."""
    for line in COMMANDS:
        words = line.replace("FILE", f"{directory}/backup").split()
        common = ["--json", f"--endpoints={url}", f"--timeout={PATIENCE}"]
        command = [sys.executable, "-m", "kvdb.tools.cli", *common, *words]
        done = subprocess.run(command, capture_output=True, check=False)
        yield f"kvdbctl {line}: exits {done.returncode}"
        for text in (done.stdout or done.stderr).splitlines():
            if text.startswith(b"{"):
                yield from _fields(json.loads(text), f"kvdbctl {line}: ")


def call_grpc(port):
    """For the labels of its metrics."""
    import grpc

    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", PATIENCE)


def surface(directory):
    """All lines."""
    found = {*options(directory), *access_file(), *command_line()}
    found |= {*library(), *log_events(), *etcd_api()}
    found |= {*etcd_flags(), *formats(), *defined_metrics(), *names()}
    with local_cluster(directory, 1, "--request-timeout", "60") as cluster:
        node = cluster.nodes[1]
        found |= {*routes(node.url), *results(node.url, directory)}
        call_grpc(node.port)
        ask("POST", f"{node.url}/9", b"http://127.0.0.1:1")  # for the labels of peers
        return found | set(metrics(node.url))


if __name__ == "__main__":
    with TemporaryDirectory() as name:
        lines = surface(Path(name)) | set(FILE.read_text().splitlines())
    FILE.write_text("".join(f"{line}\n" for line in sorted(lines)))
