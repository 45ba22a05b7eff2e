"""The recorded history, and the rules for modules that apply entries."""

from __future__ import annotations

import ast
import importlib.util
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.store.membership import peer_urls
from tests.core.store import recorded
from tests.support import ROOT


def check_apply() -> Any:
    """The script that `make lint` runs."""
    path = ROOT / "scripts" / "check_apply.py"
    spec = importlib.util.spec_from_file_location("check_apply", path)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


class RecordedTests(SynchronousTestCase):
    """See tests.core.store.recorded."""

    def test_this_python_has_the_recorded_digest(self) -> None:
        found = recorded.applied(recorded.HISTORY.read_bytes())
        self.assertEqual(found, recorded.DIGEST.read_text(encoding="ascii"))

    def test_the_record_is_up_to_date(self) -> None:
        self.assertEqual(recorded.Recorder().record(), recorded.HISTORY.read_bytes())

    def test_a_change_in_url_validation_is_detected(self) -> None:
        before = recorded.DIGEST.read_text(encoding="ascii")
        self.patch(peer_urls, "_IN_LABELS", peer_urls._IN_LABELS - {"_"})
        found = recorded.applied(recorded.HISTORY.read_bytes())
        self.assertNotEqual(found, before)


class CheckApplyTests(SynchronousTestCase):
    """See scripts/check_apply.py."""

    def test_forbidden_constructs_are_found(self) -> None:
        faults = check_apply().faults
        for text in (
            "from urllib.parse import urlsplit",
            "import ipaddress",
            "def f():\n    import json",
            "import unicodedata as u",
            "repr(x)",
            "f'{x!r}'",
            "f'{x!a}'",
            "'%r' % x",
            "hash(x)",
            "sorted(x, key=id)",
            "x.isprintable()",
            "x.isdigit()",
            "list(map(str.isalnum, x))",
            "x.lower()",
            "x.split()",
            "x.strip()",
            "x * 0.5",
            "float(x)",
            "try:\n    f()\nexcept ValueError as e:\n    x = str(e)",
            "try:\n    f()\nexcept ValueError as e:\n    raise V(f'{e}') from e",
            "x = e.args",
        ):
            self.assertNotEqual(faults(ast.parse(text)), [], text)

    def test_allowed_constructs(self) -> None:
        for text in (
            "import struct\nfrom kvdb.core.raft.messages import Entry",
            "class M:\n    id: int",
            "x.split(':')",
            "x.isascii()",
            "f'{x} {y:x}'",
            "try:\n    f()\nexcept ValueError as e:\n    raise V('no') from e",
        ):
            self.assertEqual(check_apply().faults(ast.parse(text)), [], text)

    def test_all_applying_modules_are_checked(self) -> None:
        files = check_apply().files()
        for name in (
            "core/store/store",
            "core/store/membership/peer_urls",
            "core/store/ranges/past_blocks",
            "core/raft/confchange",
        ):
            self.assertIn(f"kvdb/{name}.py", files)

    def test_the_code_base_passes(self) -> None:
        self.assertEqual(check_apply().main(), 0)
