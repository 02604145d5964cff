"""The plug-in interface for targets, and the plug-in for the local target. See docs/reference/plugins.md.

A `TargetProvider` is everything that Warrener needs to know about one type of target. It creates the `Target` that runs
the jobs, declares the type's settings in the targets file, and supplies its checks.
"""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import cached_property
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple

from pydantic import BaseModel, ConfigDict

from warrener.config.settings import Settings
from warrener.core.closeable import AsyncCloseable
from warrener.core.doctor_findings import DoctorFinding, ok
from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.files.base import JobHost, OtherSites, WaitReporter
from warrener.files.relay import HostRecord
from warrener.files.run_files import SiteFiles
from warrener.formats.control_characters import shorten_reason
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import AttemptRef, WorkerName
from warrener.plugins import PluginGroup
from warrener.targets.base import FailoverStore, Job, Target
from warrener.targets.cgroups import find_cgroups
from warrener.targets.host_checks import HostCommandResult, evaluate_host, get_base_env, inspect_host, run_command

if TYPE_CHECKING:
    from warrener.targets.local import LocalTarget
    from warrener.targets.sandbox import Sandbox

HOST_SUBJECT: Final = "job host"
"""The subject of the finding that says whether the target can be reached."""
CHECK_TIMEOUT_S: Final = 20.0
"""The timeout of a command that a check runs."""


class TargetTypeConfig(BaseModel):
    """The base class for the `config` section of a target in the targets file. An unknown field is an error."""

    model_config = ConfigDict(frozen=True, extra="forbid")


class ResolvedImage(NamedTuple):
    """An image whose tag a target has resolved.

    Attributes:
        reference: The name that jobs get as `JobContainer.image`.
        identity: What stands for the image's content in cache keys and provenance. It is usually `reference`.
        warning: A message for the env task's log.
    """

    reference: str
    identity: str
    warning: str = ""


