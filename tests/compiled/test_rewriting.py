"""
The rewrites for mypyc keep what the source does.  Nothing is compiled here: the
rewritten text runs as plain Python.
"""

import ast
import re
import subprocess
import sys
import textwrap
from types import ModuleType

import attrs
import pytest

from scripts.compiled import support
from scripts.compiled.rewriting import CannotCompile, rewrite
from scripts.compiled.syntax import SUPPORT
from tests.support import ROOT
from tests.support.processes import PATIENCE

HEAD = """
from __future__ import annotations
from functools import cached_property
from attrs import Factory, define, field, frozen
"""

CLASSES = """
@frozen
class Login:
    user: str
    secret: str = field(default="", repr=False)
    note: str = field(default="", eq=False, kw_only=True)

@define(eq=False)
class Base:
    _size: int
    items: list[int] | None = field(factory=list)
    shared: list[int] = field(default=list(), init=False)

@define(kw_only=True)
class Heir(Base):
    twice: int = Factory(lambda self: 2 * self._size, takes_self=True)
    calls: int = field(default=0, init=False)

    def __attrs_post_init__(self) -> None:
        self.calls += 1
"""


@pytest.fixture
def builds(monkeypatch):
    """Returns the plain module of a text, its rewritten module, and the new text."""
    monkeypatch.setitem(sys.modules, SUPPORT, support)

    def load(text):
        module = ModuleType("sample")
        monkeypatch.setitem(sys.modules, "sample", module)
        exec(text, vars(module))
        return module

    def build(text):
        text = HEAD + textwrap.dedent(text)
        plain = load(text)
        rewritten = rewrite({"sample": text})["sample"]
        return plain, load(rewritten), rewritten

    return build


@pytest.mark.parametrize(
    "code",
    [
        "repr(Login('ann', 'apple', note='n'))",
        "Login('ann', 'a') == Login('ann', 'b'), Login('ann') == 'ann'",
        "len({Login('ann', note='1'), Login('ann', note='2')})",
        "evolve(Login('ann', 'apple'), user='bob').secret",
        "repr(Heir(3)), repr(Heir(size=3, items=None, twice=1))",
        "Heir(1).items is Heir(1).items, Heir(1).shared is Heir(1).shared",
        "Base(1) == Base(1), Heir(1) == Heir(1), Heir.__hash__",
        "asdict(evolve(Heir(1), size=2))",
        "Login.__match_args__, Heir.__match_args__",
    ],
)
def test_a_class_that_is_written_out_behaves_as_with_attrs(builds, code):
    plain, rewritten, text = builds(CLASSES)
    tools = {"evolve": attrs.evolve, "asdict": attrs.asdict}
    assert "@define" not in text and "@frozen" not in text
    assert eval(code, vars(rewritten) | tools) == eval(code, vars(plain) | tools)


def test_the_fields_of_a_frozen_class_are_final(builds):
    assert "self.secret: _Final[str] = secret" in builds(CLASSES)[2]


@pytest.mark.parametrize(
    "text",
    [
        "@define(order=True)\nclass A:\n    x: int",
        "@define\nclass A:\n    x: int = field(converter=int)",
        "@define\nclass A:\n    x: int = field(repr=hex)",
        "@define\nclass A:\n    x: int = field()\n    @x.default\n    def f(s): ...",
        "@define\nclass A:\n    list: int\n    x: int = field(factory=list)",
        "@define\nclass A(Exception):\n    x: int",
        "@frozen\nclass A:\n    x: int\n@frozen\nclass B(A):\n    y: int",
        "@define(slots=False)\nclass A:\n    x: int",
        "@define\nclass A: ...\nB = define(type('B', (A,), {'__module__': 'other'}))",
        "def f():\n    class A: ...",
        "def f(x):\n    return (a for a, _ in x)",
        "def f(x):\n    x[f(x):] = []",
        "from weakref import ref",
        "import typing\n@typing.runtime_checkable\nclass A(typing.Protocol): ...",
    ],
)
def test_what_is_not_reproduced_is_refused(builds, text):
    with pytest.raises(CannotCompile, match=r"^sample, line \d+: "):
        builds(text)


def test_no_trap_is_left(builds):
    _, rewritten, text = builds(
        """
        def lazy(items, seen):
            return (seen.append(one) for one in items if one)

        def rest(data, count: float):
            try:
                return data[count():]
            except KeyError as error:
                return error
            except OSError as error:
                return error

        class Connection:
            a = b = 0

            @cached_property
            def name(self) -> object:
                return object()
        """
    )
    seen, connection = [], rewritten.Connection()
    next(rewritten.lazy([0, 1, 2], seen))
    assert seen == [1]
    assert rewritten.rest(b"abc", lambda: 1) == b"bc"
    assert isinstance(rewritten.rest(b"", {}.popitem), KeyError)
    assert connection.name is connection.name
    connection.name = None
    assert connection.name is None
    assert (connection.a, connection.b) == (0, 0)
    nodes = list(ast.walk(ast.parse(text)))
    assert not any(isinstance(one, ast.GeneratorExp | ast.Slice) for one in nodes)
    assert len({one.name for one in nodes if isinstance(one, ast.ExceptHandler)}) == 2
    assert "float" not in text and "@cached_property" not in text


def test_a_class_that_is_not_native_keeps_its_cached_property(builds):
    text = builds(
        """
        class Refusal(Exception):
            @cached_property
            def name(self) -> object: ...
        """
    )[2]
    assert "_cache(Refusal, 'name')" in text

    class AsCompiled:
        name = property(lambda self: object())

    support.cache(AsCompiled, "name")
    read, assigned = AsCompiled(), AsCompiled()
    assigned.name = None
    assert read.name is read.name and assigned.name is None


def test_a_generator_with_a_cleanup_gets_a_plain_one_around_it(builds):
    _, rewritten, text = builds(
        """
        def parts(seen):
            try:
                yield 1
            finally:
                seen.append("closed")

        async def guarded(lock, other):
            with lock:
                return await other

        def without_cleanup():
            yield 1
        """
    )
    seen = []
    first = next(rewritten.parts(seen))
    assert (first, seen) == (1, ["closed"])
    assert re.findall(r"@_closed_if_dropped\((\w+)", text) == ["False", "True"]


@pytest.mark.slow
def test_every_listed_module_can_be_rewritten(tmp_path):
    code = (
        "import pathlib, sys; from scripts.compiled.__main__ import prepare;"
        " prepare(pathlib.Path(sys.argv[1]))"
    )
    command = [sys.executable, "-c", code, tmp_path / "source"]
    subprocess.run(command, cwd=ROOT, timeout=PATIENCE, check=True)
    assert "@define" not in (tmp_path / "source/kvdb/core/store/store.py").read_text()
