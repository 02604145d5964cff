"""Run CLI commands as a user would type them, against a real `warrener up`."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

WARRENER = str(Path(sys.executable).with_name("warrener"))
_EXCLUDED_VARIABLES = (
    "WARRENER_",
    "PYTHONUNBUFFERED",  # Unbuffered output would hide a missing flush.
    "COLUMNS",  # Output lines would be truncated.
)


@dataclass(frozen=True)
class Terminal:
    """A working directory, and the environment for running `warrener up` and other commands in it."""

    directory: Path
    environment: dict[str, str]

    @classmethod
    def create(cls, directory: Path, **settings: str) -> Self:
        """Create a terminal whose installation keeps its state in `directory`."""
        clean = {name: value for name, value in os.environ.items() if not name.startswith(_EXCLUDED_VARIABLES)}
        ours = {"WARRENER_STATE": str(directory / "state"), "WARRENER_LOAD_THROTTLE": "false", "TERM": "xterm"}
        return cls(directory, clean | ours | {"WARRENER_IDLE_TIMEOUT": "0"} | settings)

    def run(self, *args: str, typed: str = "", **env: str) -> subprocess.CompletedProcess[str]:
        """Run a `warrener` command with `typed` as its input. `env` holds additional environment variables."""
        return subprocess.run(
            [WARRENER, *args], cwd=self.directory, env=self.environment | env, capture_output=True, text=True,
            timeout=240, input=typed, check=False,
        )  # fmt: skip

    def check_output(self, *args: str) -> str:
        """Run a `warrener` command that must succeed, and return its output."""
        done = self.run(*args)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def submit(self, file: str, *args: str) -> str:
        """Submit a workflow and return the command's output, which starts with the run ID."""
        return self.check_output("submit", file, *args).strip()

    def start(self, *args: str) -> subprocess.Popen[str]:
        """Start a long-running `warrener` command without waiting for it."""
        return subprocess.Popen(
            [WARRENER, *args], cwd=self.directory, env=self.environment, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, text=True,
        )  # fmt: skip

    @contextmanager
    def start_until(self, text: str, *args: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
        """Start a command, and yield it with its output once that contains `text`."""
        with self.start(*args) as process:
            try:
                assert process.stdout is not None
                seen = ""
                while text not in seen:
                    line = process.stdout.readline()
                    assert line, seen
                    seen += line
                yield process, seen
            finally:
                process.kill()

    @contextmanager
    def run_up(self, *options: str) -> Iterator[str]:
        """Run `warrener up` and yield its startup output. On exit, check that it shuts down gracefully."""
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


def type_into(argv: Sequence[str], prompt: str, lines: Sequence[str], **options: Any) -> tuple[int, str]:
    """Run a command on a real terminal, type one line after each prompt, and return its exit code and the screen."""
    keyboard, terminal = os.openpty()
    streams: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
    with (
        subprocess.Popen(["setsid", "--ctty", "--wait", *argv], **streams, **options) as process,
        os.fdopen(keyboard, "r+b", buffering=0) as device,
    ):
        os.close(terminal)
        screen, typed = "", 0
        with suppress(OSError):  # The last process has closed the terminal.
            while chunk := device.read(4096):
                screen += chunk.decode(errors="replace")
                if typed < min(screen.count(prompt), len(lines)):
                    device.write(f"{lines[typed]}\r".encode())
                    typed += 1
        return process.wait(), screen


def wait_until_ready(up: subprocess.Popen[str]) -> str:
    """Wait until `warrener up` is ready, and return its output so far."""
    assert up.stdout is not None
    screen = ""
    while "Ctrl-C to stop" not in screen:
        line = up.stdout.readline()
        assert line, f"`up` ended: {screen}"
        screen += line
    return screen
