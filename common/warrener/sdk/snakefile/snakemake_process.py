"""Finds and starts Snakemake, and talks to its `warrener.sdk.snakefile.executor`."""

from __future__ import annotations

import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from importlib.machinery import PathFinder
from pathlib import Path
from typing import Any, TypedDict

from warrener.sdk.redaction import SecretRedactor
from warrener.sdk.snakefile.envvars import select_secrets

LINK_VARIABLE = "WARRENER_SNAKEMAKE_LINK"
MISSING_MESSAGE = (
    "Snakemake is not installed in the project's environment; run `pip install snakemake` there, or add snakemake to "
    "the project's uv.lock or pixi.lock"
)
EXECUTOR_OPTION = "--executor=warrener-run"
_OLDEST_VERSION = (9, 13, 5)
_TAIL_LINES = 60
_ERROR_PATTERN = re.compile(r"^(\w+(Error|Exception)\b|Error in |snakemake: error:)", re.MULTILINE)
_USAGE_START = "usage: snakemake"
_DRAIN_TIMEOUT_S = 5.0
"""How long to wait for the end of the output, which a background process of a local rule may keep open."""


class JobRequest(TypedDict):
    """A job that Snakemake wants to be run."""

    fingerprint: str
    rule: str
    wildcards: list[str]
    python: str
    fields: dict[str, Any]
    """The result of `convert_resources`."""


def find_snakemake() -> list[str]:
    """Return the command of this Python's Snakemake, or else of the one on `PATH`. Raise `RuntimeError` if none."""
    if (spec := PathFinder.find_spec("snakemake")) and spec.origin:  # A plain directory has no origin.
        return [sys.executable, "-m", "snakemake"]
    if program := shutil.which("snakemake"):
        return [program]
    raise RuntimeError(MISSING_MESSAGE)


def describe_unsupported(version: str) -> str:
    """Return an error message if Warrener cannot use a version of Snakemake."""
    found = re.match(r"(\d+)\.(\d+)\.(\d+)", version)
    if found is None or tuple(map(int, found.groups())) >= _OLDEST_VERSION:
        return ""
    oldest = ".".join(map(str, _OLDEST_VERSION))
    return f"Warrener needs Snakemake {oldest} or later, but found {version}; run `pip install -U snakemake`"


def build_variables(variables: Mapping[str, str], host_cores: int | None, **settings: object) -> dict[str, str]:
    """Return the environment of a Snakemake that is to load the executor, whose `connect` reads the settings."""
    earlier = variables.get("PYTHONPATH", "")
    return {
        **variables,
        "PYTHONPATH": os.pathsep.join(filter(None, [str(Path(__file__).parent / "plugin"), earlier])),
        LINK_VARIABLE: json.dumps({"python_path": earlier, "host_cores": host_cores, **settings}),
    }


class SnakemakeProcess:
    """A running Snakemake, whose output is copied to this process's.

    An error from before its first job is held back, because it becomes the message of the run's failure.

    Args:
        program: The result of `find_snakemake`.
        args: Its arguments.
        host_cores: That attribute of its `SnakemakeCommand`.
        session: The directory for its job scripts.
        lock: A descriptor that stays open for as long as it lives.

    Attributes:
        has_ended: Whether it has closed its socket.
        has_started: Whether it has accepted its options and the Snakefile, and has locked the directory.
    """

    def __init__(
        self, program: Sequence[str], args: Sequence[str], host_cores: int | None, session: Path, lock: int
    ) -> None:
        self.has_ended = False
        self.has_started = False
        self._held: list[str] = []
        self._output_lock = threading.Lock()
        self._program = program
        self._socket, theirs = socket.socketpair()
        self._received = b""
        self._tail = deque[str](maxlen=_TAIL_LINES)
        self._redactor = SecretRedactor(())
        with theirs:
            self._process = subprocess.Popen(  # noqa: S603
                [*program, EXECUTOR_OPTION, *args],
                env=build_variables(os.environ, host_cores, link=[theirs.fileno(), str(session)]),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                pass_fds=(theirs.fileno(), lock),
                start_new_session=True,
            )
        self._copier = threading.Thread(target=self._copy_output, daemon=True)
        self._copier.start()

    def note_start(self, envvars: Iterable[str]) -> None:
        """Show all further output, except for the values of some environment variables."""
        self._redactor = SecretRedactor(select_secrets(os.environ.get(name, "") for name in envvars))
        self.has_started = True
        self._release_output()

    def receive(self, timeout_s: float) -> list[dict[str, Any]]:
        """Return the messages that arrive first within a time."""
        has_exited = self._process.poll() is not None  # A forked child may keep the socket open.
        data = b""
        if select.select([self._socket], [], [], 0 if has_exited else timeout_s)[0]:
            with suppress(ConnectionError):
                data = self._socket.recv(1 << 24)
            has_exited = True
        self.has_ended = has_exited and not data
        *lines, self._received = (self._received + data).split(b"\n")
        return [json.loads(line) for line in lines]

    def report(self, fingerprint: str, error: str | None) -> None:
        """Tell it that a job has ended."""
        with suppress(ConnectionError):
            self._socket.sendall(json.dumps([fingerprint, error]).encode() + b"\n")

    def stop(self) -> int:
        """Kill it and its local rules, unless it has ended by itself. Return its exit code, or its negated signal."""
        if self.has_ended:
            self._process.wait()
        if self._process.returncode is None or self._process.returncode < 0:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGKILL)
        code = self._process.wait()
        self._socket.close()
        self._copier.join(_DRAIN_TIMEOUT_S)
        if code <= 0:
            self._release_output()
        return code

    def describe_failure(self) -> str:
        """Return why it has failed, after `stop`."""
        output = "".join(self._held or self._tail).strip()
        output = output[found.start() :] if (found := _ERROR_PATTERN.search(output)) else output
        if "--executor" in output:  # Versions before 8 have no such option.
            version = subprocess.run([*self._program, "--version"], capture_output=True, text=True, check=False)  # noqa: S603
            if problem := describe_unsupported(version.stdout.strip()):
                return problem
        return f"Snakemake has failed: {output}" if self.has_started else output

    def _copy_output(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                text = self._redactor.redact_text(line.decode(errors="replace"))
                self._tail.append(text)
                with self._output_lock:
                    is_error = text.startswith(_USAGE_START) or _ERROR_PATTERN.match(text)
                    if self._held or (is_error and not self.has_started):
                        self._held.append(text)
                    else:
                        sys.stderr.write(text)

    def _release_output(self) -> None:
        with self._output_lock:
            sys.stderr.write(self._redactor.redact_text("".join(self._held)))
            self._held.clear()
