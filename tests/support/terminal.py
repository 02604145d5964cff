"""A terminal: commands as people type them, beside a real `warrener up`."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Self

WARRENER = str(Path(sys.executable).with_name("warrener"))
_EXCLUDED_VARIABLES = (
    "WARRENER_",
    "PYTHONUNBUFFERED",  # unbuffered by chance, a screen that comes too late is not seen
    "COLUMNS",  # lines would be cut
)


@dataclass(frozen=True)
class Terminal:
    """A folder with files, and the environment of a `warrener up` in it."""

    directory: Path
    environment: dict[str, str]

    @classmethod
    def create(cls, directory: Path, **settings: str) -> Self:
        """Return a terminal in a folder, whose deployment keeps its state there."""
        clean = {name: value for name, value in os.environ.items() if not name.startswith(_EXCLUDED_VARIABLES)}
        ours = {"WARRENER_STATE": str(directory / "state"), "WARRENER_HONOUR_LOAD": "false", "TERM": "xterm"}
        return cls(directory, clean | ours | settings)

    def run(self, *args: str, **env: str) -> subprocess.CompletedProcess[str]:
        """Type a command; `given` are further variables."""
        return subprocess.run(
            [WARRENER, *args], cwd=self.directory, env=self.environment | env, capture_output=True, text=True,
            timeout=90, stdin=subprocess.DEVNULL, check=False,
        )  # fmt: skip

    def check_output(self, *args: str) -> str:
        """Type a command that must succeed; return what it prints."""
        done = self.run(*args)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def submit(self, file: str, *args: str) -> str:
        """Submit a workflow; return what the command prints, which begins with the id of the run."""
        return self.check_output("submit", file, *args).strip()

    def start(self, *args: str) -> subprocess.Popen[str]:
        """Start a command that goes on."""
        return subprocess.Popen(
            [WARRENER, *args], cwd=self.directory, env=self.environment, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, text=True,
        )  # fmt: skip

    @contextmanager
    def run_up(self, *options: str) -> Iterator[str]:
        """Run `warrener up`, and lend what it said until it was ready; it must end in order."""
        up = self.start("up", *options)
        try:
            yield wait_until_ready(up)
        finally:
            up.send_signal(signal.SIGINT)
            try:
                rest, _ = up.communicate(timeout=60)
            except subprocess.TimeoutExpired:
                up.kill()
                up.communicate()
                raise
        assert up.returncode == 0, rest
        assert "Stopping" in rest
        assert not (self.directory / "state/gateway.sock").exists()


def wait_until_ready(up: subprocess.Popen[str]) -> str:
    """Wait until a `warrener up` is ready, and return what it has said."""
    assert up.stdout is not None
    screen = ""
    while "Ctrl-C stops it" not in screen:
        line = up.stdout.readline()
        assert line, f"`up` ended: {screen}"
        screen += line
    return screen
