"""Encoding of reports."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.peer.framing import ProtocolError
from kvdb.core.peer.report import (
    ROLES,
    HistoryReport,
    MemberReport,
    decode_report,
    encode_report,
)

U64 = st.integers(0, 2**64 - 1)
TEXT = st.text(st.characters(min_codepoint=32, max_codepoint=126), max_size=60)
REPORTS = st.builds(
    MemberReport,
    role=st.sampled_from(ROLES),
    term=U64,
    leader=U64,
    commit_index=U64,
    applied_index=U64,
    last_index=U64,
    revision=U64,
    store_bytes=U64,
    log_bytes=U64,
    version=TEXT,
    client_url=TEXT,
    links=st.lists(U64, max_size=9).map(tuple),
    windows=st.lists(st.tuples(U64, U64), max_size=9).map(tuple),
    takes_writes=st.booleans(),
    syncs_first=st.booleans(),
    conditions=st.integers(0, 2**32 - 1),
    access_digest=U64,
    time_ms=st.integers(0, 2**63 - 1),
    options=st.sampled_from([(), (("tick", 1),)]),
    history=st.builds(HistoryReport, U64, U64),
    leader_priority=st.integers(0, 2**32 - 1),
    chosen_term=U64,
    checksums=st.lists(st.tuples(U64, U64), max_size=6).map(tuple),
)


class ReportTests(SynchronousTestCase):
    """See kvdb.core.peer.report."""

    @given(REPORTS, st.binary(max_size=20))
    def test_round_trip(self, report: MemberReport, later: bytes) -> None:
        self.assertEqual(decode_report(encode_report(report)), report)
        self.assertEqual(decode_report(encode_report(report) + later), report)

    @given(REPORTS)
    def test_release_0_11_0_may_omit_the_priority(self, report: MemberReport) -> None:
        report = evolve(report, leader_priority=0, chosen_term=0, checksums=())
        self.assertEqual(decode_report(encode_report(report)[:-13]), report)

    @given(REPORTS)
    def test_release_0_12_0_omits_the_checksums(self, report: MemberReport) -> None:
        report = evolve(report, checksums=())
        self.assertEqual(decode_report(encode_report(report)[:-1]), report)

    @given(REPORTS, st.data())
    def test_truncated_reports_are_refused(
        self, report: MemberReport, data: st.DataObject
    ) -> None:
        body = encode_report(report)
        cut = data.draw(st.integers(0, len(body) - 14 - 16 * len(report.checksums)))
        with self.assertRaises(ProtocolError):
            decode_report(body[:cut])

    @given(st.binary(max_size=200))
    def test_any_bytes_decode_or_are_refused(self, body: bytes) -> None:
        try:
            decode_report(body)
        except ProtocolError:
            pass

    def test_long_fields_are_truncated(self) -> None:
        report = MemberReport(
            role="leader",
            term=1,
            leader=2,
            commit_index=3,
            applied_index=4,
            last_index=5,
            revision=6,
            store_bytes=7,
            log_bytes=8,
            version="v" * 400,
            client_url="u" * 400,
            links=(1,) * 300,
        )
        read = decode_report(encode_report(report))
        self.assertEqual((len(read.version), len(read.links)), (255, 255))
