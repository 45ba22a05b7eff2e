"""
Creates the users of `--initial-accounts` and enables accounts, once for each cluster.

The leader proposes one change at a time, and derives each from the store.  A later
leader therefore continues where an earlier one has stopped.

The commands are unconditional, so one that arrived late could undo what an
administrator has done since.  These rules prevent that:

* Only the leader proposes, after a read barrier in its own term.
* A command enters the log in that term or never: it is neither forwarded nor proposed
  again to the next leader.
* A command that is already in the leader's log is not repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.tasks import detach
from kvdb.core.access.initial import InitialUser
from kvdb.core.database import DatabaseError, NoLeader, OutcomeUnknown
from kvdb.core.node.raft_state import RaftObserver, RaftState
from kvdb.core.node.requests import Requests
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.access.accounts import ROOT, AccountTable
from kvdb.core.store.access.first_enabling import (
    RECORD_ENABLING,
    is_unrecorded,
    was_ever_enabled,
)
from kvdb.core.store.commands import OutcomeStatus
from kvdb.core.store.store import Store
from kvdb.core.telemetry.rate_limited_log import RateLimitedLog

log = Logger(namespace="kvdb.node")


def missing_changes(
    accounts: AccountTable, users: Sequence[InitialUser]
) -> Iterator[ChangeAccounts]:
    """
    Yield the commands that give `accounts` the initial `users`, enable them, and record
    that they were enabled.

    A user that exists already, as after a restore, gets the password in the file.
    """
    if is_unrecorded(accounts):
        yield RECORD_ENABLING
    if was_ever_enabled(accounts):
        return
    if not any(user.name.encode() == ROOT for user in users):
        # Accounts cannot be enabled without this user.
        users = [*users, InitialUser(ROOT.decode(), None, is_root=True)]
    for user in users:
        name = user.name.encode()
        secret = b"" if user.hashed is None else str(user.hashed).encode()
        record = accounts.users.get(name)
        if record is not None and record.secret != secret:
            if record.secret and secret:
                yield ChangeAccounts(AccountChange.SET_SECRET, name, secret=secret)
            else:  # Whether a user has a password is decided when it is added.
                yield ChangeAccounts(AccountChange.DELETE_USER, name)
                record = None
        if record is None:
            yield ChangeAccounts(AccountChange.ADD_USER, name, secret=secret)
        if user.is_root and (record is None or ROOT not in record.roles):
            yield ChangeAccounts(AccountChange.GRANT_ROLE, name, ROOT)
    yield ChangeAccounts(AccountChange.ENABLE)
    yield RECORD_ENABLING


@define(slots=True, eq=False)
class InitialAccounts(RaftObserver):
    """
    While this member leads a cluster whose accounts were never enabled, creates the
    initial users and enables accounts.

    @ivar users: those of `--initial-accounts`; empty without that option.
    @ivar _given_up: the term and the command of the last proposal that must not be
        repeated, because it is still in the log or the store has refused it.
    """

    _clock: IReactorTime
    _store: Store
    _raft: RaftState
    _requests: Requests
    _fail: Callable[[Failure], None]
    users: Sequence[InitialUser]
    _is_working: bool = False
    _given_up: tuple[int, ChangeAccounts] | None = None
    _warnings: RateLimitedLog = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._warnings = RateLimitedLog(self._clock, log)

    def ticked(self) -> None:
        if self.users and self._raft.leading and not self._is_working and self._next():
            self._is_working = True
            creating = Deferred.fromCoroutine(self._create(self._raft.term))
            detach(creating.addErrback(self._fail))

    def _next(self) -> ChangeAccounts | None:
        """The command to propose now, if there is one."""
        command = next(missing_changes(self._store.accounts, self.users), None)
        return None if (self._raft.term, command) == self._given_up else command

    async def _create(self, term: int) -> None:
        check = partial(self._require_leadership, term)
        try:
            await self._requests.read_barrier()
            while (command := self._next()) is not None:
                try:
                    outcome = await self._requests.write_if(command, check)
                except OutcomeUnknown:
                    self._given_up = term, command
                    raise
                if outcome.status is not OutcomeStatus.DONE:
                    self._given_up = term, command
                    self._warn(f"the store has refused them ({outcome.reason.name})")
                elif command.kind is AccountChange.ENABLE:
                    log.info("the initial accounts are created and enabled")
        except NoLeader:
            pass  # The next leader continues.
        except DatabaseError as error:
            if self._raft.running:
                self._warn(str(error))
        finally:
            self._is_working = False

    def _require_leadership(self, term: int) -> None:
        if not self._raft.leading or self._raft.term != term:
            raise NoLeader("this member is no longer the leader")

    def _warn(self, why: str) -> None:
        text = f"the initial accounts are not created yet: {why}"
        self._warnings.warn("initial accounts", text)
