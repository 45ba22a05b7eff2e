"""
Authentication: from a request's credentials to a principal.

The rules come from the access file, or from the accounts in the store
(`kvdb.api.rights.accounts`); without either, every client may do everything.

A secret is checked with scrypt, in a thread, the first time it is used.  After that it
is recognized by a keyed hash, so that later requests are cheap (etcd burns CPU on each:
etcd-io/etcd#3223).  A client that has shown its secret can get a token, which every
member accepts: the name and a MAC, under a key that all members have.

Rules:

* An address that fails often for a name must wait to try that name; one that fails for
  many names, to try any.  A secret that was accepted before is accepted nevertheless.
  A wrong secret counts as one failure when its check ends, even if the client no longer
  waits; repeating the same wrong secret does not count again.
* Secrets are checked together only as far as the address could afford that all are
  wrong, so guesses gain nothing by arriving together.  The others wait for their turn,
  and the addresses take turns.
* A member need not check a secret that another member has checked against the same
  stored hash (`Guard.voucher_of`).
* An unknown name costs as much as a wrong secret.
* Secrets are neither stored nor logged.
* A token is valid until the user's secret or the key changes.  A member with
  `--token-ttl` also dates its tokens, and refuses those that are older or undated.
* A valid token is remembered until the rules or the key change, but its age is checked
  at each use.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import ipaddress
import struct
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping
from itertools import islice
from typing import Any, Final, NamedTuple, Protocol

from attrs import define, evolve, field, frozen
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.tasks import Completion
from kvdb.core.access.rules import UNRESTRICTED, Access, Principal, User
from kvdb.core.access.secrets import (
    BLOCK,
    LOG_N,
    MAX_SECRET_BYTES,
    PARALLEL,
    SALT_BYTES,
    SCRYPT_BYTES,
    Hashed,
    hash_secret,
)
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse
from kvdb.core.telemetry.rate_limited_log import RateLimitedLog
from kvdb.core.threads import NoThread

log = Logger(namespace="kvdb.access")

MAX_REMEMBERED: Final = 4096
"""
How many accepted secrets the guard remembers, to avoid checking them again.  It
remembers the same number of wrong secrets, and of valid tokens.
"""

MAX_CHECKS: Final = 64
"""
The most checks of secrets that may be in flight.  The same limit applies separately to
new secrets that wait to be hashed.
"""

ADDRESS_CHECKS: Final = MAX_CHECKS // 2
"""
The most checks in flight for one client address, so that one address cannot delay all
others.
"""

MAX_QUEUED: Final = 2048
"""The most requests that may wait until the check of their secret can begin."""

ADDRESS_QUEUED: Final = MAX_QUEUED // 2
"""The most requests of one client address that may wait until their check can begin."""

MAX_ADDRESSES: Final = 4096
"""
The most client addresses whose failed logins are counted.  The same limit applies
separately to combinations of an address and a user name.
"""

FAILURES: Final = 10
"""The failed logins that one client address may have in a burst for one user name."""

ADDRESS_FAILURES: Final = 100
"""The failed logins that one client address may have in a burst, for all names."""

FAILURE_SECONDS: Final = 6.0
"""The seconds after which one failed login of a client address is forgotten."""

_MAC_BYTES: Final = 32

_DATED: Final = b"\xff"
"""
The byte after the MAC in a token that has a date.  No name begins with it, because it
is not UTF-8.
"""

_DATE: Final = struct.Struct(">cq")
"""`_DATED`, and the time at which a token was issued, in milliseconds since 1970."""

_RULES_CHANGED: Final = "users or roles have just changed"

_Attempt = tuple[bytes, Hashed | None]
"""
The digest of a client's credentials, and the stored hash of the user that they name, or
None if there is none.  Nothing else decides whether the credentials are correct.
"""

InThread = Callable[[Callable[[], Any]], Deferred[Any]]


class Barrier(Protocol):
    """A read barrier with the interface of `kvdb.core.database.Database.read_for`."""

    def __call__(self, caller: Completion[None], is_urgent: bool = False) -> None: ...


class AccessDenied(Exception):
    """The credentials of a request are invalid."""


class TooManyFailures(AccessDenied):
    """
    A client address has sent too many wrong secrets, and must wait before it tries
    again.

    @ivar seconds: how long the client must wait.
    """

    limit = Limit.WRONG_SECRETS

    def __init__(self, seconds: int) -> None:
        super().__init__("too many wrong secrets from this address")
        self.seconds = seconds


class TooBusy(Exception):
    """
    A secret cannot be checked or hashed now, usually because too many are waiting.  The
    client should retry.
    """

    def __init__(self, detail: str, limit: Limit | None = Limit.SECRET_CHECKS) -> None:
        super().__init__(detail)
        self.limit = limit


@frozen(slots=True, eq=False)
class _Check:
    """
    A check of one secret that is in flight, and the requests that wait for it.

    @ivar place: the client address that sent the secret first, see `_source_of`.
    @ivar waiting: the Deferreds that get the result.
    """

    name: str
    place: str
    waiting: list[Deferred[Principal]] = field(factory=list)


@frozen(slots=True, eq=False)
class _Queued:
    """
    A request that waits until the check of its secret can begin.

    @ivar shown: the name and the secret; None if they are malformed.
    """

    digest: bytes
    shown: tuple[str, bytes] | None = field(repr=False)
    done: Deferred[Principal] = field(factory=Deferred)


@frozen(slots=True)
class _Accepted:
    """A user whose secret was accepted, and the stored hash that the secret matched."""

    name: str
    hashed: Hashed | None


class _Verified(NamedTuple):
    """
    What a valid token has shown.

    @ivar key: the key that has signed it.
    @ivar issued_ms: its date; None if it has none.
    """

    principal: Principal
    key: bytes
    issued_ms: int | None


@define(slots=True, eq=False)
class _Failures:
    """
    A rate limit on failed logins, counted by source.

    @ivar burst: how many failures one source may have in a burst.
    @ivar until: by source, the time at which its last failure will be forgotten.
    """

    burst: int
    until: OrderedDict[str | bytes, float] = field(factory=OrderedDict)

    def allows(self, source: str | bytes, now: float, checking: int) -> bool:
        """
        Return whether `source` may try another secret now, even if its checks in flight
        all fail.

        @param checking: how many secrets of this source are being checked.
        @raise TooManyFailures: the source has used up its burst of failures.
        """
        wait = max(0.0, self.until.get(source, 0.0) - now)
        over = wait - (self.burst - 1) * FAILURE_SECONDS
        if over > 0:
            raise TooManyFailures(int(over) + 1)
        return over + checking * FAILURE_SECONDS <= 0

    def count(self, source: str | bytes, now: float) -> None:
        """Count one failed login of `source` at the time `now`."""
        self.until[source] = max(now, self.until.pop(source, now)) + FAILURE_SECONDS
        if len(self.until) > MAX_ADDRESSES:
            self.until.popitem(last=False)


@define(slots=True, eq=False)
class Guard:
    """
    Authenticates requests: turns a secret or a token into a principal with its
    permissions.  It remembers checked secrets, and limits the rate of wrong ones.

    @ivar access: the rules; None if nothing is restricted.
    @param in_thread: runs a function in a thread.
    @param entropy: returns the given number of unpredictable bytes.
    @ivar has_file: whether the rules come from the access file.
    @ivar has_initial_accounts: whether this member must serve nobody until accounts
        have been enabled for the first time.
    @ivar awaits_accounts: whether that has yet to happen.
    @ivar certificates_are_optional: whether clients may present a certificate, but need
        not.  Such a certificate logs in on every API.  A required one logs in only in
        gRPC and only as an account, because it may be that of a proxy, which must not
        lend its user to all its clients.
    @ivar confirm: the read barrier after which the rules include every change committed
        before the request, see `kvdb.api.rights.accounts`; None if they always do.
    @ivar accounts_revision: the revision of the accounts in force, for permits; 0 if
        there are none, or this member has not caught up since its start.
    @ivar token_key: the key that signs tokens; empty if there is none yet.
    @ivar token_ttl: the seconds for which a token is valid; 0 for no limit.
    @ivar time_of_day: returns the seconds since 1970, which unlike `clock` can be
        compared between members.
    @ivar revocations: how often the accounts in the store have lost permissions.
    @ivar generation: a counter that rises each time the access rules are replaced.
    @ivar revoked: called with the reason when clients may have lost permissions.
    """

    access: Access | None
    clock: IReactorTime
    in_thread: InThread
    entropy: Callable[[int], bytes]
    has_file: bool = field(init=False)
    confirm: Barrier | None = None
    token_key: bytes = field(default=b"", repr=False)
    revocations: int = 0
    revoked: Callable[[str], None] = field(kw_only=True)
    has_initial_accounts: bool = field(default=False, kw_only=True)
    certificates_are_optional: bool = field(default=False, kw_only=True)
    token_ttl: float = field(default=0.0, kw_only=True)
    time_of_day: Callable[[], float] = field(default=lambda: 0.0, kw_only=True)
    awaits_accounts: bool = field(default=False, init=False)
    accounts_revision: int = field(default=0, init=False)
    _hashing: int = 0
    _warnings: RateLimitedLog = field(init=False)
    _key: bytes = field(init=False, repr=False)
    generation: int = 0
    _right: OrderedDict[bytes, _Accepted] = field(factory=OrderedDict, repr=False)
    _wrong: OrderedDict[_Attempt, None] = field(factory=OrderedDict, repr=False)
    _tokens: OrderedDict[str, _Verified] = field(
        factory=OrderedDict, init=False, repr=False
    )
    _checking: dict[_Attempt, _Check] = field(factory=dict, repr=False)
    _queues: dict[str, deque[_Queued]] = field(factory=dict, init=False, repr=False)
    _is_taking_turns: bool = field(default=False, init=False)
    _failures: _Failures = field(factory=lambda: _Failures(ADDRESS_FAILURES))
    _name_failures: _Failures = field(factory=lambda: _Failures(FAILURES))

    def __attrs_post_init__(self) -> None:
        self.has_file = self.access is not None
        self._key = self.entropy(32)
        self._warnings = RateLimitedLog(self.clock, log)

    @property
    def is_open(self) -> bool:
        """
        Whether access control is known to be off, so that every client may do
        everything.
        """
        return self.access is None and self.confirm is None

    @property
    def uses_accounts(self) -> bool:
        """Whether the rules in force are the accounts in the store, not a file."""
        return self.access is not None and not self.has_file

    @property
    def anonymous(self) -> Principal:
        """The principal of requests without credentials."""
        return UNRESTRICTED if self.access is None else self.access.anonymous

    @property
    def _users(self) -> Mapping[str, User]:
        return {} if self.access is None else self.access.users

    def replace(self, access: Access | None) -> None:
        """
        Put the rules `access` in force; None lifts all restrictions.  The checks of
        secrets that have not changed stay valid, also those in flight.
        """
        self.access = access
        self.generation += 1
        self._tokens.clear()

    def by_certificate(self, name: str | None) -> Principal:
        """
        Return the principal of a client whose only credential is a verified certificate
        with the common name `name`: that user, or else the anonymous principal.
        """
        if name is None or (self.has_file and not self.certificates_are_optional):
            return self.anonymous
        user = self._users.get(name)
        return self.anonymous if user is None else user.principal

    def known(
        self, header: bytes | None, certificate_name: str | None = None
    ) -> Principal | None:
        """
        Return the principal of the `Authorization` header `header` if that needs no
        check of a secret; None if the header has not been accepted before.

        @param certificate_name: see `by_certificate`; it counts only without a header.
        """
        if header is None or self.access is None:
            return self.by_certificate(certificate_name)
        user = self._accepted(self._digest(header))
        return None if user is None else user.principal

    def _accepted(self, digest: bytes) -> User | None:
        """
        The user whose credentials have this digest, if they were accepted before and
        the user still has that secret.

        This is decided at each use, so that a change of the rules costs nothing for
        the users who are logged in.
        """
        before = self._right.get(digest)
        if before is not None:
            user = self._users.get(before.name)
            if user is not None and (
                user.hashed is before.hashed or user.hashed == before.hashed
            ):
                self._right.move_to_end(digest)
                return user
            del self._right[digest]
        return None

    def identify(
        self, header: bytes | None, address: str, certificate_name: str | None = None
    ) -> Deferred[Principal]:
        """
        Authenticate a request from the client `address`; the Deferred fires with the
        request's principal.

        @param header: the value of the request's `Authorization` header; None without
            one.
        @param certificate_name: see `by_certificate`; it counts only without a header.
        @raise AccessDenied, TooManyFailures, TooBusy: directly or through the Deferred.
        """
        if header is None or self.access is None:
            return succeed(self.by_certificate(certificate_name))
        return self._identify(self._digest(header), credentials_of(header), address)

    def authenticate(self, name: str, secret: str, address: str) -> Deferred[Principal]:
        """
        Authenticate a user by name and secret, which may contain any characters.  The
        Deferred fires with the user's principal.

        @raise AccessDenied, TooManyFailures, TooBusy: directly or through the Deferred.
        """
        shown = secret.encode()
        digest = self._digest(b"\0%d %b%b" % (len(shown), shown, name.encode()))
        is_short = len(shown) <= MAX_SECRET_BYTES
        return self._identify(digest, (name, shown) if is_short else None, address)

    def _identify(
        self, digest: bytes, shown: tuple[str, bytes] | None, address: str
    ) -> Deferred[Principal]:
        done = self._begin(digest, shown, address)
        if done is not None:
            return done
        place = _source_of(address)
        if len(self._queues.get(place, ())) >= ADDRESS_QUEUED:
            raise TooBusy("too many secrets from this address wait to be checked")
        if sum(map(len, self._queues.values())) >= MAX_QUEUED:
            raise TooBusy("too many secrets wait to be checked")
        queued = _Queued(digest, shown)
        self._queues.setdefault(place, deque()).append(queued)
        return queued.done

    def pool_use(self) -> PoolUse:
        """Return the number of secrets that wait to be checked, and its limit."""
        return PoolUse(sum(map(len, self._queues.values())), MAX_QUEUED)

    def _take_turns(self) -> None:
        """Begin the checks of queued requests, one for each address in turn."""
        if self._is_taking_turns:
            return  # a check has ended at once, and the loop below goes on
        self._is_taking_turns = True
        places = deque(self._queues)
        try:
            while places and len(self._checking) < MAX_CHECKS:
                place = places.popleft()
                if self._begin_first(place) and place in self._queues:
                    places.append(place)
        finally:
            self._is_taking_turns = False

    def _begin_first(self, place: str) -> bool:
        """
        Begin the check of the first request in the queue of `place`.  Return False if
        it must wait for a check in flight to end.
        """
        queue = self._queues[place]
        first = queue[0]
        result: Deferred[Principal] | None
        try:
            if first.done.called:
                result = succeed(self.anonymous)  # it was cancelled, and ignores this
            elif self.access is None:
                result = fail(TooBusy(_RULES_CHANGED, limit=None))
            else:
                result = self._begin(first.digest, first.shown, place)
        except AccessDenied:
            result = fail()
        if result is None:
            return False
        queue.popleft()
        del self._queues[place]
        if queue:
            self._queues[place] = queue  # behind the other addresses
        result.chainDeferred(first.done)
        return True

    def _begin(
        self, digest: bytes, shown: tuple[str, bytes] | None, address: str
    ) -> Deferred[Principal] | None:
        """
        Authenticate a request, or return None if it must wait for its turn.

        @param address: the client's address, or its source (`_source_of`).
        @raise AccessDenied: the secret is known to be wrong, or may not be tried.
        """
        user = self._accepted(digest)
        if user is not None:
            return succeed(user.principal)
        place = _source_of(address)
        name = None if shown is None else shown[0]
        # An earlier check counts only if it was against the user's current hash.
        attempt = digest, self._hash_of(name)
        if attempt in self._wrong:
            raise self._log_refusal(place, name)
        checking = self._checking.get(attempt)
        if checking is not None:
            done: Deferred[Principal] = Deferred()
            checking.waiting.append(done)
            return done
        if not self._may_check(place, name):
            return None
        if shown is None:
            raise self._record_failure(attempt, place, name)
        return self._check(attempt, *shown, place)

    def _hash_of(self, name: str | None) -> Hashed | None:
        """Return the stored hash of the secret of the user `name`, if there is one."""
        user = None if name is None else self._users.get(name)
        return None if user is None else user.hashed

    def _check(
        self, attempt: _Attempt, name: str, secret: bytes, place: str
    ) -> Deferred[Principal]:
        hashed = attempt[1] or self._decoy(name)  # no secret matches the decoy
        done: Deferred[Principal] = Deferred()
        self._checking[attempt] = _Check(name, place, [done])
        checking = self._run_in_thread(lambda: hashed.matches(secret))
        checking.addBoth(self._finish_check, attempt)
        checking.addCallback(lambda _: self._take_turns())
        return done

    def _run_in_thread(self, work: Callable[[], Any]) -> Deferred[Any]:
        """
        Run `work` in a thread; the Deferred fires with its result.

        @raise TooBusy: through the Deferred, if the thread cannot be started now.
        """

        def refuse(failure: Failure) -> None:
            failure.trap(NoThread)
            raise TooBusy(str(failure.value), limit=None)

        return self.in_thread(work).addErrback(refuse)

    def _finish_check(self, matches: bool | Failure, attempt: _Attempt) -> None:
        digest, hashed = attempt
        check = self._checking.pop(attempt)
        error: Exception | Failure
        if isinstance(matches, Failure):
            error = matches
        elif self.access is None or self._hash_of(check.name) != hashed:
            # Only a change of this user's secret voids the check.  If any change did,
            # nobody could log in while an administrator changes many accounts.
            error = TooBusy(_RULES_CHANGED, limit=None)
        elif hashed is None or not matches:
            error = self._record_failure(attempt, check.place, check.name)
        else:
            _remember(self._right, digest, _Accepted(check.name, hashed))
            # The user's roles may have changed during the check.
            principal = self._users[check.name].principal
            for done in check.waiting:
                done.callback(principal)
            return
        for done in check.waiting:
            done.errback(error)

    def _decoy(self, name: str) -> Hashed:
        """
        Return the hash against which the secret of the unknown user `name` is checked.
        It is as expensive as a real user's, and always the same for one name, so that
        timing does not reveal which users exist.
        """
        users = self._users
        if not users:
            return _NOBODY
        number = int.from_bytes(self._digest(name.encode()), "big") % len(users)
        [other] = islice(users, number, number + 1)
        return evolve(users[other].hashed or _NOBODY, hash=bytes(SCRYPT_BYTES))

    def _digest(self, header: bytes) -> bytes:
        return hashlib.blake2s(header, key=self._key).digest()

    def hash(self, secret: bytes) -> Deferred[Hashed]:
        """
        Hash a user's new secret in a thread; the Deferred fires with the hash.

        @raise TooBusy: too many secrets are waiting to be hashed; or, through the
            Deferred, there is no thread for it.
        """
        if self._hashing >= MAX_CHECKS:
            raise TooBusy("too many secrets wait to be hashed")
        self._hashing += 1
        salt = self.entropy(SALT_BYTES)
        done: Deferred[Hashed] = self._run_in_thread(lambda: hash_secret(secret, salt))
        return done.addBoth(self._finish_hashing)

    def _finish_hashing(self, result: Any) -> Any:
        self._hashing -= 1
        return result

    # Vouchers.

    def voucher_of(self, header: bytes) -> bytes | None:
        """
        Return the voucher for the `Authorization` header `header`, or None if this
        member has not accepted the header.  A voucher tells another member which stored
        hash the secret has matched, so that it can omit the slow check.
        """
        user = self._accepted(self._digest(header))
        return None if user is None else _voucher(header, user.hashed)

    def accept_voucher(self, header: bytes, voucher: bytes) -> None:
        """
        Accept `header` from now on, if `voucher` is for the hash that its user has on
        this member.  A voucher proves nothing, so it must come from another member.
        """
        shown = credentials_of(header)
        if shown is None or (hashed := self._hash_of(shown[0])) is None:
            return
        if hmac.compare_digest(voucher, _voucher(header, hashed)):
            _remember(self._right, self._digest(header), _Accepted(shown[0], hashed))

    # Tokens.

    def token_of(self, name: str) -> str:
        """
        Return a token for the user `name`, whom the caller has authenticated.  Every
        member accepts the token until it expires, or the user's secret or the signing
        key changes.

        @raise KeyError: there is no such user (any more).
        """
        assert self.token_key, "a token without a key"
        claim = name.encode()
        if self.token_ttl:
            claim = _DATE.pack(_DATED, int(self.time_of_day() * 1000)) + claim
        mac = self._mac(claim, self._users[name])
        return base64.urlsafe_b64encode(mac + claim).decode()

    def by_token(self, token: str) -> Principal | None:
        """
        Return the principal that `token` was issued to; None if the token is invalid.
        """
        if self.access is None:
            return UNRESTRICTED
        known = self._tokens.get(token)
        if known is None or known.key != self.token_key:
            return self._verify(token)
        is_expired = self.token_ttl and self._has_expired(known.issued_ms)
        return None if is_expired else known.principal

    def _verify(self, token: str) -> Principal | None:
        """Check the signature and age of `token`, and remember it if it is valid."""
        try:
            data = base64.urlsafe_b64decode(token.encode("ascii"))
            mac, claim = data[:_MAC_BYTES], data[_MAC_BYTES:]
            issued_ms = _DATE.unpack_from(claim)[1] if claim[:1] == _DATED else None
            name = claim[0 if issued_ms is None else _DATE.size :].decode()
        except (ValueError, struct.error):
            return None
        if not self.token_key or self._has_expired(issued_ms):
            return None
        # An unknown name takes as long as a known one, so timing reveals no names.
        user = self._users.get(name, _NO_USER)
        is_valid = hmac.compare_digest(mac, self._mac(claim, user))
        if not is_valid or user is _NO_USER:
            return None
        # Decoding skips foreign characters, so one token has spellings of any length.
        if token == base64.urlsafe_b64encode(data).decode():
            verified = _Verified(user.principal, self.token_key, issued_ms)
            _remember(self._tokens, token, verified)
        return user.principal

    def _has_expired(self, issued_ms: int | None) -> bool:
        """Whether a token with the date `issued_ms`, or None, is too old to accept."""
        if not self.token_ttl:
            return False
        if issued_ms is None:
            return True
        # The limit also applies to a date in the future.  Otherwise a token that was
        # issued while a clock was a year ahead would be valid for a year.
        return abs(self.time_of_day() - issued_ms / 1000) >= self.token_ttl

    def _mac(self, claim: bytes, user: User) -> bytes:
        # The MAC covers the hash of the secret, so that a new secret makes old tokens
        # invalid.
        signed = f"{user.hashed}\n".encode() + claim
        return hmac.digest(self.token_key, signed, hashlib.sha256)

    # Failures.

    def _may_check(self, place: str, name: str | None) -> bool:
        """
        Return whether a check of a secret for `name` from `place` may begin now.

        @raise TooManyFailures: `place` has sent too many wrong secrets.
        """
        now = self.clock.seconds()
        names = [one.name for one in self._checking.values() if one.place == place]
        for_name = self._name_failures.allows(
            self._name_at(place, name), now, sum(one == name for one in names)
        )
        for_all = self._failures.allows(place, now, len(names))
        has_room = len(names) < ADDRESS_CHECKS and len(self._checking) < MAX_CHECKS
        return for_name and for_all and has_room

    def _name_at(self, place: str, name: str | None) -> bytes:
        return self._digest(f"{place} {name or ''}".encode())  # a name can be long

    def _record_failure(
        self, attempt: _Attempt, place: str, name: str | None
    ) -> AccessDenied:
        _remember(self._wrong, attempt, None)
        now = self.clock.seconds()
        self._name_failures.count(self._name_at(place, name), now)
        self._failures.count(place, now)
        return self._log_refusal(place, name)

    def _log_refusal(self, place: str, name: str | None) -> AccessDenied:
        if name is None:
            who = "a malformed name"
        elif name in self._users:
            who = f"the name {name[:64]!r}"
        else:
            who = "an unknown name"  # which may be a secret in the wrong place
        self._warnings.warn("failed", f"{place} has shown a wrong secret for {who}")
        return AccessDenied("the name or the secret is wrong")


def credentials_of(header: bytes) -> tuple[str, bytes] | None:
    """
    The name and the secret in an `Authorization` header: Basic (RFC 7617), or Bearer
    (RFC 6750) with `NAME.SECRET`; None if it contains none.
    """
    scheme, _, rest = header.strip().partition(b" ")
    rest = rest.strip()
    if scheme.lower() == b"basic":
        try:
            rest = base64.b64decode(rest, validate=True)
        except binascii.Error:
            return None
        name, colon, secret = rest.partition(b":")
    elif scheme.lower() == b"bearer":
        name, colon, secret = rest.partition(b".")
    else:
        return None
    if not colon or not 0 < len(secret) <= MAX_SECRET_BYTES:
        return None
    try:
        return name.decode(), secret
    except UnicodeDecodeError:
        return None


def _voucher(header: bytes, hashed: Hashed | None) -> bytes:
    return hmac.digest(str(hashed).encode(), header, hashlib.sha256)


def _remember(table: OrderedDict[Any, Any], key: object, value: Any) -> None:
    table[key] = value
    if len(table) > MAX_REMEMBERED:
        table.popitem(last=False)


def _source_of(address: str) -> str:
    """
    Return the source under which failed logins from `address` are counted: an IPv4
    address, or the first 64 bits of an IPv6 address, which belong to one customer.
    """
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        return address[:64]
    if isinstance(parsed, ipaddress.IPv6Address):
        mapped = parsed.ipv4_mapped
        if mapped is not None:
            return str(mapped)
        return str(ipaddress.ip_network((parsed, 64), strict=False))
    return address


_NOBODY: Final = Hashed(LOG_N, BLOCK, PARALLEL, bytes(SALT_BYTES), bytes(SCRYPT_BYTES))
"""
The hash that the secret of an unknown user is checked against if there are no users.
"""

_NO_USER: Final = User(_NOBODY, Principal(None))
