"""The values of secrets, each a file in the folder WARRENER_SECRETS."""

from __future__ import annotations

import os
from pathlib import Path

from warrener.core.credentials import REFERENCE, SECRET_NAME, SECRET_RULE
from warrener.core.errors import Cause, TaskFailed
from warrener.fs.safe_io import open_regular

_MAX_BYTES = 64 * 1024


def fetch(reference: str, folder: Path, reader: str = "worker") -> str:
    """Return the value of `secret://name`: the content of that file, without a newline at its end.

    Raises TaskFailed(REFUSED), naming the secret and never its value.
    """
    name = reference.removeprefix(REFERENCE)
    if not SECRET_NAME.fullmatch(name):
        raise _refused(name, SECRET_RULE)
    try:
        found = open_regular(folder / name)
    except FileNotFoundError as error:
        raise _refused(name, f"there is no such file in the folder WARRENER_SECRETS of this {reader}") from error
    except OSError as error:
        raise _refused(name, f"this {reader} cannot read it in its folder of secrets ({error.strerror})") from error
    with found as file:
        if os.fstat(file.fileno()).st_mode & 0o077:
            raise _refused(name, "only its owner may be able to read it: chmod 600")
        value = file.read(_MAX_BYTES + 1).removesuffix(b"\n")
    if not value or len(value) > _MAX_BYTES or b"\0" in value:
        raise _refused(name, f"it must have 1 to {_MAX_BYTES} bytes and no NUL")
    return os.fsdecode(value)


def _refused(name: str, why: str) -> TaskFailed:
    return TaskFailed(Cause.REFUSED, f"the secret {name[:80]!r}: {why}")
