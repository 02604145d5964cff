"""Makes the kernel of a job's notebook run `!` commands as a task's `shell` does, and end as a script does.

IPython's option `system_raise_on_error` is not enough. It overlooks a failure inside a pipeline, and the releases that
many environments have ignore it. So the shell gets other functions for `!command` and for `lines = !command`.

The kernel runs this module. It must work with Python 3.9.
"""

from __future__ import annotations

import shlex
import subprocess
import sys
import warnings
from collections.abc import Sequence
from typing import Any

from IPython.utils.process import system
from IPython.utils.text import LSString, SList


class ShellCommandError(subprocess.CalledProcessError):
    """A `!` command has failed."""

    def __str__(self) -> str:
        return f"`{self.cmd}` ended with exit code {self.returncode}; if that is acceptable, append `|| true`"


class _Commands:
    """Runs the commands of an IPython shell with an interpreter, whose last argument is the command."""

    def __init__(self, shell: Any, interpreter: Sequence[str]) -> None:
        self._shell = shell
        self._interpreter = interpreter

    def run(self, cmd: str) -> None:
        command = self._shell.var_expand(cmd, depth=1)
        self._check(command, system(shlex.join(["exec", *self._build_argv(command)])))

    def capture(self, cmd: str, split: bool = True, depth: int = 0) -> Any:  # noqa: FBT001, FBT002 - IPython calls it
        command = self._shell.var_expand(cmd, depth=depth + 1)
        argv = self._build_argv(command)
        result = subprocess.run(argv, input=b"", stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)  # noqa: S603
        output = result.stdout.decode(errors="replace")
        if result.returncode:
            sys.stderr.write(output)
        self._check(command, result.returncode)
        return SList(output.splitlines()) if split else LSString(output)

    def _build_argv(self, command: str) -> list[str]:
        if command.rstrip().endswith("&"):
            raise OSError("IPython cannot run a command in the background; remove the `&`, or use subprocess.Popen")
        return [*self._interpreter, command]

    def _check(self, command: str, code: int) -> None:
        self._shell.user_ns["_exit_code"] = code
        if code:
            raise ShellCommandError(code if code > 0 else 128 - code, command.strip())


def configure_shell(shell: Any, interpreter: Sequence[str]) -> None:
    """Prepare IPython's shell before the first cell."""
    commands = _Commands(shell, interpreter)
    shell.system = commands.run
    shell.getoutput = commands.capture
    # IPython's own `exit` ignores its code, and lets the rest of the cell run.
    shell.push({"exit": sys.exit, "quit": sys.exit}, interactive=False)
    warnings.filterwarnings("ignore", message="To exit: use")
