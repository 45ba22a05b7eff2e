"""`export`, and `import` of files, on a cluster in memory."""

import json
import os
import random

import pytest

from kvdb.client.testing import FakeCluster
from kvdb.core.backup.storage.directory import DirectoryStorage
from kvdb.tools.transfer.formats.json_document import read_json_object
from kvdb.tools.transfer.writer import AtomicWrite
from tests.core.backup.shipped import Shipped
from tests.support.marks import mostly_slow
from tests.support.shell import Shell


def new_shell():
    return Shell(FakeCluster(1))


@pytest.fixture
def shell(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return new_shell()


def put(shell, pairs, **options):
    client = shell.cluster.client()
    for key, value in pairs.items():
        shell.cluster.run(client.put(key, value, **options))


def keys_of(shell):
    async def read():
        return {one.key: one.value async for one in shell.cluster.client().list()}

    return shell.cluster.run(read())


def run_import(shell, name, content, *options):
    """Import `content` from a file of this name, or from standard input."""
    data = content.encode() if isinstance(content, str) else content
    if name != "-":
        with open(name, "wb") as file:
            file.write(data)
    return shell.run("import", name, *options, input=data)


AWKWARD = [
    *(one.encode() for one in '/"\\ \t\n\r\0\x1b\x7f\x85\u2028\ufeffé𝄞%#'),
    *(b"\xff", b"\xc3", b"\xed\xa0\x80", b"\r\n", b"..", b"a", b'{"end": true}'),
]


def arbitrary(chance, least):
    if chance.random() < 0.3:
        return chance.randbytes(chance.randint(least, 40))
    return b"".join(chance.choices(AWKWARD, k=chance.randint(least, 5)))


@pytest.mark.parametrize("seed", mostly_slow(range(12), quick=1))
def test_export_followed_by_import_reproduces_any_keys(shell, seed, monkeypatch):
    """
    An export and an import reproduce any keys and values, and a truncated export
    imports nothing.  An import is atomic only if it takes one transaction.
    """
    chance = random.Random(seed)
    monkeypatch.setattr(
        "kvdb.tools.transfer.exporter.MAX_PAGE_KEYS", chance.randint(1, 20)
    )
    monkeypatch.setattr(
        "kvdb.tools.transfer.key_source.FILE_PAGE_KEYS", chance.randint(1, 20)
    )
    pairs = {arbitrary(chance, 1): arbitrary(chance, 0) for _ in range(40)}
    pairs[b"\xff" * 4096] = chance.randbytes(70_000)
    put(shell, pairs)
    other = new_shell()
    put(other, dict.fromkeys([b"surplus", *chance.sample(sorted(pairs), 5)], b"old"))
    shell.on_terminal = seed % 3 == 0
    status, export = shell.run("export")
    assert status == 0
    saved = export.decode().replace("\n", chance.choice(["\n", "\r\n"]))
    data = saved.encode(chance.choice(["utf-8", "utf-8-sig", "utf-16"]))
    name = chance.choice(["-", "keys.jsonl", "keys.json", "keys"])
    assert run_import(other, name, data, "--delete", "--all")[0] == 0, other.error
    assert keys_of(other) == pairs
    other.on_terminal = shell.on_terminal
    assert other.run("export") == (0, export)


def test_the_lines_of_an_export(shell):
    put(shell, {"/app/a": "é\n", b"/app/\xff": b"\xfe", "/other": "x"})
    put(shell, {"/app/lock": "me"}, ttl=3600)
    status, export = shell.run("export", "/app/")
    assert (status, shell.error) == (0, "kvdbctl: 3 keys at revision 5\n")
    assert export.decode().splitlines() == [
        '{"kvdb_export": 1, "prefix": "/app/"}',
        '{"key": "/app/a", "value": "é\\n"}',
        '{"key": "/app/lock", "value": "me", "leased": true}',
        '{"key_base64": "L2FwcC//", "value_base64": "/g=="}',
        '{"end": true}',
    ]
    other = new_shell()
    run_import(other, "-", export)
    assert b"/app/lock" not in keys_of(other)
    run_import(other, "-", export, "--leased")
    assert keys_of(other)[b"/app/lock"] == b"me"


def after_the_first_page(shell, monkeypatch, action):
    """
    Make `export` read a key at a time, and await `action` after it has written the
    first one.  It has asked for the second by then.
    """
    actions = [action]

    async def sleep(session, seconds):
        if actions:
            await actions.pop()(session.client)

    monkeypatch.setattr("kvdb.tools.transfer.exporter.MAX_PAGE_KEYS", 1)
    monkeypatch.setattr("kvdb.tools.cli.runtime.session.Session.sleep", sleep)


def test_an_export_shows_one_revision(shell, monkeypatch):
    put(shell, {"/0": "0", "/a": "1", "/b": "2"})
    before = shell.run("export")
    after_the_first_page(shell, monkeypatch, lambda client: client.put("/b", "new"))
    assert shell.run("export") == before
    assert shell.run("export") != before
    assert shell.run("export", "--revision", "4") == before


def test_a_compaction_during_the_export_keeps_the_old_file(
    shell, monkeypatch, tmp_path
):
    async def compact(client):
        await client.compact(await client.put("/c", "3"))

    put(shell, {"/0": "0", "/a": "1", "/b": "2"})
    assert shell.run("export", "-o", "out") == (0, b"out: 3 keys at revision 4\n")
    before = (tmp_path / "out").read_bytes()
    after_the_first_page(shell, monkeypatch, compact)
    assert shell.run("export", "-o", "out") == (4, b"")
    assert "revision 4 was compacted during the export" in shell.error
    assert (os.listdir(), (tmp_path / "out").read_bytes()) == (["out"], before)
    assert shell.run("export", "--revision", "2") == (4, b"")


def replace_app(shell, settings, status=0):
    """Make /app/ match `settings`, and return the number of revisions that it takes."""
    client = shell.cluster.client()
    before = shell.cluster.run(client.put("/mark", ""))
    options = "--dest-prefix=/app/", "--delete"
    assert run_import(shell, "app.json", json.dumps(settings), *options)[0] == status
    return shell.cluster.run(client.put("/mark", "")) - before - 1


@pytest.mark.parametrize(
    ("writes", "size", "deletions", "revisions"),
    [(1, 1, 1, 1), (98, 1, 1, 1), (99, 1, 1, 2), (2, 1, 49, 1), (2, 40_000, 1, 3)],
)
def test_an_import_that_fits_takes_one_revision(
    shell, writes, size, deletions, revisions
):
    put(shell, {f"/app/old{number}": "" for number in range(deletions)})
    put(shell, {"/app/lock": "me"}, ttl=3600)
    settings = {f"new{number}": "x" * size for number in range(writes)}
    assert replace_app(shell, settings) == revisions
    expected = {f"/app/{name}".encode() for name in [*settings, "lock"]}
    assert set(keys_of(shell)) == expected | {b"/mark"}
    assert "in parts" not in shell.error


@pytest.mark.parametrize(("key", "ttl"), [(b"/app/old", None), (b"/app/new", 3600)])
def test_a_failed_condition_splits_the_import(shell, monkeypatch, key, ttl):
    apply = AtomicWrite.apply

    async def after_another_write(atomic, client):
        await client.put(key, "theirs", ttl=ttl)
        return await apply(atomic, client)

    monkeypatch.setattr(AtomicWrite, "apply", after_another_write)
    put(shell, {"/app/old": "1", "/app/older": "1"})
    replace_app(shell, {"new": "1", "newer": "1"}, status=3 if ttl else 0)
    imported = {b"/app/new": b"1", b"/app/newer": b"1", b"/mark": b""}
    assert keys_of(shell) == imported | {key: b"theirs"}
    assert "importing in parts instead of one revision" in shell.error


def test_an_export_that_is_cut_anywhere_changes_nothing(shell):
    put(shell, {"/a": "1", "/b": "2"})
    export = shell.run("export")[1].rstrip()
    put(shell, {"/a": "new"})
    for length in range(len(export)):
        status, _ = run_import(shell, "-", export[:length], "--delete", "--all")
        assert status == 4, export[:length]
    assert keys_of(shell) == {b"/a": b"new", b"/b": b"2"}


def test_a_backup_is_exported_and_imported(shell, tmp_path):
    put(shell, {"/app/a": b"\xff", "/b": "2"})
    put(shell, {"/app/lock": "me"}, ttl=3600)
    shell.run("snapshot", "save", "backup")
    export = shell.run("export", "/app/")
    shell.run("delete", "/", "--prefix")
    assert shell.run("export", "/app/", "--from", "backup") == export
    assert shell.run("export", "--from", "backup", "-o", "backup")[0] == 2
    assert shell.run("export", "--from", "missing") == (4, b"")
    data = (tmp_path / "backup").read_bytes()
    assert run_import(shell, "-", data[:-9]) == (4, b"")
    assert "standard input" in shell.error
    assert run_import(shell, "-", data, "--prefix=/app/")[0] == 0
    assert keys_of(shell) == {b"/app/a": b"\xff"}
    assert shell.run("import", "backup")[0] == 0
    assert keys_of(shell) == {b"/app/a": b"\xff", b"/b": b"2"}
    assert shell.run("get", "/b", "--revision", "3")[0] == 0  # the history is kept


def test_a_continuous_backup_is_exported_and_imported(shell, tmp_path):
    shipped = Shipped(DirectoryStorage(str(tmp_path / "backup")))
    shipped.full()
    shipped.puts(3)
    _, export = shell.run("export", f"--from=file://{tmp_path}/backup", "--revision=2")
    assert run_import(shell, "-", export)[0] == 0
    assert list(keys_of(shell)) == [b"/1"]
    assert shell.run("export", "--from=backup", "--revision=9") == (4, b"")
    assert shell.run("import", "backup")[0] == 0
    assert list(keys_of(shell)) == [b"/1", b"/2", b"/3"]


DOCUMENTS = {
    "a.json": (
        '{"db": {"host": "é", "v": 1.10, "on": true, "no": null, "none": {}},\n'
        ' "/list": [1, "a b", {"c": null}]}',
        {
            "/db/host": "é",
            "/db/v": "1.10",
            "/db/on": "true",
            "/list": '[1,"a b",{"c":null}]',
        },
    ),
    "a.toml": (
        '# c\nv = 1.10\n[db]\nday = 2026-01-02\ntext = """\na\né"""\n'
        "[[db.pool]]\nn = 0x10\n",
        {
            "/v": "1.10",
            "/db/day": "2026-01-02",
            "/db/text": "a\né",
            "/db/pool": '[{"n":16}]',
        },
    ),
    "a.yml": (
        "# c\nbase: &b\n  on: no\n  at: 12:30\ndb:\n  at: 010\n  <<: *b\n  none: ~\n"
        "text: |\n  é\nlist: [1.10, no, '1', null, {a: true}]\nword: 'null'\n",
        {
            "/base/on": "no",
            "/base/at": "12:30",
            "/db/on": "no",
            "/db/at": "010",
            "/text": "é\n",
            "/list": '[1.10,"no","1",null,{"a":true}]',
            "/word": "null",
        },
    ),
    "dump.json": (
        '{"header":{"cluster_id":1,"revision":3},"kvs":[{"key":"YQ==","value":"w6k="},'
        '{"key":"L2I=","version":1}],"count":2}',
        {"a": "é", "/b": ""},
    ),
    "quotes.env": (
        'A=\'\\\\host\\dir\\\'\nB= # c\nC=#fff\nD="\\\\\\"\\n" # c\nE = a b \n',
        {"/A": "\\\\host\\dir\\", "/B": "", "/C": "#fff", "/D": '\\"\n', "/E": "a b"},
    ),
    "dotenv.env": (
        "A='it\\'s'\nB='\\'a\\'\nb=\\\\\\''\nC='\\'c\\'' # c\nD='d:\\'\nE='#e'\nF=''",
        {"/A": "it's", "/B": "'a'\nb=\\'", "/C": "'c'", "/D": "d:\\"}
        | {"/E": "#e", "/F": ""},
    ),
    "shell.env": ("A='a:\\'\nB='\nb=1'\nC=", {"/A": "a:\\", "/B": "\nb=1", "/C": ""}),
    ".env.local": (
        '# c\nexport A=${HOME} # c\n\nB="x\né"\nC=\n',
        {"/A": "${HOME}", "/B": "x\né", "/C": ""},
    ),
    "consul.json": (
        '[\n\t{\n\t\t"key": "app/",\n\t\t"flags": 0,\n\t\t"value": ""\n\t},\n'
        '\t{"key": "app/a", "flags": 7, "value": "w6k="}\n]\n',
        {"/app/": "", "/app/a": "é"},
    ),
    "by-hand.jsonl": (
        '{"key": "b", "value": "é"}\n\n{"value": "", "key": "/a"}',
        {"b": "é", "/a": ""},
    ),
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("name", DOCUMENTS)
def test_each_format_by_name_and_by_content(shell, name, encoding):
    text, keys = DOCUMENTS[name]
    data = (text if encoding == "utf-8" else text.replace("\n", "\r\n")).encode(
        encoding
    )
    assert run_import(shell, name, data)[0] == 0, shell.error
    assert keys_of(shell) == {k.encode(): v.encode() for k, v in keys.items()}
    assert shell.cluster.store.revision == 2
    again = f"{len(keys)} read, 0 written, {len(keys)} unchanged\n".encode()
    assert run_import(shell, "-", data) == (0, again)


def aliases(levels, width):
    """A YAML document in which each list repeats the one before it `width` times."""
    lists = (f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * width}]\n" for n in range(levels))
    return "a0: &a0 x\n" + "".join(lists)


UNKNOWN = "its format is not recognized"
GOOD = '{"key": "/a", "value": "1"}\n'
TOO_LONG = "x" * (3 << 19)
INVALID = [
    ("a.jsonl", GOOD + "\n" + GOOD, "line 3: the key /a is also in line 1"),
    ("a.jsonl", GOOD + '{"key": "/b"}', 'line 2: requires either "value"'),
    ("a.jsonl", GOOD + '{"key": "/b", "value": 1}', 'line 2: "value" must be a'),
    ("a.jsonl", GOOD + '{"key": "", "value": ""}', "line 2: the key is empty"),
    ("a.jsonl", GOOD + '{"key": "b", "valu": ""}', 'line 2: unknown field "valu"'),
    ("a.jsonl", GOOD + '{"key": "b", "value_base64": "!"}', 'line 2: "value_base64"'),
    ("a.jsonl", GOOD + '{"key": "\\ud800", "value": ""}', "line 2: has half of"),
    ("a.jsonl", GOOD.encode() + b'{"key": "\xe9", "value": ""}', "line 2: has half"),
    ("a.jsonl", GOOD + '{"end": true}', "line 2: ends an export whose start"),
    ("a.jsonl", GOOD + "[" * 100_000, "line 2: "),
    ("a.jsonl", f"[\n{GOOD}]", "line 1: begins an array"),
    ("a.jsonl", '{"kvdb_export": 2}', "line 1: has the format of a later"),
    ("a.json", '{"a": 1,\n"a": 2}', 'line 2: the name "a" is also in line 1'),
    (
        "a.json",
        '{"a/b": 1,\n"a": {\n"b": 2}}',
        "line 3: the key /a/b is also in line 1",
    ),
    ("a.json", '{"a": 1,\n}', "line 2, column 1: "),
    ("a.json", '{"a": 1}\nx', "line 2, column 1: "),
    ("a.json", '{"a":' * 200, "line 1: more than 100 objects"),
    (
        "a.json",
        '[{"key": "a", "flags": 0, "value": ""},\n3]',
        "line 2: an array must have",
    ),
    ("a.json", '{"a": 1,\n"%s": 2}' % ("k" * 4096), "line 2: the key has 4097 bytes"),
    ("a.toml", "a = 1\na = 2\n", "line 2, column "),
    ("a.toml", 'x = [\n"]#", # [\n]\n"a/b" = 1\n[a]\nb = 2', '"a"."b": the key /a/b'),
    ("a.env", "A=1\n\nsecret", "line 3: write NAME=VALUE"),
    ("a.env", 'A=1\nB="secret', "line 2: write NAME=VALUE"),
    ("a.env", b"A=1\nB=\xe9", "line 2: is not UTF-8"),
    ("a.env", f"A=1\nB={TOO_LONG}", "line 2: the value has 1572864 bytes"),
    ("a.env", f"A=1\n{'k' * 70_000}=1", "line 2: the key has 70001 bytes"),
    ("a.env", "A='secret's'", "line 1: write NAME=VALUE"),
    ("a.toml", "x = 1\n" + "a." * 50_000 + "a = 1", "line 2: more than 100 objects"),
    ("a.toml", "[" + '"a" . ' * 50_000 + "a]", "line 1: more than 100 objects"),
    ("a.yaml", "a: 1\na: 2", 'line 2: the name "a" is also in line 1'),
    ("a.yaml", "a: 1\n---\nb: 2", "line 3: begins a second document"),
    ("a.yaml", "a: 1\nb: !secret x", "line 2: tags are not supported"),
    ("a.yaml", "a: 1\nb: secret: x", "line 2, column "),
    ("a.yaml", "a: 1\nbbbbbbbbbbbbbbbb: \x01", "line 2: has a control character"),
    ("a.yaml", "a: &a [*a]", "line 1: the alias has no anchor"),
    ("a.yaml", "a:\n\tb: 1", "line 2, column 1: "),
    ("a.yaml", "- a", "line 1: write NAME: VALUE"),
    ("a.yaml", "a: " + "[" * 500, "line 1: more than 100 objects"),
    ("a.yaml", aliases(200, 1), "line 101: more than 100 objects"),
    ("a.yaml", aliases(30, 10), "line 7: with its aliases expanded"),
    ("a.json", '{"kvs": [{"key": "YQ==", "value": "YQ=="}], "more": true}', "has only"),
    ("a.json", '{"header": {"raft_term": 2}, "count": 2}', "has only a part"),
    ("a.json", '{"kvs": [{"key": "YQ=="}]}', "has no values"),
    ("a.json", '[{"key": "a", "value": "test"}]', UNKNOWN),
    ("a.json", '{"revision": 2, "keys": [{"key": "a", "mod_revision": 2}]}', UNKNOWN),
    ("a.properties", "a=1", UNKNOWN),
    ("settings", "a=1\ndb.url=jdbc\\:mysql", UNKNOWN),
]


@pytest.mark.parametrize(("name", "content", "why"), INVALID, ids=range(len(INVALID)))
def test_invalid_input_names_its_line_and_writes_nothing(shell, name, content, why):
    assert run_import(shell, name, content) == (4, b"")
    assert f"{name}: {why}" in shell.error
    assert "secret" not in shell.error
    assert shell.cluster.store.revision == 1


@pytest.mark.slow
def test_the_longest_value_is_validated_without_a_write(shell):
    text = f"A={TOO_LONG[2:]}"
    assert run_import(shell, "a.env", text, "--dry-run")[0] == 0, shell.error
    assert shell.cluster.store.revision == 1
    assert run_import(shell, "a.env", text + "x") == (4, b"")
    assert run_import(shell, "a.env", text)[0] == 0


@pytest.mark.slow
def test_without_a_prefix_only_the_keys_of_the_file_are_compared(shell):
    put(shell, {f"/{name}": bytes(1 << 20) for name in "abcdefg"})
    text = json.dumps(dict.fromkeys("abcdef", ""))
    _, output = run_import(shell, "-", text, "--dry-run")
    assert [line[:1] for line in output.splitlines()[:-1]] == [b"~"] * 6
    assert shell.error == "kvdbctl: reading standard input with --format json\n"


def test_the_format_can_be_insisted_on(shell):
    assert run_import(shell, "-", GOOD, "--format=json")[0] == 0
    assert keys_of(shell) == {b"/key": b"/a", b"/value": b"1"}


@pytest.mark.parametrize(
    ("options", "key"),
    [
        (["--dest-prefix=/app"], b"/app/db/host"),
        (["--dest-prefix=app/"], b"app/db/host"),
        (["--dest-prefix="], b"db/host"),
        (["--prefix=db/"], b"/db/host"),
        (["--prefix=/db/", "--dest-prefix=/sql/"], b"/sql/host"),
    ],
)
def test_where_the_names_of_a_document_go(shell, options, key):
    run_import(shell, "-", '{"db": {"host": "h"}}', *options)
    assert keys_of(shell) == {key: b"h"}


def test_delete_needs_a_prefix_that_the_file_covers(shell):
    before = {b"/app/a": b"1", b"/apple": b"2"}
    put(shell, before)
    export = shell.run("export", "/app/")[1]
    assert run_import(shell, "-", export, "--delete")[0] == 2
    assert run_import(shell, "-", export, "--delete", "--prefix=/app")[0] == 4
    assert "only /app/ was exported" in shell.error
    assert run_import(shell, "-", "B=1", "--delete", "--prefix=/app/")[0] == 4
    assert "use --dest-prefix /app/" in shell.error
    assert run_import(shell, "-", "{}", "--delete", "--dest-prefix=/app")[0] == 4
    assert keys_of(shell) == before
    assert run_import(shell, "-", "B=1", "--delete", "--dest-prefix=/app")[0] == 0
    assert keys_of(shell) == {b"/app/B": b"1", b"/apple": b"2"}


@pytest.mark.parametrize("neighbour", ["/app-2/x", "/app0", "/apple"])
@pytest.mark.parametrize(
    ("content", "option"),
    [
        ('{"app": {"a": 1}}', "--prefix=/app"),
        ('{"key": "/app/a", "value": "1"}', "--prefix=/app"),
        ('{"key": "/a", "value": "1"}', "--dest-prefix=/app"),
    ],
)
def test_delete_spares_the_neighbours_of_a_directory(shell, content, option, neighbour):
    put(shell, {"/app": "", "/app/old": ""})
    assert run_import(shell, "-", content, option, "--delete")[0] == 0
    put(shell, {"/app/a": "2", neighbour: ""})
    assert run_import(shell, "-", content, option, "--delete")[0] == 4
    assert f"would also delete {neighbour}" in shell.error
    assert keys_of(shell) == {b"/app/a": b"2", neighbour.encode(): b""}


def test_delete_with_a_prefix_that_is_not_a_directory(shell):
    put(shell, {"/DB_OLD": ""})
    assert run_import(shell, "-", "DB_A=1", "--prefix=DB_", "--delete")[0] == 0
    assert keys_of(shell) == {b"/DB_A": b"1"}


@pytest.mark.parametrize(
    ("options", "key"),
    [
        ([], b"/A"),
        (["--prefix="], b"/A"),
        (["--dest-prefix="], b"A"),
        (["--prefix=", "--dest-prefix="], b"A"),
        (["--prefix=/", "--dest-prefix="], b"A"),
    ],
)
def test_only_all_lets_delete_cover_all_keys(shell, options, key):
    put(shell, {"/other": ""})
    for source in "-", "http://127.0.0.1:1":
        assert shell.run("import", source, *options, "--delete", input=b"A=1")[0] == 2
        assert "--all for all keys" in shell.error
    assert keys_of(shell) == {b"/other": b""}
    assert run_import(shell, "-", "A=1", *options, "--delete", "--all")[0] == 0
    assert keys_of(shell) == {key: b"1"}


@pytest.mark.parametrize("option", ["--prefix=/a/", "--dest-prefix=/a/"])
def test_all_excludes_a_prefix(shell, option):
    assert run_import(shell, "-", "A=1", option, "--delete", "--all")[0] == 2


@pytest.mark.parametrize("options", [[], ["--prefix=/", "--delete"]])
def test_an_import_can_be_rolled_back_to_the_revision_that_it_prints(shell, options):
    before = {b"/A": b"0", b"/old": b""}
    put(shell, before)
    assert run_import(shell, "-", "A=1", *options)[0] == 0
    assert "roll back to --revision 3\n" in shell.error
    assert shell.run("rollback", "/", "--revision=3", "--yes")[0] == 0
    assert keys_of(shell) == before
    for undo in shell.cluster.store.revision, None:
        _, output = run_import(shell, "-", "A=2", *options, "--json")
        assert json.loads(output)["undo_revision"] == undo


def test_the_booleans_of_a_yaml_list(shell):
    text = (
        "a: [true, True, TRUE, false, {b: False}, FALSE, 'False', fALSE, no]\nc: True"
    )
    assert run_import(shell, "a.yaml", text)[0] == 0
    assert keys_of(shell) == {
        b"/a": b'[true,true,true,false,{"b":false},false,"False","fALSE","no"]',
        b"/c": b"True",
    }


def test_the_last_value_of_a_name_in_an_env_file_counts(shell):
    assert run_import(shell, "a.env", "A=$HOME\nB=1\nexport A=2\n")[0] == 0
    assert keys_of(shell) == {b"/A": b"2", b"/B": b"1"}
    assert "is kept" not in shell.error


def test_a_dry_run_shows_what_the_import_does(shell):
    put(shell, {"/a": "same", "/b": "x" * 99 + "1", "/d\x1b": b"\xff"})
    put(shell, {"/lock": ""}, ttl=3600)
    text = json.dumps({"a": "same", "b": "x" * 99 + "2", "c": "\x1b[2J"})
    options = "--delete", "--prefix=/"
    _, output = run_import(shell, "-", text, *options, "--dry-run")
    assert output.decode().splitlines() == [
        f'~ /b: ..."{"x" * 20}1" (100 bytes) -> ..."{"x" * 20}2" (100 bytes)',
        '+ /c: "\\x1b[2J"',
        "- /d\\x1b",
        "dry run: 3 read, 2 to write, 1 unchanged, 1 to delete",
    ]
    _, output = run_import(shell, "-", text, *options, "--dry-run", "--json")
    *changes, summary = map(json.loads, output.splitlines())
    assert changes[1:] == [
        {"change": "added", "key": "/c", "value": "\x1b[2J"},
        {"change": "deleted", "key": "/d\x1b", "old_value_base64": "/w=="},
    ]
    assert shell.cluster.store.revision == 5
    done = json.loads(run_import(shell, "-", text, *options, "--json")[1])
    assert summary == done | {"dry_run": True, "undo_revision": None}


@pytest.fixture
def tree(tmp_path):
    root = tmp_path / "tree"
    for name in ("db/host", ".git/config", "..data/mounted", "db/.swap"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(b"\xff\r\n")
    (tmp_path / "outside").write_text("")
    return root


def test_a_directory_tree(shell, tree):
    (tree / "mounted").symlink_to("..data/mounted")
    (tree / "sql").symlink_to("db")
    (tree / os.fsdecode(b"\xe9")).write_bytes(b"\xff\r\n")
    assert shell.run("import", "tree")[0] == 0
    names = [b"/db/host", b"/mounted", b"/sql/host", b"/\xe9"]
    assert keys_of(shell) == dict.fromkeys(names, b"\xff\r\n")


@pytest.mark.parametrize(
    ("target", "why"),
    [
        ("../../outside", "leads out of the directory"),
        ("../.git/config", "leads to a hidden file"),
        ("..", "forms a loop"),
        ("missing", "is not a regular file"),
        ("link", "is not a regular file"),
    ],
)
def test_links_that_are_refused(shell, tree, target, why):
    (tree / "db/link").symlink_to(target)
    assert shell.run("import", "tree") == (4, b"")
    assert "tree: db/link: " in shell.error
    assert why in shell.error
    assert keys_of(shell) == {}


def test_the_keys_of_skipped_files_are_kept_and_named(shell, tree):
    put(shell, dict.fromkeys(["/app/db/.swap", "/app/.git/config", "/app/.gone"], "1"))
    command = "import", "tree", "--dest-prefix=/app", "--delete"
    for more in (["--dry-run"], []):
        assert b"0 unchanged, 1 " in shell.run(*command, *more)[1]
        assert "begin with a dot: ..data, .git, db/.swap" in shell.error
        assert "were skipped: /app/.git/config, /app/db/.swap" in shell.error
    assert list(keys_of(shell)) == [
        b"/app/.git/config",
        b"/app/db/.swap",
        b"/app/db/host",
    ]


def test_a_tree_with_a_backup_needs_its_format_named(shell, tree):
    shell.run("snapshot", "save", "tree/db/monday")
    assert shell.run("import", "tree") == (4, b"")
    assert "db/monday: is a backup" in shell.error
    assert shell.run("import", "tree", "--format=directory")[0] == 0
    (tree / "db/monday").write_text("age-encryption.org/v1\n")
    assert shell.run("import", "tree")[0] == 0
    file = tree / "db/monday"
    (tree / "full").mkdir()
    for name in "db/monday.backup", "db/monday.backup.age", f"full/{1:020}-r1-t1.kvdb":
        file = file.rename(tree / name)
        assert shell.run("import", ".")[0] == 4
        assert f"{name}: is a backup" in shell.error


def test_lines_of_an_env_file_that_others_read_differently_are_named(shell):
    text = "A='a\\\\b'\nB=\"a\\\\b\"\nC=${A}\nD='\\\\ ${A:-x}'\nE=$5\n"
    assert run_import(shell, "a.env", text)[0] == 0
    assert "a backslash is kept as it is written in lines 1, 4\n" in shell.error
    assert "${NAME} is kept as it is written in lines 3, 4\n" in shell.error


@pytest.mark.parametrize(
    ("value", "notation"),
    [
        (r'"pa\$s"', "a backslash"),
        (r"pa\$s", "a backslash"),
        (r"a\ ", "a backslash"),
        (r"a\nb", "a backslash"),
        (r'"open\!sesame"', "a backslash"),
        ('"a \\\nb"', "a backslash"),
        (r"'C:\new'", "a backslash"),
        (r"'it\'s \n'", "a backslash"),
        (r"'it\'s \\'", None),
        (r'"a\n\\b"', None),
        (r"a # \b", None),
        ('"x $HOME"', "$NAME"),
        (r'"\\$HOME"', "$NAME"),
        ("$(id)", "$(COMMAND)"),
        ('"`id`"', "a backtick"),
        ("'$HOME `id`'", None),
        ("5$ # in $UNIT", None),
    ],
)
def test_what_a_shell_would_replace_in_an_env_file_is_named(shell, value, notation):
    assert run_import(shell, "a.env", f"A=1\nB={value}\n")[0] == 0
    notes = [line for line in shell.error.splitlines() if "is kept" in line]
    expected = f"kvdbctl: {notation} is kept as it is written in line 2"
    assert notes == ([expected] if notation else [])


def test_a_syntax_error_in_yaml_names_its_likely_cause(shell):
    run_import(shell, "a.yaml", "a:\n\tb: 1")
    assert "indent with spaces" in shell.error


@pytest.mark.parametrize("options", [[], ["--prefix=/"], ["--dry-run"]])
def test_a_key_with_a_live_lease_is_kept_and_named(shell, options):
    put(shell, {"/leader": "web2"}, ttl=3600)
    status, output = run_import(shell, "-", "leader=web1\na=1", *options)
    assert status == (0 if "--dry-run" in options else 3)
    assert b"2 read, 1 " in output
    assert "perhaps of a lock: /leader" in shell.error
    assert keys_of(shell)[b"/leader"] == b"web2"


def test_the_tables_of_toml_are_counted_before_it_is_parsed(shell, monkeypatch):
    monkeypatch.setattr("kvdb.tools.transfer.formats.toml_document.MAX_TOML_TABLES", 2)
    text = f"[a]\nb.c = 1.5\nb.d = '{'x.' * 200}' # {'x.' * 200}\n"
    assert run_import(shell, "a.toml", text)[0] == 0
    assert run_import(shell, "a.toml", text + "e.f = 1")[0] == 4
    assert "line 4: has more than 2 tables" in shell.error


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("app.toml", 'name = "shop"\n'),
        ("app.YML", "\ufeff# settings\r\nname: shop\r\n"),
        (".env.local", "name=shop\n"),
        ("env.prod", "A=c:\\users\\\n"),
        ("settings", 'name = "shop"\n'),
        ("app.json", '{"name": "shop"}'),
        (".apprc", '{\n  "db": {"port": 5432}\n}\n'),
    ],
)
def test_an_export_replaces_no_configuration(shell, tmp_path, name, text):
    put(shell, {"/a": "1"})
    (tmp_path / name).write_bytes(text.encode())
    assert shell.run("export", "--output", name)[0] == 2
    assert "in git" in shell.error
    assert (tmp_path / name).read_bytes() == text.encode()
    (tmp_path / name).write_bytes(b"")
    for _ in range(2):  # an empty file, and then an export
        assert shell.run("export", "--output", name)[0] == 0
    other = new_shell()
    assert other.run("import", name)[0] == 0
    assert keys_of(other) == {b"/a": b"1"}


@pytest.mark.parametrize("text", ["{}\n", '{\n  "kvdb_export": 1\n}\n'])
def test_an_export_replaces_json_without_settings(shell, tmp_path, text):
    (tmp_path / "keys.json").write_text(text)
    assert shell.run("export", "--output", "keys.json")[0] == 0


def test_an_export_spares_configuration_that_is_written_meanwhile(shell, tmp_path):
    file = tmp_path / "app.toml"
    shell.cluster.members[1].latency = 1
    shell.cluster.reactor.callLater(0.5, file.write_text, "a = 1")
    assert shell.run("export", "--output", file.name)[0] == 2
    assert (os.listdir(tmp_path), file.read_text()) == (["app.toml"], "a = 1")


def test_a_list_in_json_is_stored_as_it_is_written():
    [found] = read_json_object(r'{"a": ["\u00e9", "é\/", 1.10, {"b": 1E3}]}')
    assert found.entry.value.decode() == r'["\u00e9","é\/",1.10,{"b":1E3}]'
