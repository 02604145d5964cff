"""Run CLI commands as a user would type them, against a real `warrener up`."""

from __future__ import annotations

import atexit
import os
import secrets
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Self

from warrener.core.system.supervision import open_kill_pipe, set_kill_pipe_owner

WARRENER = str(Path(sys.executable).with_name("warrener"))
_EXCLUDED_VARIABLES = (
    "WARRENER_",
    "PYTHONUNBUFFERED",  # Unbuffered output would hide a missing flush.
    "COLUMNS",  # Output lines would be truncated.
)
_COMMAND_FORKS = [sys.executable, "-P", str(Path(__file__).with_name("command_forks.py"))]
forks_commands = False
"""Whether `run` and `run_up` use `command_forks` to save CPU time. `conftest.py` sets this."""


@cache
def _start_fork_server() -> str:
    """Start the server of `command_forks` for the rest of this process, and return its address."""
    address = f"warrener-forks-{secrets.token_hex()}"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"\0{address}")  # It has no file, which a test's cleanup could delete.
        listener.listen()
        server = subprocess.Popen(
            [*_COMMAND_FORKS, "serve", str(listener.fileno())],
            env=Terminal.create(Path("/nonexistent")).environment,
            cwd="/",
            stdin=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
        )
    set_kill_pipe_owner(open_kill_pipe(), server.pid)  # In case this process is killed.
    atexit.register(server.wait)
    atexit.register(server.kill)
    return address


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
            self._build_argv(args), cwd=self.directory, env=self.environment | env, capture_output=True, text=True,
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
        return self._open([WARRENER, *args])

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
        up = self._open(self._build_argv(["up", *options]))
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

    def _build_argv(self, args: Sequence[str]) -> list[str]:
        # A server that stays has its own command server, and the tests that want one examine how commands start.
        if forks_commands and self.environment.get("WARRENER_IDLE_TIMEOUT") == "0":
            return [*_COMMAND_FORKS, _start_fork_server(), WARRENER, *args]
        return [WARRENER, *args]

    def _open(self, argv: list[str]) -> subprocess.Popen[str]:
        return subprocess.Popen(
            argv, cwd=self.directory, env=self.environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )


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
