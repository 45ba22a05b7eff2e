"""
The judges' cases that may fail on kvdb, each with its reason.

docs/reference/etcd-api.md describes the differences.  A test that only fails now and
then does not belong here, because a failure is repeated once.
"""

from typing import Final

_NO_QUOTA: Final = "kvdb has no quota on the size of the store."
_LEARNER: Final = "A learner of kvdb serves all requests."
_FRAGMENTS: Final = (
    "It expects 10 MiB of past changes in one response; kvdb sends up to 1 MiB in each."
)
_IN_PROCESS: Final = (
    "It needs the server inside the test's process, and fails on a separate etcd too."
)
_STREAMS: Final = "kvdb ignores --max-concurrent-streams."

PYTHON_ETCD3: Final = {
    "tests/test_etcd3.py::TestClient::test_user_pwd_auth": (
        "It patches a module that does not exist, before it reaches any server."
    ),
}

CLIENTV3: Final = {
    "TestKVPutError": _NO_QUOTA,
    "TestKVForLearner": _LEARNER,
    "TestBalancerSupportLearner": _LEARNER,
    "TestWatchFragmentDisable": _FRAGMENTS,
    "TestWatchFragmentDisableWithGRPCLimit": _FRAGMENTS,
    "TestWatchFragmentEnable": _FRAGMENTS,
    "TestWatchFragmentEnableWithGRPCLimit": _FRAGMENTS,
    "TestMaintenanceSnapshotErrorInflight": _IN_PROCESS,
    "TestWatchCancelOnServer": _IN_PROCESS,
    "TestWatchWithProgressNotify": _IN_PROCESS,
    "TestWatchWithProgressNotifyNoEvent": _IN_PROCESS,
    "TestWatchResumeInitRev": "It skips itself if the watch reconnects quickly.",
}

E2E: Final = {
    "TestCtlV3Alarm": _NO_QUOTA,
    "TestCtlV3GetFormat": "It expects the id that etcd would give the cluster.",
    "TestCtlV3GetRevokedCRL": "kvdb does not read revocation lists.",
    "TestCtlV3Migrate": "It needs the API of etcd v2, and fails on etcd 3.4 too.",
    "TestV3CurlCipherSuitesValid": "It expects a metric that says 'etcd 3.4.23'.",
    "TestV3Curl_MaxStreams_ReachLimit_NoTLS_Small": _STREAMS,
    "TestV3Curl_MaxStreams_ReachLimit_NoTLS_Medium": _STREAMS,
    "TestV3Curl_MaxStreams_ReachLimit_TLS_Small": _STREAMS,
    "TestV3Curl_MaxStreams_ReachLimit_TLS_Medium": _STREAMS,
}
