"""Reads the password with which Bitnami's image of etcd turns on accounts."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Final

from kvdb.common.saved_text import read_secret_file, typed_path
from kvdb.core.access.secrets import MAX_SECRET_BYTES
from kvdb.server.etcd_command.flags import FlagError

ROOT_PASSWORD: Final = "ETCD_ROOT_PASSWORD"
ROOT_PASSWORD_FILE: Final = f"{ROOT_PASSWORD}_FILE"


def read_root_password(environment: Mapping[str, str]) -> bytes:
    """
    Return the password of `root` that the variables give; empty if neither is set.

    @raise FlagError: the password is unusable, so that the member would be open or
        nobody could log in.
    """
    origin, text = ROOT_PASSWORD, environment.get(ROOT_PASSWORD, "")
    if path := environment.get(ROOT_PASSWORD_FILE):
        if text:
            raise FlagError(f"set only one of {ROOT_PASSWORD} and {ROOT_PASSWORD_FILE}")
        origin = f"{ROOT_PASSWORD_FILE}: {path}"
        try:
            text = read_secret_file(typed_path(path))
        except (OSError, ValueError) as error:
            why = error.strerror if isinstance(error, OSError) else error
            raise FlagError(f"{origin} cannot be read: {why}") from None
        if not text:
            raise FlagError(f"{origin} is empty: write the password of root into it")
    password = os.fsencode(text)
    if len(password) > MAX_SECRET_BYTES:
        raise FlagError(f"{origin}: a password has at most {MAX_SECRET_BYTES} bytes")
    return password
