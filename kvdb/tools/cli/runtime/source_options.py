"""The option shared by all commands that read a backup or the files of etcd."""

from __future__ import annotations

import click

hash_option = click.option(
    "--skip-hash-check",
    is_flag=True,
    help="Accept a copy of etcd's member/snap/db, which has no checksum.",
)
