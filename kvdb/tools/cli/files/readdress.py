"""`readdress`: new addresses for the members of a stopped cluster."""

from __future__ import annotations

import click

from kvdb.tools.cli.runtime.console import DONE
from kvdb.tools.cli.runtime.offline_command import (
    cluster_option,
    is_json,
    json_option,
    offline_command,
    print_result,
)
from kvdb.tools.cli.runtime.options import FILE_NAME
from kvdb.tools.offline.files import real_filesystem
from kvdb.tools.offline.readdress import readdress as give


@click.command(
    "readdress",
    epilog="Data and cluster id are kept.  To correct a mistake, run it again "
    "before you start the member.  With https:// peer URLs, each member "
    "needs a certificate for its new host.  To move one member of a running"
    ' cluster, use "member update".',
)
@click.option(
    "--data-dir", type=FILE_NAME, required=True, help="The member's data directory."
)
@cluster_option
@json_option
@offline_command
def readdress(data_dir: str, cluster: dict[int, str], as_json: bool) -> int:
    """
    Give the members of a stopped cluster new peer URLs.

    Run it on every member's data directory, as that directory's owner, with the same
    --cluster.
    """
    made = give(real_filesystem(), data_dir, cluster)
    print_result(
        {
            "data_dir": data_dir,
            "cluster_id": f"{made.cluster_id:016x}",
            "id": made.node_id,
            "members": [f"{node}={made.urls[node]}" for node in sorted(made.urls)],
        },
        is_json(as_json),
    )
    return DONE
