"""The host on which environments are built: the worker's own host, or the login node of a target."""

from __future__ import annotations

import os
import re
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, NamedTuple, Self

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.supervision import SHUTDOWN_EXIT_CODES
from warrener.formats.redaction import redact_urls
from warrener.model.ids import DEFAULT_PROJECT, RunId

BuildLogCallback = Callable[[Literal["stdout", "stderr"], str], None]
"""Receives the build output line by line. It must be fast and must never block."""
AgentCall = Callable[..., Awaitable[Any]]
"""Calls a method of an `EnvironmentAgent`, given its name and its keyword arguments."""

_MAX_OUTPUT_CHARS = 1 << 22
_QUOTED_CHARS = 1200
_MIN_HIDDEN_CHARS = 6
_ADVICE = (
    (
        r"quota exceeded|no space left on device",
        (
            "The disk or your quota is full. Free some space with `warrener clean`, empty the download "
            "caches in ~/.cache, or choose a target directory with more space."
        ),
    ),
    (
        r"dns error|name or service not known|name resolution|network is unreachable|connection refused",
        "Check that the host can reach the package index, or configure a mirror or a proxy there.",
    ),
)
"""Patterns for the failures that any installer can have, each with its remedy."""


def build_failure(problem: str, output: str, advice: str = "") -> TaskFailedError:
    """Return the error for a failed build, which quotes the end of a tool's output and says what to do.

    `advice` is used unless the output shows a general cause, such as a full disk.
    """
    advice = next((text for pattern, text in _ADVICE if re.search(pattern, output, re.IGNORECASE)), advice)
    quoted = output.strip() or "it printed nothing"
    if len(quoted) > _QUOTED_CHARS:  # Some tools give the reason first, and others last.
        quoted = f"{quoted[: _QUOTED_CHARS // 3]}\n…\n{quoted[-_QUOTED_CHARS * 2 // 3 :]}"
    return TaskFailedError(FailureCause.ENV, f"cannot build the environment: {problem}:\n{quoted}\n{advice}".rstrip())


class EnvironmentCommandResult(NamedTuple):
    """The exit code of a command, or the negated number of the signal that killed it, and its output."""

    code: int
    stdout: str
    stderr: str


@dataclass(slots=True)
class EnvironmentHost:
    """Runs commands where an environment is built. Every method raises `UnavailableError` if the connection is lost.

    Attributes:
        call: Calls the agent on the host. Builders do not need it.
        log: Writes a line, including its line break, to the task's log.
        python: The path of the host's default Python.
        platform: The operating system, the CPU architecture and the C library.
        environ: The variables that commands get, including those from the target's `init` lines and the job's modules.
        is_remote: Whether the worker's own files and programs are unavailable there.
        run_id: The run for which environments are built.
        project: The run's project. Projects do not share environments, which may contain private packages.
        hidden_variables: The variables that the request refers to. Logs and errors show their names, not their values.
    """

    call: AgentCall
    log: BuildLogCallback
    python: str
    platform: str
    environ: Mapping[str, str]
    is_remote: bool = False
    run_id: RunId | None = None
    project: str = DEFAULT_PROJECT
    hidden_variables: Sequence[str] = ()

    @classmethod
    async def connect(
        cls, call: AgentCall, log: BuildLogCallback, *, is_remote: bool = False, run_id: RunId | None = None
    ) -> Self:
        """Return the host of an agent."""
        return cls(call, log, **await call("describe"), is_remote=is_remote, run_id=run_id)

    async def which(self, name: str) -> str | None:
        """Return the path of a program on the host's `PATH`, or `None` if there is none."""
        found: str | None = await self.call("which", name=name, path=self.environ.get("PATH", os.defpath))
        return found

    async def run(
        self,
        argv: Sequence[str],
        env: Mapping[str, str | None] | None = None,
        *,
        check: bool = True,
        log: bool = False,
        advice: str = "",
        tool: str = "",
        directory: Path | None = None,
    ) -> EnvironmentCommandResult:
        """Run a command. All of its processes are killed when it exits, or at the latest when the attempt ends.

        Args:
            argv: The program and its arguments.
            env: Variables to add to `environ`, or to remove if their value is `None`. `WARRENER_` variables are always
                removed, because they contain passwords and installers run third-party code.
            check: Whether a failure raises an error.
            log: Whether the output is copied to the task's log.
            advice: What the user should do if the command fails.
            tool: What the error calls the command. The default is the name of its program.
            directory: The directory of a running build. Use `EnvironmentBuildContext.run` instead of setting it.

        Raises:
            TaskFailedError: If the command fails and `check` is set. The cause is `ENV`.
        """
        variables = {**self.environ, **(env or {})}.items()
        environ = {name: value for name, value in variables if value is not None and not name.startswith("WARRENER_")}
        key = secrets.token_hex(8)
        output = {"stdout": "", "stderr": ""}
        code = None
        await self.call("start_command", key=key, argv=[*argv], environ=environ, path=directory and str(directory))
        while code is None:
            update = await self.call("read_command", key=key)
            for stream, text in update["output"]:
                output[stream] = (output[stream] + text)[-_MAX_OUTPUT_CHARS:]
                for line in text.splitlines() if log else ():
                    self.log(stream, self._redact(line) + "\n")
            code = update["code"]
        if check and code != 0:
            ended = f"was killed by signal {-code}" if code < 0 else f"ended with exit code {code}"
            advice = "Check whether the host limits the memory or CPU time of processes." if code < 0 else advice
            quoted = self._redact(output["stderr"] or output["stdout"])
            failure = build_failure(f"{tool or Path(argv[0]).name} {ended}", quoted, advice)
            failure.exit_code = code if code in SHUTDOWN_EXIT_CODES else None  # The worker checks for a shutdown.
            raise failure
        return EnvironmentCommandResult(code, **output)

    def _redact(self, text: str) -> str:
        for name in self.hidden_variables:
            value = self.environ.get(name, "")
            if len(value) >= _MIN_HIDDEN_CHARS:
                text = text.replace(value, f"${{{name}}}")
        return redact_urls(text)


@dataclass(frozen=True, slots=True)
class EnvironmentBuildContext:
    """A running build.

    Attributes:
        host: The host on which it runs.
        directory: The final location of the environment on that host, which is empty when the build starts.
    """

    host: EnvironmentHost
    directory: Path

    async def run(
        self, argv: Sequence[str], env: Mapping[str, str | None] | None = None, *, advice: str = "", tool: str = ""
    ) -> EnvironmentCommandResult:
        """Run a command in `directory` like `EnvironmentHost.run`, and copy its output to the task's log.

        Its processes keep other builds out of the directory even if they outlive the worker.
        """
        return await self.host.run(argv, env, log=True, advice=advice, tool=tool, directory=self.directory)

    async def write_file(self, name: str, content: str | bytes) -> str:
        """Write a file of at most a few megabytes directly into `directory`, and return its path."""
        data = content.encode() if isinstance(content, str) else content
        await self.host.call("write_file", path=str(self.directory), name=name, data=data)
        return str(self.directory / name)
