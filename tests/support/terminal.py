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
_NOT_OURS = (
    "WARRENER_",
    "PYTHONUNBUFFERED",  # unbuffered by chance, a screen that comes too late is not seen
    "COLUMNS",  # lines would be cut
)


@dataclass(frozen=True)
class Terminal:
    """A folder with files, and the environment of a `warrener up` in it."""

    folder: Path
    environment: dict[str, str]

    @classmethod
    def at(cls, folder: Path, **settings: str) -> Self:
        """Return a terminal in a folder, whose deployment keeps its state there."""
        clean = {name: value for name, value in os.environ.items() if not name.startswith(_NOT_OURS)}
        ours = {"WARRENER_STATE": str(folder / "state"), "WARRENER_HONOUR_LOAD": "false", "TERM": "xterm"}
        return cls(folder, clean | ours | settings)

    def types(self, *words: str, **given: str) -> subprocess.CompletedProcess[str]:
        """Type a command; `given` are further variables."""
        return subprocess.run(
            [WARRENER, *words], cwd=self.folder, env=self.environment | given, capture_output=True, text=True,
            timeout=90, stdin=subprocess.DEVNULL, check=False,
        )  # fmt: skip

    def gets(self, *words: str) -> str:
        """Type a command that must succeed; return what it prints."""
        done = self.types(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def submits(self, file: str, *words: str) -> str:
        """Submit a workflow; return what the command prints, which begins with the id of the run."""
        return self.gets("submit", file, *words).strip()

    def starts(self, *words: str) -> subprocess.Popen[str]:
        """Start a command that goes on."""
        return subprocess.Popen(
            [WARRENER, *words], cwd=self.folder, env=self.environment, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, text=True,
        )  # fmt: skip

    @contextmanager
    def beside_up(self, *options: str) -> Iterator[str]:
        """Run `warrener up`, and lend what it said until it was ready; it must end in order."""
        up = self.starts("up", *options)
        try:
            yield until_ready(up)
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
        assert not (self.folder / "state/gateway.sock").exists()


def until_ready(up: subprocess.Popen[str]) -> str:
    """Wait until a `warrener up` is ready, and return what it has said."""
    assert up.stdout is not None
    screen = ""
    while "Ctrl-C stops it" not in screen:
        line = up.stdout.readline()
        assert line, f"`up` ended: {screen}"
        screen += line
    return screen