class TargetProvider(ABC, AsyncCloseable):
    """The base class of target plug-ins. Only `create_target` must be implemented.

    A worker or an administrative command creates one provider, and closes it when it exits. The constructor must not
    connect to anything. It raises `InvalidSettingsError` if the settings do not suit this type of target.

    Attributes:
        settings: The worker's settings. `settings.target_address` says where the target is.
        worker: The worker's name. Workers with the same name are standbys for each other.
        site: The directories as the jobs see them. The default is the worker's own site.
        default_slots: How many jobs `warrener run` and `warrener up` keep at the target if `slots` is not set.
    """

    config_model: ClassVar[type[BaseModel]] = TargetTypeConfig
    """The model that validates `config` in the targets file. Each job receives that section as `Job.config`."""

    supports_batch_options: bool = False
    """Whether jobs may set `target_options` and request several nodes or tasks."""

    is_remote: bool = False
    """Whether jobs cannot see the worker's files. If so, set `site`, and implement `open_job_host`."""

    default_image: str = ""
    """For a target that runs every job in a container, the image of tasks without one. Implement `resolve_image` too.

    Each `Job` then has a `container` without an engine, and tasks cannot request any other kind of environment.
    """

    connection_error: str = ""
    """Why a remote target cannot be reached, and the remedy. `why`, `workers` and an alert show it while it is set."""

    def __init__(self, settings: Settings, worker: WorkerName) -> None:
        self.settings = settings
        self.worker = worker
        self.site = SiteLayout(settings.site, settings.site_dir)
        self.default_slots = settings.slots

    @cached_property
    def sandbox(self) -> Sandbox | None:
        """The sandbox for users' code, if the worker has one and that code would see the worker's files.

        The first use blocks, and raises `InvalidSettingsError` if the sandbox cannot protect the worker.
        """
        if not self.settings.sandbox or self.is_remote:
            return None
        from warrener.targets.sandbox import Sandbox

        sandbox = Sandbox(self.settings)
        sandbox.verify()
        return sandbox

    @classmethod
    def resolve_settings(cls, settings: Settings) -> Settings:
        """Return the settings with what they take from the user's environment, such as kubectl's current context.

        A single user's commands call this before they store a target that has a `target_config`, so that a run stays
        where it was started. It must be idempotent, and must not connect to anything.
        It may raise `InvalidSettingsError` and `UnavailableError`.
        """
        return settings

    async def prepare(self) -> None:
        """Complete `settings` and `site` with what only the target knows, such as a home directory. It is idempotent.

        Raises:
            UnavailableError: If the target cannot be reached.
        """

    async def check_readiness(self) -> Sequence[DoctorFinding]:
        """Check the target while a user waits for a run to start. A fault prevents the run. The default is `check`."""
        return await self.check()

    @abstractmethod
    async def create_target(self) -> Target:
        """Return the object that runs the jobs. It must find the jobs that earlier processes have started.

        Raises:
            InvalidSettingsError: If the target cannot work with the worker's settings.
        """

    def expect_jobs(self) -> None:
        """Prepare the result of `create_target` for the jobs of a worker. A dry run does not call this."""

    def get_failover_store(self, target: Target) -> FailoverStore | None:
        """Return the store in which workers with the same name elect the active one, or `None` to allow only one.

        By default, this is the target itself if it implements `FailoverStore`.
        """
        return target if isinstance(target, FailoverStore) else None

    async def close(self) -> None:
        """Close the connections of the provider and of its target. The jobs must keep running."""

    async def check(self) -> Sequence[DoctorFinding]:
        """Return the findings of quick checks for `warrener admin doctor`. The default has none.

        Raises:
            UnavailableError: If the target cannot be reached. It is reported as a fault, as is `OSError`.
        """
        return []

    async def check_jobs(self, job: Job, options: Mapping[str, Sequence[str]]) -> Sequence[DoctorFinding]:
        """Check whether the target would accept the jobs that the targets file allows, without running any.

        `warrener admin targets check` calls this after `check`, unless that has found a fault.

        Args:
            job: A job with the target's default resources and its `config`.
            options: The batch system options that jobs may set, each with its allowed values.
        """
        del job, options
        return []

    async def run_command(self, argv: Sequence[str]) -> HostCommandResult | None:
        """Run a short command on the job host, to check a target's `init` lines and programs.

        Returns:
            The command's result, or `None` if the target has no such host. That is the default, and skips the checks.
        """
        del argv
        return None

    @property
    def supports_terminal(self) -> bool:
        """Whether `run_interactively` works. By default, it does if this host has the jobs' files and software."""
        return not (self.is_remote or self.default_image)

    async def run_interactively(self, target: Target, job: Job) -> int:
        """Run a job whose inputs are staged with this process's standard streams, and return its exit code."""
        from warrener.targets.interactive import run_interactively

        del target
        return await asyncio.to_thread(run_interactively, job)

    def open_environment_agent(self) -> AbstractAsyncContextManager[Callable[..., Awaitable[Any]]]:
        """Open an `EnvironmentAgent` on the host that builds a remote target's environments, and yield its `call`.

        It is called for each env task, and only if `is_remote` is set. Leaving the context closes the agent.

        Raises:
            UnavailableError: If the host cannot be reached. The task then waits.
            TaskFailedError: If the target cannot build environments, which is the default.
        """
        message = "this type of target cannot build environments; use software that is installed there"
        raise TaskFailedError(FailureCause.REJECTED, message)

    async def resolve_image(
        self, ref: AttemptRef, image: str, config: Mapping[str, Any], report_wait: WaitReporter
    ) -> ResolvedImage:
        """Return the exact image that a tag stands for. It is called once per run, and only with a `default_image`.

        Args:
            ref: The attempt of the env task.
            image: The name from the workflow, which has no digest.
            config: The target's `config` from the targets file.
            report_wait: Receives what the call is waiting for.

        Raises:
            TaskFailedError: If the image cannot be used.
            UnavailableError: If the target cannot be reached. The task then waits.
        """
        del ref, config, report_wait
        raise TaskFailedError(FailureCause.REJECTED, f"this type of target needs a digest: write {image}@sha256:…")

    def open_job_host(self, target: Target, stores: SiteFiles) -> AbstractAsyncContextManager[JobHost | None]:
        """Open the file system of a target's jobs. The default, None, means that they share the worker's.

        `stores` are those that the worker can reach.
        """
        del target, stores
        return nullcontext()

    def get_host_record(self) -> HostRecord | None:
        """Describe a prepared target's host, if outputs stay in its store and only this worker can reach that.

        The other processes of the site then ask this worker for them, and `open_job_host` must yield a `RemoteJobHost`.
        """
        return None

    @classmethod
    def open_other_sites(cls, settings: Settings) -> OtherSites:
        """Create the object that reaches the stores of the sites listed in `WARRENER_OTHER_SITES`.

        It is called on the plug-in whose name is the scheme of those sites' URLs.

        Raises:
            InvalidSettingsError: If this type of target cannot reach other sites, which is the default.
        """
        del settings
        raise InvalidSettingsError("WARRENER_OTHER_SITES: URLs with this scheme cannot be used to reach other sites")


TARGET_PROVIDERS: Final = PluginGroup[TargetProvider]("warrener.targets", "target type", TargetProvider)


def format_command_error(result: HostCommandResult) -> str:
    """Describe in one line why the command of a check failed."""
    if result.code is None:
        return f"no response within {CHECK_TIMEOUT_S:g} s"
    return shorten_reason(result.stderr or result.stdout) or f"exit code {result.code}"


class LocalTargetProvider(TargetProvider):
    """Runs jobs on the worker's host."""

    _target: LocalTarget | None = None

    async def close(self) -> None:
        if self._target is not None:
            self._target.close()

    async def create_target(self) -> Target:
        try:
            cgroups = await asyncio.to_thread(find_cgroups, self.settings.cgroup)
        except OSError as error:
            raise InvalidSettingsError(f"WARRENER_CGROUP is {self.settings.cgroup!r}: {error}") from error
        from warrener.targets.local import LocalTarget  # Only a job worker needs it.

        self._target = LocalTarget(self.site.attempts_dir, cgroups)
        return self._target

    def expect_jobs(self) -> None:
        if self._target is not None:
            self._target.start_early()

    async def check(self) -> Sequence[DoctorFinding]:
        facts = await asyncio.to_thread(inspect_host, self.site.root)
        return [
            ok(HOST_SUBJECT, f"this host; jobs run as {facts.user}, under Python {facts.python}"),
            *evaluate_host(facts, self.site.root, time.time()),
        ]

    async def run_command(self, argv: Sequence[str]) -> HostCommandResult:
        return await run_command(argv, get_base_env(inherit_all=self.settings.inherit_env), CHECK_TIMEOUT_S)
