"""Runs the real Snakemake, from `scripts/setup snakemake`, in forks of a process that has imported it."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from tests.reference.files import launcher
from tests.reference.files.installation import Command
from tests.support.servers.reaper import HOME_VARIABLE

_PYTHON = Path(__file__).parents[3] / ".warrener/snakemake/bin/python"
# With these options, Snakemake continues after a failure and after an interruption, as Warrener does.
_OPTIONS = ("--cores", "2", "--scheduler", "greedy", "--keep-going", "--rerun-incomplete")


class SnakemakeRunner(ExitStack):
    """Runs one command at a time. Its log and Snakemake's home directory are in `directory`."""

    def __init__(self, directory: Path, timeout_s: float) -> None:
        super().__init__()
        self._log, self._timeout_s = directory / "snakemake.log", timeout_s
        self._env = {
            "HOME": str(directory / "snakemake-home"),
            HOME_VARIABLE: os.environ.get(HOME_VARIABLE, ""),
            "PATH": "/usr/local/bin:/usr/bin:/bin",
            "LANG": "C.UTF-8",
        }
        self._command: Command | None = None
        argv, pipe = [str(_PYTHON), "-P", launcher.__file__, "snakemake"], subprocess.PIPE
        process = subprocess.Popen(argv, stdin=pipe, stdout=pipe, cwd=directory, env=self._env)
        self._launcher = self.enter_context(process)
        self.callback(self._end_command)

    def start(self, arguments: Sequence[str], root: Path) -> Command:
        """Start Snakemake in a project's directory."""
        self._end_command()
        self._log.write_text("")
        request = {"arguments": [*_OPTIONS, *arguments], "cwd": str(root), "env": self._env}
        assert self._launcher.stdin
        assert self._launcher.stdout
        line = json.dumps(request | {"log": str(self._log), "umask": 0o022})
        os.write(self._launcher.stdin.fileno(), line.encode() + b"\n")
        self._command = Command(self._launcher.stdout.fileno(), self._log, self._timeout_s)
        return self._command

    def _end_command(self) -> None:
        if self._command:
            self._command.send_signal(signal.SIGKILL)
            self._command.wait()
