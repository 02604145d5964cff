"""Finds the Python interpreter for an environment, and the properties that decide which hosts can share it."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from warrener.core.errors import FailureCause, TaskFailedError

_PROBE_SCRIPT = """
import importlib.util, json, os, platform, sys, sysconfig
print(json.dumps({
    "executable": os.path.realpath(sys.executable),
    "implementation": sys.implementation.name,
    "version": platform.python_version(),
    "platform": sysconfig.get_platform(),
    "libc": os.confstr("CS_GNU_LIBC_VERSION") if "CS_GNU_LIBC_VERSION" in os.confstr_names else None,
    "ensurepip": importlib.util.find_spec("ensurepip") is not None,
}))
"""
_PROBE_TIMEOUT_S = 20.0


@dataclass(frozen=True, slots=True)
class PythonInterpreter:
    """A Python interpreter on this host.

    `platform` is a JSON text with everything that an environment depends on other than its spec.
    """

    executable: str
    version: str
    platform: str
    has_ensurepip: bool

    @property
    def minor(self) -> str:
        """The major and minor version, as used in directory names, for example `3.11`."""
        return ".".join(self.version.split(".")[:2])


async def find_python(
    version: str | None, environ: Mapping[str, str], worker_python: str | None = None
) -> PythonInterpreter:
    """Find an installed Python interpreter. Interpreters are never downloaded.

    Args:
        version: A version such as `3.11` or `3.11.2`, or `None` for the worker's own interpreter.
        environ: The environment variables whose `PATH` is searched.
        worker_python: The worker's own interpreter, which is tried after those on `PATH`.

    Raises:
        TaskFailedError: If there is no matching interpreter. The cause is `ENV`.
    """
    # Inside a venv, sys.executable points into that venv. Use the base interpreter, because an environment must outlive
    # the worker's venv.
    worker_python = worker_python or str(getattr(sys, "_base_executable", sys.executable))
    if version is None:
        found = await _probe_interpreter(worker_python)
        if found is None:
            raise TaskFailedError(
                FailureCause.ENV, f"the worker's own Python, {worker_python}, does not run: restart the worker"
            )
        return found
    for candidate in (*_iter_path_candidates(version, environ), worker_python):
        found = await _probe_interpreter(candidate)
        if found is not None and f"{found.version}.".startswith(f"{version}."):
            return found
    raise TaskFailedError(
        FailureCause.ENV,
        f"there is no Python {version} on this host: install python{version} on the worker's PATH,"
        " or choose another `python`; warrener downloads no interpreters",
    )


def _iter_path_candidates(version: str, environ: Mapping[str, str]) -> Iterator[str]:
    numbers = version.split(".")
    for length in range(len(numbers), 0, -1):
        name = "python" + ".".join(numbers[:length])
        for directory in environ.get("PATH", os.defpath).split(os.pathsep):
            if found := shutil.which(name, path=directory or "."):
                yield found


async def _probe_interpreter(executable: str) -> PythonInterpreter | None:
    """Run an interpreter to get its properties.

    Returns `None` if it fails or times out, as the shims of Python version managers sometimes do.
    """
    try:
        process = await asyncio.create_subprocess_exec(
            executable,
            "-I",
            "-S",
            "-c",
            _PROBE_SCRIPT,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
        )
    except OSError:
        return None
    try:
        async with asyncio.timeout(_PROBE_TIMEOUT_S):
            output, _ = await process.communicate()
    except TimeoutError:
        return None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode != 0:
        return None
    info = json.loads(output)
    has_ensurepip = info.pop("ensurepip")
    return PythonInterpreter(info["executable"], info["version"], json.dumps(info, sort_keys=True), has_ensurepip)
