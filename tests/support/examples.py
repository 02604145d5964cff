"""Run the commands in the README of an example, in a copy of its directory, and compare what they print.

A `console` block has commands that start with `$ `, each followed by its output. Every line of that output must really
be printed, apart from IDs, times, ports and spacing. A README may leave lines out, and marks that with `…`.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync

EXAMPLES = Path(__file__).parents[2] / "examples"
_VARYING = re.compile(
    r"""\b([0-9a-z]{16}|[0-9a-f]{12})\b                               # the ID of a run
      | \b(\w{3}\ )?(\d{4}-\d\d-\d\d[T\ ])?\d\d:[\d:]+(Z|\ [A-Z]{3})\b  # a time
      | \b[\d.]+\ (ms|s|min|h|d)\b(\ \d+\ (s|min|h)\b)?               # a duration
      | (?<=127\.0\.0\.1:)\d+                                         # a port
    """,
    re.VERBOSE,
)
_TIMEOUT_S = 240


def list_example_files(directory: Path = EXAMPLES) -> list[Path]:
    """Return the files of the examples, without those that someone has created by running one in place."""
    created = {
        ".warrener",
        "__pycache__",
        *re.findall(r"^/\*/([\w.]+)", (EXAMPLES / ".gitignore").read_text(), re.MULTILINE),
    }
    files = (path for path in directory.rglob("*") if path.is_file())
    return sorted(path for path in files if created.isdisjoint(path.relative_to(EXAMPLES).parts))


@dataclass(frozen=True)
class Command:
    """A command of a README, and the output that the README shows for it."""

    text: str
    shown: str

    def find_missing_lines(self, output: str) -> list[str]:
        """Return the lines that the README shows, but `output` does not have."""
        return [line for line in _count_lines(self.shown) - _count_lines(output) if line not in ("", "…")]


def _count_lines(text: str) -> Counter[str]:
    return Counter(" ".join(_VARYING.sub("*", line).split()) for line in text.splitlines())


def read_commands(readme: Path) -> list[Command]:
    """Return the commands in the `console` blocks of a page."""
    blocks = re.findall(r"^```console\n(.*?)^```$", readme.read_text(), re.MULTILINE | re.DOTALL)
    entries = re.split(r"^\$ ", "".join(blocks), flags=re.MULTILINE)[1:]
    return [Command(*entry.split("\n", 1)) for entry in entries]


class Example:
    """A copy of an example. Each method takes the start of the README's next command, and runs that command."""

    def __init__(self, name: str, scratch: Path) -> None:
        self.directory = scratch / name
        for file in list_example_files(EXAMPLES / name):
            copy = self.directory / file.relative_to(EXAMPLES / name)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)
        self.remaining = deque(read_commands(self.directory / "README.md"))
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        terminal = Terminal.create(self.directory, PATH=path, WARRENER_STATE=str(self.directory / ".warrener"))
        self.terminal = replace(terminal, environment=terminal.environment | {"OPENBLAS_NUM_THREADS": "1"})

    def run(self, start: str) -> str:
        """Run a command that must succeed and print what the README shows, and return its output."""
        command = self._take(start)
        done = self._execute(command)
        print(f"$ {command.text}\n{done.stdout}")  # noqa: T201 - pytest shows this after a failure
        assert done.returncode == 0, done.stdout
        assert not command.find_missing_lines(done.stdout), done.stdout
        return done.stdout

    def poll(self, start: str) -> str:
        """Repeat a command until it prints what the README shows, because the server works in the background."""
        command = self._take(start)
        return wait_until_sync(
            lambda: self._execute(command).stdout,
            lambda output: not command.find_missing_lines(output),
            timeout_s=60,
        )

    @contextmanager
    def serve(self, start: str) -> Iterator[str]:
        """Run a command in another terminal until it has printed what the README shows. Press Ctrl-C at the end."""
        command = self._take(start)
        with subprocess.Popen(
            ["bash", "-c", f"exec {command.text}"], cwd=self.directory, env=self.terminal.environment, text=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        ) as process:  # fmt: skip
            try:
                output = ""
                while command.find_missing_lines(output):
                    line = process.stdout.readline()
                    assert line, f"`{command.text}` ended: {output}"
                    output += line
                yield output
            finally:
                process.send_signal(signal.SIGINT)
                try:
                    rest, _ = process.communicate(timeout=60)
                finally:
                    process.kill()
        assert process.returncode == 0, rest

    def _take(self, start: str) -> Command:
        command = self.remaining.popleft()
        assert command.text.startswith(start), f"the next command in the README is `{command.text}`"
        return command

    def _execute(self, command: Command) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-o", "pipefail", "-c", command.text], cwd=self.directory, env=self.terminal.environment,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=_TIMEOUT_S,
            check=False,
        )  # fmt: skip


@contextmanager
def copy_example(name: str, scratch: Path) -> Iterator[Example]:
    """Provide a copy of an example, and check at the end that every command of its README was run."""
    example = Example(name, scratch)
    yield example
    assert [command.text for command in example.remaining] == []
