"""
The release of etcd that a member reports.
"""

from __future__ import annotations

import re
from typing import Final

VERSION: Final = "3.6.16"
"""
The release of etcd that a member reports by default: the newest whose API kvdb serves,
apart from the documented differences.

Programs act on this number.  The Go client with `RejectOldCluster` accepts only its own
minor release and the one before, Kubernetes requests the progress of watches from
3.5.13 on, and kubeadm has a minimum that rises with its releases.
"""


def cluster_version(version: str) -> str:
    """Return `version` with 0 as its patch number, as etcd reports it for a cluster."""
    return version.rpartition(".")[0] + ".0"


def parse_version(text: str) -> str:
    """
    Validate the version of etcd that a member is to report.  Some clients accept
    nothing but three numbers.

    @raise ValueError: `text` is not a release of etcd v3.
    """
    if not re.fullmatch(r"3(\.(0|[1-9][0-9]{0,2})){2}", text):
        raise ValueError(f"{text!r} is not a release of etcd v3, such as {VERSION}")
    return text
