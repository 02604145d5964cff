"""Identifies the programs that a job's shell would find on `PATH`.

This module also runs on the hosts of jobs, where it can import only the standard library.
"""

from __future__ import annotations

import os
import subprocess
import threading
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache

from warrener.core.shell_and_paths import find_program
from warrener.files.base import Program
from warrener.files.digests import DigestCache, get_stamp, is_settled
from warrener.fs.safe_io import open_regular_fd
from warrener.targets.host_checks import get_base_env

VENV_CONFIG = "pyvenv.cfg"
CONDA_RECORDS = "conda-meta"
_SETUP_TIMEOUT_S = 60.0


def hash_programs(
    names: Sequence[str], path: str, setup: Sequence[str], digests: DigestCache, first_dir: str = ""
) -> dict[str, Program]:
    """Return each of the named programs that this host has. This blocks.

    Args:
        names: Words without a slash.
        path: The search path with which the job starts. If it is empty, that of this process applies.
        setup: The command prefix that runs the target's `init` lines and loads its modules, if it has any.
        digests: The worker's remembered digests.
        first_dir: A directory that the job puts at the front of its search path after the setup.
    """
    path = path or get_base_env(inherit_all=False)["PATH"]
    found = {}
    if setup:
        path = _get_path_probe(tuple(setup), path).read()
    if first_dir:
        path = f"{first_dir}:{path}"
    for name in names:
        with suppress(OSError, ValueError):
            program = find_program(name, path)
            if program.startswith("/"):
                file = os.path.realpath(program) if os.path.islink(program) else program
                prefix = os.path.dirname(os.path.dirname(program))
                found[name] = Program(hash_file(file, digests), prefix if is_environment(prefix) else "")
    return found


def is_environment(prefix: str) -> bool:
    """Return whether a directory is a virtual environment or a conda environment. This blocks."""
    return any(os.path.lexists(f"{prefix}/{name}") for name in (VENV_CONFIG, CONDA_RECORDS))


def hash_file(path: str, digests: DigestCache) -> str:
    """Return the digest of a file that many jobs use, or raise `OSError`. This blocks."""
    # Opening a file makes an NFS client ask the server for its current status.
    with open_regular_fd(path) as file:
        stats = os.fstat(file)
    compute = _hash_file if is_settled(stats) else _hash_file.__wrapped__
    return compute(path, get_stamp(stats), digests)


@lru_cache(maxsize=4096)
def _hash_file(path: str, _stamp: str, digests: DigestCache) -> str:
    with open_regular_fd(path) as file:
        return digests.get_digest(file)


class _PathProbe:
    """Finds the search path that a setup leaves.

    A setup can read any file, so its result is never remembered. It can also be slow, so all callers that are
    waiting when it starts share its result.
    """

    def __init__(self, setup: tuple[str, ...], path: str) -> None:
        self._setup = setup
        self._path = path
        self._lock = threading.Lock()
        self._starts = 0
        self._result = path

    def read(self) -> str:
        starts = self._starts
        with self._lock:
            if self._starts == starts:
                self._starts += 1
                self._result = _get_path_after(self._setup, self._path)
            return self._result


_get_path_probe = lru_cache(maxsize=32)(_PathProbe)


def _get_path_after(setup: tuple[str, ...], path: str) -> str:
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
