"""The plug-in interface for environment builders. An environment is a directory with the software that jobs need.

A builder only installs software into an empty directory. The `env_setup` service does everything else for all builders:
it names the directory after a digest of the request, builds it once however many tasks request it concurrently, removes
it if the build fails or is killed, and rebuilds it if it is damaged. A job that uses the environment has its `bin`
directory at the front of `PATH`. See docs/reference/plugins.md.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, Self

from warrener.plugins import PluginGroup

if TYPE_CHECKING:
    from warrener.config.settings import SiteSettings

BuildLogCallback = Callable[[Literal["stdout", "stderr"], str], None]
"""Receives the build output line by line. It must be fast and must never block."""


@dataclass(frozen=True, slots=True)
class EnvironmentRequest:
    """The fields of an `env` task.

    Attributes:
        manager: The name under which the builder is registered.
        requirements: The packages to install, in the builder's own syntax. Their order must not matter.
        lock: The text of a lock file, in the builder's own format. It overrides `requirements`.
        python: The requested Python version, such as `3.11`.
    """

    manager: str
    requirements: tuple[str, ...] = ()
    lock: str | None = None
    python: str | None = None


class EnvironmentBuildContext(ABC):
    """The directory of a running build, and the means to run commands in it. The service implements this class.

    Attributes:
        directory: The final location of the environment, which is empty when the build starts.
        log: Writes a line, including its line break, to the task's log.
    """

    directory: Path
    log: BuildLogCallback

    @abstractmethod
    async def run(self, argv: Sequence[str], environ: Mapping[str, str] | None = None) -> None:
        """Run a command in `directory`, and copy its output to the task's log.

        Start all processes through this method. It kills them when the command ends or the task is cancelled, and it
        keeps other builds out of the directory if they outlive the worker.

        Args:
            argv: The program and its arguments.
            environ: The environment variables, by default those of the worker. `WARRENER_` variables are always
                removed, because they contain passwords and installers run third-party code.

        Raises:
            TaskFailedError: If the command fails. The cause is `ENV`, and the message has the last lines of the output.
        """


@dataclass(frozen=True, slots=True)
class EnvironmentBuildPlan:
    """How to build a requested environment on this host.

    Attributes:
        platform: A text with everything other than the requirements and the lock file that determines the content,
            such as the Python version and the CPU architecture. Hosts with the same text share the environment.
        install: Installs the software. It is not called if the environment already exists. It raises `TaskFailedError`
            with the cause `ENV` if it fails.
        python: The path of the Python interpreter relative to the environment, if it has one.
        site_packages: The path of its `site-packages` directory relative to the environment, if it has one.
    """

    platform: str
    install: Callable[[EnvironmentBuildContext], Awaitable[None]]
    python: str | None = None
    site_packages: str | None = None


class EnvironmentBuilder(ABC):
    """Builds the environments of one package manager, which workflows select with `manager`.

    A worker creates one instance when it first needs the builder, and all of its tasks use that instance concurrently.
    Every process that validates workflows imports the class, so import slow libraries inside the methods.
    """

    @classmethod
    def from_settings(cls, settings: SiteSettings) -> Self:  # noqa: ARG003 - used by subclasses
        """Create the builder of a worker. By default, the constructor gets no arguments.

        Raises:
            InvalidSettingsError: If the builder is not configured correctly.
        """
        return cls()

    @classmethod
    @abstractmethod
    def validate_requirement(cls, requirement: str) -> None:
        """Check one entry of `requirements` while a workflow is validated.

        The text may come from a run's parameters, so reject anything that the installer could interpret as an option.
        This also runs on clients, gateways and schedulers, so it must not depend on settings or do any I/O.

        Raises:
            ValueError: If the requirement is invalid. The message is shown to the user.
        """

    @abstractmethod
    async def plan(self, request: EnvironmentRequest) -> EnvironmentBuildPlan:
        """Return the plan for a request. This is called for every task, so it must be fast and install nothing.

        Raises:
            TaskFailedError: If this host cannot build the environment. The cause is `ENV`.
        """


ENVIRONMENT_BUILDERS: Final = PluginGroup[EnvironmentBuilder](
    "warrener.environment_builders", "environment builder", EnvironmentBuilder
)
"""The installed builders, by the name that workflows use for `manager`."""
