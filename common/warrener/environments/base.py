"""The interface for building environments. An environment is a Python installation with the packages that jobs need.

Every implementation guarantees the following:

* The same environment spec on the same platform gives the same directory, which is named after a digest of both. It is
  built once, no matter how many tasks and processes request it concurrently, and an atomic rename marks it as complete.
* A build that fails or is killed leaves no directory that could be mistaken for an environment.
* A failure raises `TaskFailedError` with the cause `ENV` and the last lines of the build output.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Protocol

from warrener.core.ids import RunId
from warrener.workflow.spec.kinds import EnvSpec

BuildLogCallback = Callable[[Literal["stdout", "stderr"], str], None]
"""Receives the build output line by line. It must be fast and must never block."""


@dataclass(frozen=True, slots=True)
class BuiltEnvironment:
    """An environment that is ready to use."""

    path: Path
    digest: str
    python: Path
    site_packages: Path
    reused: bool
    duration_s: float


class EnvironmentBuilder(Protocol):
    """Builds one kind of environment, such as `venv`."""

    manager: str

    async def build(self, spec: EnvSpec, *, log: BuildLogCallback, run: RunId | None = None) -> BuiltEnvironment:
        """Build an environment in the site directory, or reuse an existing one.

        Args:
            spec: The Python version and the packages to install.
            log: Receives the build output.
            run: The run that will use the environment. The environment is kept at least until this run has finished.

        Raises:
            TaskFailedError: If the build fails.
        """
        ...
