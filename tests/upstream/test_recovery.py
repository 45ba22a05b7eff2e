"""`kvdbctl recover`, which has the job of etcd's `--force-new-cluster`."""

import shutil

import pytest

from kvdb.core.raft.messages import ConfChangeType, ConfState
from kvdb.core.store.commands import Put
from kvdb.tools.offline.directory import real_disk
from tests.support.stopped import read_directory
from tests.tools.offline.member import make_member, nothing, some_commands
from tests.tools.offline.recovering import URL, change, recover


@pytest.mark.slow
@pytest.mark.parametrize("replica", [False, True])
@pytest.mark.parametrize("commit", [2, 3])
def test_no_other_voter_or_learner_remains(tmp_path, commit, replica):
    """
    The addition of the learner is or is not known to be committed.

    Fault in etcd (#20339, #20896, #12288): `--force-new-cluster` leaves other members
    or learners.
    """
    added = change(3, ConfChangeType.ADD_LEARNER_NODE, 4, replica)
    old = make_member(
        tmp_path / "old", [Put(b"/a", b"")], applied=1, more=[added], commit=commit
    )
    recover(real_disk(), str(old), str(tmp_path / "new"), 1, URL, nothing)
    with read_directory(str(tmp_path / "new")) as (_, store):
        assert (list(store.members), store.conf_state) == ([1], ConfState((1,)))


def test_a_store_that_is_ahead_of_its_log_gives_a_member_that_can_start(tmp_path):
    """
    Fault in etcd (#22686): `--force-new-cluster` breaks a member whose store is ahead
    of its log.
    """
    old = make_member(tmp_path / "old", some_commands())
    whole = recover(real_disk(), str(old), str(tmp_path / "whole"), 1, URL, nothing)
    shorter = make_member(tmp_path / "shorter", some_commands(10))
    shutil.rmtree(old / "log")
    shutil.copytree(shorter / "log", old / "log")
    made = recover(real_disk(), str(old), str(tmp_path / "new"), 1, URL, nothing)
    assert (made.revision, made.digest) == (whole.revision, whole.digest)
    with read_directory(str(tmp_path / "new")) as (log, store):
        assert log.last_index() == log.hard_state.commit == store.applied_index
