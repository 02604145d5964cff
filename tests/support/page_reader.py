"""Follow a page of the documentation as its reader would: save and edit the files, and type the commands in a terminal.

A page tells its reader what to do in three ways:

- A code block after a paragraph that ends with "as `NAME`:" is saved under that name.
- A `diff` block after a paragraph that ends with "in `NAME`:" is an edit of that file.
- In a `console` block, a line that starts with `$ ` is a command. The lines after it are everything that the command
  leaves on the screen, apart from run IDs, durations, ports, login codes and spacing. A line with only `…`
  stands for any lines.

The comment `<!-- reader: {exit: 130, ctrl_c_after: TEXT} -->` before a `console` block gives the exit code of its last
command, and the text at which the reader interrupts that command. All other commands must succeed.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import yaml

from tests.support.terminal import Terminal

_BLOCK = re.compile(
    r"(?:(?P<preposition>as|in)\s`(?P<name>[^`\n]+)`:\n\n)?"
    r"(?:<!-- (?:reader: (?P<options>[^\n]*)|test: [^\n]*) -->\n)?"
    r"^```(?P<language>\w+)\n(?P<text>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)
_VARYING = re.compile(
    r"\b(?=[a-z]*\d)[0-9a-z]{16}\b|\b\d+ min( \d+ s)?\b|\b[\d.]+ m?s\b|(?<=127\.0\.0\.1:)\d+|(?<=#code=)[0-9a-f]{32}"
)
_CONTROL = re.compile(r"(\x1b\[[\d;?]*[A-Za-z]|\r|\n)")
_CURSOR_UP, _ERASE_LINE = "\x1b[1A", "\x1b[2K"
_ROWS, _COLUMNS = 40, 120


@dataclass(frozen=True)
class Command:
    """A command of a page, with the screen and the exit code that the page promises."""

    text: str
    shown: str
    exit_code: int = 0
    ctrl_c_after: str | None = None


@dataclass(frozen=True)
class Outcome:
    """What a command really did."""

    command: Command
    screen: str
    exit_code: int

    @property
    def is_as_shown(self) -> bool:
        lines = _normalize(self.command.shown)
        pattern = "".join(r"(?:.*\n)*" if line == "…" else re.escape(line) + "\n" for line in lines)
        screen = "".join(f"{line}\n" for line in _normalize(self.screen))
        return self.exit_code == self.command.exit_code and re.fullmatch(pattern, screen) is not None


def _normalize(text: str) -> list[str]:
    return [" ".join(_VARYING.sub("*", line).split()) for line in text.splitlines() if line.strip()]


def follow_page(page: Path, scratch: Path) -> Iterator[Outcome]:
    """Do what a page says in an empty directory below `scratch`, and yield the outcome of each command."""
    home = scratch / "home"
    home.mkdir()
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = Terminal.create(home, HOME=str(home), PATH=path, LC_ALL="C.UTF-8").environment
    del environment["WARRENER_IDLE_TIMEOUT"]  # The reader's server stays between commands.
    for variable in ("WARRENER_STATE", "XDG_STATE_HOME", "XDG_CONFIG_HOME", "LINES", "CI", "SSH_CONNECTION"):
        environment.pop(variable, None)
    directory = home
    for block in _BLOCK.finditer(page.read_text()):
        if block["language"] == "console":
            for command in _read_commands(block["text"], yaml.safe_load(block["options"] or "{}")):
                yield _type_command(command, directory, environment)
                if entered := re.search(r"(?:^|&& )cd (\S+)$", command.text):
                    directory /= entered[1]
        elif block["language"] == "diff":
            assert block["preposition"] == "in", f"the page does not say which file to edit:\n{block['text']}"
            _apply_edit(directory / block["name"], block["text"])
        elif block["preposition"] == "as":
            (directory / block["name"]).write_text(block["text"])


def _read_commands(block: str, options: dict) -> list[Command]:
    *first, last = (entry.split("\n", 1) for entry in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:])
    return [*(Command(*entry) for entry in first), Command(*last, options.get("exit", 0), options.get("ctrl_c_after"))]


def _apply_edit(file: Path, diff: str) -> None:
    """Apply the hunks of a diff, which are separated by lines with `@@`. Each must match exactly one place."""
    text = file.read_text()
    for hunk in re.split(r"^@@.*\n", diff, flags=re.MULTILINE):
        lines = [line or " " for line in hunk.splitlines()]
        old, new = ("".join(f"{line[1:]}\n" for line in lines if line[0] != other) for other in "+-")
        assert text.count(old) == 1, f"{file.name} must contain exactly once:\n{old}"
        text = text.replace(old, new)
    file.write_text(text)


def _type_command(command: Command, directory: Path, environment: dict[str, str]) -> Outcome:
    """Run a command in a pseudo-terminal of its own."""
    keyboard, terminal = os.openpty()
    termios.tcsetwinsize(terminal, (_ROWS, _COLUMNS))
    # A session leader that opens a terminal gets it as its controlling terminal, so that Ctrl-C sends a signal.
    script = f"exec < {shlex.quote(os.ttyname(terminal))}\n{command.text}"
    with subprocess.Popen(
        ["bash", "-o", "pipefail", "-c", script], cwd=directory, env=environment, stdout=terminal, stderr=terminal,
        start_new_session=True,
    ) as process:  # fmt: skip
        os.close(terminal)
        output, awaited = b"", command.ctrl_c_after
        try:
            for chunk in _read_until_closed(keyboard):
                output += chunk
                # No reader is fast enough to interrupt the very write that shows the text, so wait for a redraw.
                if awaited is not None and _ERASE_LINE in output.decode(errors="replace").partition(awaited)[2]:
                    os.write(keyboard, b"\x03")
                    awaited = None
            process.wait()
        finally:
            os.close(keyboard)
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
    return Outcome(command, _render_screen(output.decode()), process.returncode)


def _read_until_closed(descriptor: int) -> Iterator[bytes]:
    with suppress(OSError):  # Linux reports the end of a pseudo-terminal as EIO.
        while chunk := os.read(descriptor, 65_536):
            yield chunk


def _render_screen(output: str) -> str:
    """Return the text that remains on a terminal, which needs only the control sequences of the live table."""
    lines, row, column = [""], 0, 0
    for part in _CONTROL.split(output):
        if part == "\r":
            column = 0
        elif part == "\n":
            row += 1
            lines += [""] * (row + 1 - len(lines))
        elif part == _CURSOR_UP:
            row -= 1
        elif part == _ERASE_LINE:
            lines[row] = ""
        elif not part.startswith("\x1b"):
            lines[row] = lines[row][:column].ljust(column) + part + lines[row][column + len(part) :]
            column += len(part)
    return "\n".join(line.rstrip() for line in lines).strip("\n")
