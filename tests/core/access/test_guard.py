"""
Authentication: credentials are checked once, cached, and rate-limited on failure.

The attacks are guessing secrets, finding out which user names exist, and forging a
token.
"""

from __future__ import annotations

import base64
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.http.request import ApiRequest
from kvdb.core.access import secrets
from kvdb.core.access.guard import (
    ADDRESS_CHECKS,
    ADDRESS_FAILURES,
    ADDRESS_QUEUED,
    FAILURES,
    MAX_ADDRESSES,
    MAX_CHECKS,
    MAX_REMEMBERED,
    AccessDenied,
    TooBusy,
    TooManyFailures,
    credentials_of,
)
from kvdb.core.access.rules import UNRESTRICTED, Access, Principal, User
from kvdb.core.access.secrets import Hashed
from tests.core.access.basic_header import basic
from tests.support.access_files import Beside, Guarded, access

HERE = "192.0.2.1"


READER, WRONG = basic("reader", "reader"), basic("reader", "other")


class AuthenticationTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.guarded = Guarded()
        self.guard, self.beside = self.guarded.guard, self.guarded.beside

    def identify(self, header: bytes | None, address: str = HERE) -> Any:
        """Return the principal, or the exception raised."""
        found: list[Any] = []
        try:
            done: Deferred[Any] = self.guard.identify(header, address)
        except (AccessDenied, TooBusy) as error:
            return error
        done.addBoth(found.append)
        [result] = found
        return result if isinstance(result, Principal) else result.value

    def test_basic_and_bearer_credentials(self) -> None:
        for header in (
            READER,
            b"basic " + READER[6:],
            b"Bearer reader.reader",
            b"bearer   reader.reader ",
        ):
            self.assertEqual(self.identify(header).name, "reader")
        self.assertIsNone(self.identify(None).name)

    def test_names_are_in_utf8(self) -> None:
        header = b"Basic " + base64.b64encode("é:x:y".encode())
        self.assertEqual(credentials_of(header), ("é", b"x:y"))

    def test_malformed_credentials(self) -> None:
        for header in (
            b"",
            b"Basic",
            b"Basic !",
            b"Basic " + base64.b64encode(b"reader"),
            b"Basic " + base64.b64encode(b"reader:"),
            b"Basic " + base64.b64encode(b"\xe9:x"),
            b"Bearer reader",
            b"Bearer reader." + b"x" * 257,
            b"Digest reader:reader",
        ):
            self.assertIsNone(credentials_of(header))
        self.assertIsInstance(self.identify(b"Basic !"), AccessDenied)
        self.assertEqual(self.beside.done, 0)

    def test_a_secret_is_checked_once(self) -> None:
        for _ in range(100):
            self.assertEqual(self.identify(READER).name, "reader")
        self.assertEqual(self.beside.done, 1)
        known = self.guard.known(READER)
        assert known is not None
        self.assertEqual(known.name, "reader")
        self.assertIsNone(self.guard.known(WRONG))

    def test_a_wrong_secret_is_checked_once(self) -> None:
        for _ in range(5):
            self.assertIsInstance(self.identify(WRONG), AccessDenied)
        self.assertEqual(self.beside.done, 1)

    def test_unknown_users_cost_as_much_as_known_ones(self) -> None:
        error = self.identify(basic("unknown", "x"))
        self.assertEqual(self.beside.done, 1)
        self.assertEqual(str(error), str(self.identify(WRONG)))
        self.assertEqual(self.beside.done, 2)

    def test_unknown_users_cost_as_much_as_the_file_demands(self) -> None:
        """If it has costlier hashes than this release creates."""
        dear = {f"user{n}": "x" for n in range(4)}
        self.guard.replace(access(secret_of=dear, log_n=12))
        tried: list[int] = []

        def derive(how: Hashed, secret: bytes) -> bytes:
            tried.append(how.log_n)
            return b""

        self.patch(secrets, "_scrypt", derive)
        for name in ("user1", "unknown", "another"):
            self.assertIsInstance(self.identify(basic(name, "guess")), AccessDenied)
        self.assertEqual(tried, [12, 12, 12])

    def test_equal_credentials_share_a_check(self) -> None:
        self.beside.at_once = False
        waiting = [self.guard.identify(READER, HERE) for _ in range(3)]
        waiting[1].addErrback(lambda _: None).cancel()  # its client disconnected
        self.assertEqual(len(self.beside.waiting), 1)
        self.beside.work()
        for done in (waiting[0], waiting[2]):
            self.assertEqual(self.successResultOf(done).name, "reader")

    def test_waiting_checks_are_bounded(self) -> None:
        self.beside.at_once = False
        for number in range(MAX_CHECKS):
            self.guard.identify(basic("reader", f"{number}"), f"192.0.2.{number}")
        for address in (HERE, "192.0.2.2"):
            for _ in range(ADDRESS_QUEUED):
                self.assertNoResult(self.guard.identify(READER, address))
            self.assertIsInstance(self.identify(READER, address), TooBusy)
        self.assertIsInstance(self.identify(READER, "192.0.2.3"), TooBusy)
        self.assertEqual(len(self.beside.waiting), MAX_CHECKS)

    def test_right_secrets_from_one_address_wait_for_their_turn(self) -> None:
        rules = access()
        names = [f"user{number}" for number in range(3 * MAX_CHECKS)]
        hashed = rules.users["reader"].hashed
        users = {name: User(hashed, Principal(name)) for name in names}
        self.guard.replace(Access(users, rules.anonymous))
        self.beside.at_once = False
        waiting = [self.guard.authenticate(name, "reader", HERE) for name in names]
        waiting.pop().addErrback(lambda _: None).cancel()
        while self.beside.waiting:
            self.assertLessEqual(len(self.beside.waiting), ADDRESS_CHECKS)
            self.beside.work()
        self.assertEqual([self.successResultOf(d).name for d in waiting], names[:-1])
        self.assertEqual(self.beside.done, len(waiting))

    def test_waiting_checks_are_bounded_per_address(self) -> None:
        """
        The limit equals the number of allowed failures, so parallel guesses gain
        nothing.
        """
        self.identify(basic("reader", "wrong already"))
        self.beside.at_once = False
        waiting = []
        for number in range(FAILURES - 1):
            header = basic("reader", f"{number}")
            waiting.append(self.guard.identify(header, "192.0.2.1"))
            waiting.append(self.guard.identify(header, "192.0.2.1"))  # no other address
        late = self.guard.identify(WRONG, "192.0.2.1")
        waiting.append(self.guard.identify(READER, "192.0.2.2"))
        self.beside.work()
        self.failureResultOf(late, TooManyFailures)
        for done in waiting[:-1]:
            self.failureResultOf(done, AccessDenied)
        self.assertEqual(self.successResultOf(waiting[-1]).name, "reader")
        self.assertIsInstance(self.identify(basic("reader", "x")), TooManyFailures)

    def test_a_failed_check_is_reported(self) -> None:
        self.beside.at_once = False
        done = self.guard.identify(READER, HERE)
        [(_, checking)] = self.beside.waiting
        checking.errback(MemoryError())
        self.failureResultOf(done, MemoryError)
        self.beside.waiting.clear()
        self.beside.at_once = True
        self.assertEqual(self.identify(READER).name, "reader")

    def test_a_new_file_clears_the_cache(self) -> None:
        self.identify(READER)
        self.identify(WRONG)
        fewer = access()
        users = {name: user for name, user in fewer.users.items() if name != "reader"}
        self.beside.at_once = False
        halfway = self.guard.identify(basic("admin", "admin"), HERE)
        self.guard.replace(type(fewer)(users, fewer.anonymous))
        self.beside.at_once = True
        self.beside.work()
        self.assertEqual(self.successResultOf(halfway).name, "admin")
        self.assertIsNone(self.guard.known(READER))
        self.assertIsInstance(self.identify(READER), AccessDenied)

    def test_secret_revoked_during_its_check(self) -> None:
        """Later requests are checked against the new file."""
        self.beside.at_once = False
        before = self.guard.identify(READER, HERE)
        self.guard.replace(access(secret_of={"reader": "another"}))
        after = self.guard.identify(READER, HERE)
        self.beside.work()
        self.failureResultOf(before, TooBusy)
        self.failureResultOf(after, AccessDenied)
        self.assertIsNone(self.guard.known(READER))

    def test_right_secrets_survive_a_new_file(self) -> None:
        """Otherwise all clients would have to wait for scrypt again, one by one."""
        self.identify(READER)
        self.identify(basic("writer", "writer"))
        secrets_of = {"reader": "reader", "writer": "another"}
        self.guard.replace(access(secret_of=secrets_of))
        self.assertEqual(self.identify(READER).name, "reader")
        self.assertEqual(self.beside.done, 2)
        self.assertIsNone(self.guard.known(basic("writer", "writer")))

    def test_new_rights_apply_to_remembered_secrets(self) -> None:
        self.identify(READER)
        rules = access()
        user = rules.users["reader"]
        richer = User(user.hashed, Principal("reader", (b"/",)))
        self.guard.replace(Access({"reader": richer}, rules.anonymous))
        self.assertIs(self.guard.known(READER), richer.principal)

    def test_without_rules_everybody_may_do_everything(self) -> None:
        self.assertFalse(self.guard.is_open)
        self.guard.replace(None)
        self.assertTrue(self.guard.is_open)
        for header in (None, READER, WRONG):
            self.assertIs(self.identify(header), UNRESTRICTED)
        self.assertEqual(self.beside.done, 0)

    # Names and secrets that are not in a header.

    def test_authenticate(self) -> None:
        def authenticate(name: str, secret: str) -> Any:
            return self.guard.authenticate(name, secret, HERE)

        for _ in range(3):
            done = authenticate("reader", "reader")
            self.assertEqual(self.successResultOf(done).name, "reader")
        self.assertEqual(self.beside.done, 1)
        for secret in ("other", ""):
            self.failureResultOf(authenticate("reader", secret), AccessDenied)
        with self.assertRaises(AccessDenied):
            authenticate("reader", "x" * 257)

    def test_no_secret_is_that_of_a_user_without_one(self) -> None:
        user = User(None, Principal("reader"))
        self.guard.replace(Access({"reader": user}, Principal(None)))
        self.assertIsInstance(self.identify(READER), AccessDenied)
        self.assertEqual(self.beside.done, 1)

    def test_waiting_hashes_are_bounded(self) -> None:
        self.patch(secrets, "LOG_N", 1)
        self.beside.at_once = False
        waiting = [self.guard.hash(b"secret") for _ in range(MAX_CHECKS)]
        with self.assertRaises(TooBusy):
            self.guard.hash(b"secret")
        self.beside.work()
        self.assertTrue(self.successResultOf(waiting[0]).matches(b"secret"))
        self.guard.hash(b"secret")

    # Tokens.

    def test_tokens(self) -> None:
        self.guard.token_key = b"key"
        token = self.guard.token_of("reader")
        other = Guarded().guard
        other.token_key = b"key"
        for guard in (self.guard, other):  # any member
            found = guard.by_token(token)
            assert found is not None
            self.assertEqual(found.name, "reader")
        for wrong in ("", "é", "reader", token[:-4], token[4:], "A" + token[1:]):
            self.assertIsNone(self.guard.by_token(wrong), wrong)
        other.token_key = b"another"
        self.assertIsNone(other.by_token(token))
        other.token_key = b""
        self.assertIsNone(other.by_token(token))

    def test_tokens_expire(self) -> None:
        issuer, other = self.guard, Guarded().guard
        issuer.token_key = other.token_key = b"key"
        undated = issuer.token_of("reader")
        issuer.token_ttl = other.token_ttl = 60
        issuer.time_of_day = lambda: 1000.0
        token = issuer.token_of("reader")
        for now, is_valid in ((1059, True), (1060, False), (990, True), (900, False)):
            other.time_of_day = lambda now=now: now  # type: ignore[misc]
            self.assertEqual(other.by_token(token) is not None, is_valid, now)
        self.assertIsNone(issuer.by_token(undated))
        data = base64.urlsafe_b64decode(token)
        redated = data[:40] + bytes([data[40] ^ 1]) + data[41:]
        for wrong in (redated, data[:36]):
            self.assertIsNone(issuer.by_token(base64.urlsafe_b64encode(wrong).decode()))
        other.token_ttl = 0
        self.assertIsNone(
            other.by_token(base64.b64encode(data[:32] + data[41:]).decode())
        )
        self.assertIsNotNone(other.by_token(token))

    def test_tokens_end_with_the_secret(self) -> None:
        self.guard.token_key = b"key"
        token = self.guard.token_of("reader")
        for secret_of, name in (
            ({"reader": "reader"}, "reader"),
            ({"reader": "another"}, None),
            ({"writer": "writer"}, None),
        ):
            self.guard.replace(access(secret_of=secret_of))
            found = self.guard.by_token(token)
            self.assertEqual(None if found is None else found.name, name)

    # Failures.

    def test_failures_count_after_a_disconnect(self) -> None:
        self.beside.at_once = False
        for number in range(FAILURES):
            done = self.guard.identify(basic("reader", f"{number}"), HERE)
            done.addErrback(lambda _: None).cancel()
            self.beside.work()
        with self.assertRaises(TooManyFailures):
            self.guard.identify(READER, HERE)

    def test_the_same_wrong_secret_counts_once(self) -> None:
        """
        A client with an outdated secret repeats it without guessing: it must not lock
        out others behind the same address.
        """
        for wrong in (WRONG, b"Basic !"):
            for _ in range(10 * FAILURES):
                error = self.identify(wrong)
                self.assertIsInstance(error, AccessDenied)
                self.assertNotIsInstance(error, TooManyFailures)
        self.assertEqual(self.identify(READER).name, "reader")

    def test_repeated_failures_are_rate_limited(self) -> None:
        self.assertEqual(self.identify(READER).name, "reader")
        for number in range(FAILURES):
            error = self.identify(basic("reader", f"guess {number}"))
            self.assertNotIsInstance(error, TooManyFailures)
        checked = self.beside.done
        error = self.identify(b"Bearer reader.reader")
        self.assertIsInstance(error, TooManyFailures)
        self.assertTrue(0 < error.seconds <= 7)
        self.assertEqual(self.beside.done, checked)
        # Other addresses, and clients with cached credentials, are not delayed.
        self.assertEqual(self.identify(READER).name, "reader")
        self.assertEqual(self.identify(READER, "192.0.2.2").name, "reader")
        self.guarded.clock.advance(error.seconds)
        self.assertEqual(self.identify(b"Bearer reader.reader").name, "reader")

    def test_wrong_secrets_of_one_user_stop_no_other(self) -> None:
        for number in range(2 * ADDRESS_FAILURES):
            self.identify(basic("writer", f"guess {number}"))
        self.assertEqual(self.identify(READER).name, "reader")

    def test_guesses_for_many_names_are_limited(self) -> None:
        self.identify(READER)
        for number in range(ADDRESS_FAILURES):
            error = self.identify(basic(f"name {number}", "guess"))
            self.assertNotIsInstance(error, TooManyFailures)
        self.assertIsInstance(self.identify(basic("writer", "x")), TooManyFailures)
        self.assertEqual(self.identify(READER).name, "reader")

    def test_the_first_guesses_gain_nothing_by_coming_together(self) -> None:
        self.guarded.clock.advance(1e9)
        self.beside.at_once = False
        for number in range(FAILURES):
            self.guard.identify(basic("reader", f"{number}"), HERE)
        self.assertNoResult(self.guard.identify(READER, HERE))
        self.assertEqual(len(self.beside.waiting), FAILURES)

    def test_one_address_leaves_checks_for_others(self) -> None:
        self.beside.at_once = False
        for number in range(ADDRESS_CHECKS):
            self.guard.identify(basic(f"name {number}", "guess"), HERE)
        self.assertNoResult(self.guard.identify(READER, HERE))
        self.assertEqual(len(self.beside.waiting), ADDRESS_CHECKS)
        self.assertNoResult(self.guard.identify(READER, "192.0.2.2"))
        self.assertEqual(len(self.beside.waiting), ADDRESS_CHECKS + 1)

    def test_an_ipv6_network_counts_as_one_address(self) -> None:
        for number in range(FAILURES):
            self.identify(basic("reader", f"{number}"), f"2001:db8::{number}")
        self.assertIsInstance(self.identify(READER, "2001:db8::ffff"), TooManyFailures)
        self.assertEqual(self.identify(READER, "2001:db8:0:1::1").name, "reader")

    def test_ipv4_mapped_addresses(self) -> None:
        for number in range(FAILURES):
            self.identify(basic("reader", f"{number}"), "::ffff:192.0.2.7")
        self.assertIsInstance(self.identify(READER, "192.0.2.7"), TooManyFailures)
        self.assertEqual(self.identify(READER, "::ffff:192.0.2.8").name, "reader")

    def test_invalid_addresses(self) -> None:
        for number in range(FAILURES):
            self.identify(basic("reader", f"{number}"), "x" * 1000)
        self.assertIsInstance(self.identify(READER, "x" * 1000), TooManyFailures)
        self.assertEqual(list(self.guard._failures.until), ["x" * 64])

    @given(st.binary(max_size=400))
    def test_any_bytes_as_credentials(self, header: bytes) -> None:
        for shown in (header, b"Basic " + header, b"Bearer " + header):
            found = credentials_of(shown)
            self.assertTrue(found is None or 0 < len(found[1]) <= 256)
        encoded = b"Basic " + base64.b64encode(header)
        found = credentials_of(encoded)
        if found is not None:
            self.assertEqual(found[0].encode() + b":" + found[1], header)

    @pytest.mark.slow
    def test_memory_is_bounded(self) -> None:
        self.guarded.beside = Beside()
        self.guard.in_thread = lambda work: self.beside.run(lambda: False)
        for number in range(2 * MAX_ADDRESSES):
            address = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
            self.identify(basic("reader", f"{number}"), address)
        self.assertEqual(len(self.guard._failures.until), MAX_ADDRESSES)
        self.assertEqual(len(self.guard._wrong), MAX_REMEMBERED)
        self.assertEqual(len(self.guard._checking), 0)
        self.guard.in_thread = lambda work: self.beside.run(lambda: True)
        for number in range(2 * MAX_REMEMBERED):
            self.assertIsInstance(
                self.identify(basic("reader", f"right {number}")), Principal
            )
        self.assertEqual(len(self.guard._right), MAX_REMEMBERED)

    def test_secrets_are_neither_logged_nor_stored(self) -> None:
        said: list[str] = []
        self.guard._warnings.log = type(
            "Log", (), {"warn": lambda self, form, text: said.append(text)}
        )()
        self.identify(basic("reader", "hunter2"))
        self.identify(b"Bearer hunter2")
        [text] = said
        self.assertIn("192.0.2.1 has shown a wrong secret for the name 'reader'", text)
        kept = repr(
            (self.guard._right, self.guard._wrong, self.guard._failures.until, text)
        )
        self.assertNotIn("hunter2", kept)

    def test_a_secret_in_the_place_of_the_name_is_not_logged(self) -> None:
        said: list[str] = []
        self.guard._warnings.log = type(
            "Log", (), {"warn": lambda self, form, text: said.append(text)}
        )()
        self.identify(basic("hunter2", "reader"))
        [text] = said
        self.assertIn("a wrong secret for an unknown name", text)
        self.assertNotIn("hunter2", text)

    def test_reprs_contain_no_secrets(self) -> None:
        self.guard._key = b"the key of hashes"
        call = ApiRequest(b"GET", b"/k", {}, {"authorization": "hunter2"}, Deferred)
        shown = repr((self.guard, self.guard.access, call))
        assert self.guard.access is not None
        [user] = [u for u in self.guard.access.users.values() if u.principal.admin]
        assert user.hashed is not None
        for secret in (b"the key of hashes", user.hashed.hash, "hunter2"):
            self.assertNotIn(repr(secret)[2:-1], shown)
