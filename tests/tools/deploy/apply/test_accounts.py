"""Whose users and roles a restore gives the cluster."""

from types import SimpleNamespace

import pytest

from kvdb.common.key_range import with_prefix
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.access.accounts import AccountTable
from kvdb.core.store.commands import OutcomeStatus
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.engine.memory import MemoryEngine
from kvdb.tools.deploy.apply import accounts
from kvdb.tools.deploy.apply.accounts import Accounts, Choice
from kvdb.tools.deploy.errors import DeployError

GRANT = KeyGrant(with_prefix(b"/app/"), KeyRight.READ_WRITE)
MACHINE = b"kvdb-machine-0123456789abcdef"


def change(kind, *names, **more):
    return ChangeAccounts(AccountChange[kind], *names, **more)


def changed(table, *commands):
    table = AccountTable.of_records(table.records().items())
    for command in commands:
        outcome = table.change(WriteBatch(MemoryEngine()), command)
        assert outcome.status is OutcomeStatus.DONE
    return table


def first_accounts(machine=MACHINE):
    return changed(
        AccountTable(),
        change("ADD_USER", b"root", secret=b"1"),
        change("GRANT_ROLE", b"root", b"root"),
        change("ADD_USER", machine),
        change("ENABLE"),
    )


BACKUP = changed(
    first_accounts(),
    change("ADD_ROLE", b"app"),
    change("GRANT_KEYS", b"app", grant=GRANT),
    change("ADD_USER", b"ann", secret=b"2"),
    change("GRANT_ROLE", b"ann", b"app"),
)
WITHOUT_ANN = changed(BACKUP, change("DELETE_USER", b"ann"))


class Machine:
    """A target whose data directory has `table`, or cannot be read if that is None."""

    is_ours, needs_build = True, False

    def __init__(self, machine, table, build):
        self.machine, self.host, self.remote = machine, machine.host, self
        self.table, self.build = table, build
        self.survey = SimpleNamespace(has_store=True, build=build)

    def call(self, name, **arguments):
        if self.table is None:
            return {"error": "its store is damaged"}
        records = self.table.records().items()
        return {"error": "", "result": {k.hex(): v.hex() for k, v in records}}


@pytest.fixture
def restore(admin):
    def restore(*tables, choice=None, backup=BACKUP, build="0.14.0-1"):
        """Return the plan's step, and the accounts that replace the backup's."""
        pairs = zip(admin.record.machines, tables, strict=False)
        targets = [Machine(machine, table, build) for machine, table in pairs]
        run = Accounts(admin, choice, print)
        run.check_release(targets[0])
        run.read_current(targets)
        run.compare(backup)
        [step] = run.steps()
        return step, run._replacement

    return restore


@pytest.mark.parametrize(
    ("command", "named"),
    [
        (change("DELETE_USER", b"ann"), "the user ann"),
        (change("SET_SECRET", b"ann", secret=b"3"), "the user ann"),
        (change("REVOKE_ROLE", b"ann", b"app"), "the user ann"),
        (change("REVOKE_KEYS", b"app", grant=GRANT), "the role app"),
        (change("DELETE_ROLE", b"app"), "the user ann and the role app"),
    ],
)
def test_each_withdrawal_on_the_most_advanced_machine_needs_a_choice(
    restore, command, named
):
    today = changed(BACKUP, command, change("ADD_USER", b"eve\n"))
    expected = rf"since: {named}\. .*eve\\x0a.*--accounts current.*--accounts backup"
    with pytest.raises(DeployError, match=expected):
        restore(BACKUP, today, None)
    assert restore(BACKUP, today, choice=Choice.CURRENT)[1].records() == today.records()
    step, table = restore(BACKUP, today, choice=Choice.BACKUP)
    assert named in step and table.users == BACKUP.users


@pytest.mark.parametrize(
    "today",
    [
        BACKUP,
        changed(BACKUP, change("ADD_USER", b"bob")),
        changed(BACKUP, change("ADD_USER", b"bob"), change("DELETE_USER", b"bob")),
        changed(BACKUP, change("SET_SECRET", b"root", secret=b"which apply sets")),
        first_accounts(),  # as after --start-empty
        changed(  # another cluster
            first_accounts(b"kvdb-machine-fedcba9876543210"),
            *[change("ADD_ROLE", b"x"), change("DELETE_ROLE", b"x")] * 9,
        ),
    ],
)
def test_no_choice_is_needed_if_nothing_is_given_back(restore, today):
    step, table = restore(today)
    assert step == "take the users and roles of the backup"
    assert table is None or (table.users, table.roles) == (BACKUP.users, BACKUP.roles)


def test_a_lagging_machine_does_not_decide_for_one_that_cannot_be_read(restore):
    with pytest.raises(DeployError, match=r"cannot be read.*--accounts current"):
        restore(BACKUP, None)
    assert restore(BACKUP, None, choice=Choice.BACKUP)[1] is None
    step, table = restore(BACKUP, None, choice=Choice.CURRENT)
    assert "may lag" in step and table.users == BACKUP.users
    with pytest.raises(DeployError, match="cannot be read"):  # beside a new cluster
        restore(first_accounts(b"kvdb-machine-fedcba9876543210"), None)


def test_a_backup_without_authentication_needs_a_choice(restore):
    backup = changed(BACKUP, change("DISABLE"))
    with pytest.raises(DeployError, match="access without a login"):
        restore(changed(backup, change("ENABLE")), backup=backup)


def test_a_withdrawal_after_a_restore_counts_for_later_backups_too(restore):
    later = changed(BACKUP, *(change("ADD_USER", b"%d" % n) for n in range(5)))
    _, restored = restore(later)
    with pytest.raises(DeployError, match="ann"):
        restore(changed(restored, change("DELETE_USER", b"ann")), backup=later)


def test_a_restore_of_an_earlier_backup_does_not_forget_a_withdrawal(restore):
    later = changed(BACKUP, change("ADD_USER", b"eve"))
    _, restored = restore(changed(later, change("DELETE_USER", b"eve")))
    with pytest.raises(DeployError, match="eve"):
        restore(restored, backup=later)


def test_an_interrupted_restore_does_not_pass_for_todays_accounts(restore):
    _, switched = restore(WITHOUT_ANN, choice=Choice.BACKUP)
    _, kept = restore(switched, WITHOUT_ANN, choice=Choice.CURRENT)
    assert kept.users == WITHOUT_ANN.users


@pytest.mark.parametrize(("table", "build"), [(None, "0.14.0-1"), (BACKUP, "0.13.0-1")])
def test_the_plan_says_if_no_machine_can_show_its_accounts(restore, table, build):
    assert "no machine can show" in restore(table, build=build)[0]
    with pytest.raises(DeployError, match="--accounts backup"):
        restore(table, build=build, choice=Choice.CURRENT)


def test_a_backup_that_an_earlier_release_has_read_is_not_assumed_to_be_safe(restore):
    with pytest.raises(DeployError, match=r"cannot\s+tell.*--accounts backup"):
        restore(WITHOUT_ANN, backup=None)
    assert restore(WITHOUT_ANN, backup=None, choice=Choice.BACKUP)[1] is None


def test_a_message_names_a_bounded_number_of_users(restore):
    names = [b"user%03d" % n for n in range(accounts.MAX_NAMED_ACCOUNTS + 3)]
    backup = changed(BACKUP, *(change("ADD_USER", name) for name in names))
    today = changed(backup, *(change("DELETE_USER", name) for name in names))
    with pytest.raises(DeployError, match="user019 and 3 more"):
        restore(today, backup=backup)
