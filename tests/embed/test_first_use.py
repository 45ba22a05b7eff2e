"""`kvdb.embed` is imported on its first use, as `import kvdb` must stay quick."""

import sys

import kvdb


def test_it_needs_no_import_of_its_own(monkeypatch):
    monkeypatch.delitem(vars(kvdb), "embed", raising=False)
    assert kvdb.embed is sys.modules["kvdb.embed"]


def test_without_the_server_the_attribute_is_missing(monkeypatch):
    monkeypatch.delitem(vars(kvdb), "embed", raising=False)
    monkeypatch.setitem(sys.modules, "kvdb.embed", None)
    assert not hasattr(kvdb, "embed")
