"""The plug-in interface for environment builders. An environment is a directory with the software that jobs need.

A builder only installs software into an empty directory. The `env_setup` service does everything else for all builders:
it names the directory after a digest of the request, builds it once however many tasks request it concurrently, removes
it if the build fails or is killed, and rebuilds it if it is damaged. A job that uses the environment has its `bin`
directory at the front of `PATH`. The directory may be on another host, so builders reach it only through
`EnvironmentHost`. See docs/reference/plugins.md.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Self

from warrener.plugins import PluginGroup

if TYPE_CHECKING:
    from warrener.config.settings import SiteSettings
    from warrener.formats.json_utils import Json
    from warrener.targets.environments.host import EnvironmentBuildContext, EnvironmentHost

ACTIVATION_SCRIPT: Final = ".activate"
"""The name of an optional Bash script in an environment, which is sourced before each command of a job."""


@dataclass(frozen=True, slots=True)
class EnvironmentRequest:
    """The software that a task asks for. The builder of a plug-in gets only `manager` and `requirements`.

    Attributes:
        manager: The name under which the builder is registered.
        requirements: The packages to install, in the builder's own syntax. Their order must not matter.
        text: The content of a requirements file or a lock file.
        constraints: The content of a pip constraints file.
        python: The requested Python version, such as `3.11`.
        channels: The conda channels, in order of priority.
        variables: The variables that activating a conda environment sets.
        pip: The Python packages to install into a conda environment.
        wheels: Python packages to install last, without their dependencies, as Base64 by file name.
    """

    manager: str
    requirements: tuple[str, ...] = ()
    text: str = ""
    constraints: str = ""
    python: str | None = None
    channels: tuple[str, ...] = ()
    variables: dict[str, str] = field(default_factory=dict)
    pip: EnvironmentRequest | None = None
    wheels: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class EnvironmentBuildPlan:
    """How to build a requested environment on a host.

    Attributes:
        platform: A text with everything other than the request that determines the content, such as the Python version
            and the CPU architecture. Hosts with the same text share the environment.
        install: Installs the software, unless the environment already exists. It returns the exact packages, without
            any path of the site. They identify the environment in cache keys and in the provenance. It raises
            `TaskFailedError` with the cause `ENV` if it fails.
        python: The path of the Python interpreter relative to the environment, if it has one.
        details: Values that jobs need in order to use the environment.
        retain: Records that the environment uses something outside its directory, such as an image in Docker's store.
            It is called whenever the environment has been built or reused.
    """

    platform: str
    install: Callable[[EnvironmentBuildContext], Awaitable[Sequence[str]]]
    python: str | None = None
    details: Mapping[str, Json] = field(default_factory=dict)
    retain: Callable[[EnvironmentBuildContext], Awaitable[None]] | None = None


class EnvironmentBuilder(ABC):
    """Builds the environments of one package manager.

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
        """Check one requested package while a workflow is validated.

        The text may come from a run's parameters, so reject anything that the installer could interpret as an option.
        This also runs on clients, gateways and schedulers, so it must not depend on settings or do any I/O.

        Raises:
            ValueError: If the requirement is invalid. The message is shown to the user.
        """

    @abstractmethod
    async def plan(self, request: EnvironmentRequest, host: EnvironmentHost) -> EnvironmentBuildPlan:
        """Return the plan for a request. This is called for every task, so it must be fast and install nothing.

        Raises:
            TaskFailedError: If the host cannot build the environment. The cause is `ENV`.
        """

    def pin(self, request: EnvironmentRequest, packages: Sequence[str]) -> EnvironmentRequest:
        """Return a request for exactly the packages that an earlier build of `request` has returned.

        It is used when a run is resumed after its environment was removed. By default, the request is resolved again.
        """
        del packages
        return request


ENVIRONMENT_BUILDERS: Final = PluginGroup[EnvironmentBuilder](
    "warrener.environment_builders", "environment builder", EnvironmentBuilder
)
"""The installed builders, by the name that workflows use."""
