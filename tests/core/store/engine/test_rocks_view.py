"""A view of RocksDB steps over a run of deleted keys only once."""

import sys
from random import Random

import pytest
from rocksdict import Options, Rdict

from kvdb.core.store.engine.rocks import RocksView, _bounded_iterator


class NotingIterator:
    """A RocksDB iterator that records the keys that it is asked to seek."""

    def __init__(self, iterator):
        self.iterator, self.sought = iterator, []

    def seek(self, key):
        self.sought.append(key)
        self.iterator.seek(key)

    def __getattr__(self, name):
        return getattr(self.iterator, name)


@pytest.fixture
def db(tmp_path):
    opened = Rdict(str(tmp_path), Options(raw_mode=True))
    yield opened
    opened.close()


@pytest.mark.parametrize("following", [[], [b"z"]])
def test_parts_of_a_deleted_range_do_not_each_seek_through_the_rest(db, following):
    deleted = [b"%03d" % n for n in range(100)]
    for key in deleted + following:
        db[key] = b"v"
    for key in deleted:
        del db[key]
    iterator = NotingIterator(db.iter())
    view = RocksView("path", iterator)
    for low in deleted:
        assert not list(view.scan(low, low + b"\0"))
    assert [key for key, _ in view.scan(b"050", b"zz")] == following
    assert iterator.sought == [b"000", *following]


def test_scans_in_any_order_find_their_keys(db):
    random = Random(1)
    names = [b"%02d" % n for n in range(40)]
    present = sorted(random.sample(names[:35], 8))
    for key in present:
        db[key] = b"v"
    view = RocksView("path", db.iter())
    for _ in range(1000):
        low, high = random.choices(names, k=2)
        found = [key for key, _ in view.scan(low, high)]
        assert found == [key for key in present if low <= key < high]


def test_an_iterator_keeps_its_bound_alive(db):
    db[b"a"] = db[b"z"] = b"v"
    bound = bytes(bytearray(b"middle"))  # not a constant, which would live on anyway
    before = sys.getrefcount(bound)
    iterator = _bounded_iterator(db, bound)
    assert sys.getrefcount(bound) > before
    del bound
    iterator.seek(b"a")
    assert iterator.key() == b"a"
    iterator.next()
    assert not iterator.valid()
