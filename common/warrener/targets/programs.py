"""Identifies the programs that a job's shell would find on `PATH`.

This module also runs on the hosts of jobs, where it can import only the standard library.
"""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from warrener.files.digests import DigestCache, lock
from warrener.fs.safe_io import open_regular_file
from warrener.targets.host_checks import get_base_env

_SETUP_TIMEOUT_S = 60.0
_SETUP_INTERVAL_S = 60.0
"""How long the search path after a target's setup is remembered. Loading modules for every job would be slow."""


def hash_programs(names: Sequence[str], path: str, setup: Sequence[str], digests: DigestCache) -> dict[str, str]:
    """Return the digest of each of the named programs that this host has. This blocks.

    Args:
        names: Words without a slash.
        path: The search path with which the job starts. If it is empty, that of this process applies.
        setup: The command prefix that runs the target's `init` lines and loads its modules, if it has any.
        digests: The remembered digests.
    """
    path, found = path or get_base_env(inherit_all=False)["PATH"], {}
    if setup:
        with lock(tuple(setup)):
            path = _get_path_after(tuple(setup), path, time.monotonic() // _SETUP_INTERVAL_S)
    for name in names:
        with suppress(OSError, ValueError):
            if (program := shutil.which(name, path=path)) and program.startswith("/"):
                with open_regular_file(Path(program).resolve()) as file:
                    found[name] = digests.get_digest(file.fileno())
    return found


@lru_cache(maxsize=32)
def _get_path_after(setup: tuple[str, ...], path: str, _interval: float) -> str:
    """Return the search path that a setup leaves, or `path` if it fails, as it may on a cluster's login node."""
    with suppress(OSError, subprocess.SubprocessError):
        output = subprocess.check_output(  # noqa: S603 - only administrators write a setup
            [*setup, "/bin/sh", "-c", r'printf "\n%s" "$PATH"'],
            env=get_base_env(inherit_all=True) | {"PATH": path},
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            timeout=_SETUP_TIMEOUT_S,
        )
        return output.decode(errors="surrogateescape").rpartition("\n")[2]
    return path
