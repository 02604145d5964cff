"""Builds the job of an attempt, gives it its files, and starts it.

What differs between jobs is chosen once for each attempt, and every job then takes the same steps:

* `JobKind` says what a command or a Python function needs besides its inputs.
* `Isolation` puts it into a sandbox or a container, or traces it.
* `Target` and `JobHost` stand for its host, which is the same for all jobs of a worker.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shared_lookups import share
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import JobWork
from warrener.messages.state_keys import decrypt_keys
from warrener.model.ids import AttemptRef
from warrener.runtime.crash_points import crash_point
from warrener.sdk.redaction import SecretRedactor
from warrener.targets.base import (
    EnvironmentProvidingTarget,
    Job,
    JobActive,
    JobHandle,
    JobNotStartedError,
    LeaseEnforcingTarget,
    Target,
)
from warrener.targets.job_lists import JobList
from warrener.targets.local import LocalTarget
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.attempts.cancellation import (
    STOPPED_COLLECTION_TIMEOUT_S,
    await_uninterrupted,
    shield_from_stop,
)
from warrener_services.job_submission.attempts.isolation import (
    ConfinedIsolation,
    ContainerIsolation,
    Isolation,
    SandboxIsolation,
    TracingIsolation,
)
from warrener_services.job_submission.attempts.launcher import JobLauncher
from warrener_services.job_submission.attempts.progress import report_job
from warrener_services.job_submission.building.inherited_env import InheritedEnv
from warrener_services.job_submission.building.job_builder import (
    apply_default_image,
    build_job,
    decrypt_arguments,
    decrypt_variables,
    get_checkpoint_dir,
)
from warrener_services.job_submission.files.checkpoints import StoredCheckpoints
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.files.local_host import LocalJobHost
from warrener_services.job_submission.inputs.pattern_matches import insert_matches
from warrener_services.job_submission.kinds.base import CommandJobs, JobKind
from warrener_services.job_submission.kinds.functions import FunctionJobs

if TYPE_CHECKING:
    from warrener.worker.stored_environments import StoredEnvironments

_MAX_CONCURRENT_BUILDS = 100
_NO_SECRETS = SecretRedactor(())


class Attempt(NamedTuple):
    """An attempt, and the choices that have been made for its job."""

    assignment: AssignedAttempt
    kind: JobKind
    isolation: Isolation
    is_import_overdue: bool = False
    """Whether the job imports its module itself, because the shared import has taken too long."""

    @property
    def spec(self) -> JobSpec:
        """The job's spec. It is not kept here, so that a queued job need not hold it in memory."""
        return self.assignment.parse_spec(JobSpec)


class LaunchedJob(NamedTuple):
    """A job that exists at the target. `job` has only the fields that are needed from then on."""

    attempt: Attempt
    job: Job
    handle: JobHandle
    redactor: SecretRedactor


class JobStarter:
    """Starts the jobs of one worker. `JobExecutor` describes the arguments.

    Attributes:
        redactors: What removes the secrets from the output of each job. The executor deletes the entries.
        has_lists: Whether jobs start in lists. See `warrener.targets.job_lists`.
    """

    def __init__(
        self, target: Target, launcher: JobLauncher, files: JobFiles, functions: FunctionJobs, *,
        inherited_env: InheritedEnv, secrets_dir: Path, environments: StoredEnvironments | None, default_image: str,
        max_suspension_s: float, is_shared: bool, max_processes: int | None,
    ) -> None:  # fmt: skip
        self._target = target
        self._launcher = launcher
        self._files = files
        self._site = files.stores.site
        self._functions = functions
        self._commands = CommandJobs()
        self._checkpoints = StoredCheckpoints(files)
        self._inherited_env = inherited_env
        self._secrets_dir = secrets_dir
        self._environments = environments
        self._default_image = default_image
        self._max_suspension_s = max_suspension_s
        self._max_processes = max_processes
        self._enforces_lease = isinstance(target, LeaseEnforcingTarget)
        self._provides_environment = isinstance(target, EnvironmentProvidingTarget)
        self._is_on_own_host = isinstance(target, LocalTarget) and files.host.is_local
        self.has_lists = self._is_on_own_host and type(target) is LocalTarget  # A plug-in may override `start`.
        self._has_host_limits = is_shared and self._is_on_own_host
        self._build_semaphore = asyncio.Semaphore(_MAX_CONCURRENT_BUILDS)
        self.redactors: dict[AttemptRef, SecretRedactor] = {}

    def get_spec(self, assignment: AssignedAttempt) -> JobSpec:
        """Return the spec from which an attempt's job is built, which has the target's image unless it has its own."""
        return apply_default_image(assignment.parse_spec(JobSpec), self._default_image)

    def choose(self, assignment: AssignedAttempt, spec: JobSpec) -> Attempt:
        """Decide how an attempt's job runs."""
        dispatch = assignment.dispatch
        kind: JobKind = self._commands if spec.function is None else self._functions
        if spec.script is not None:
            from warrener_services.job_submission.kinds.scripts import ScriptJobs

            kind = ScriptJobs(self._files)
        isolation: Isolation
        if dispatch.is_confined:
            isolation = ConfinedIsolation(self._files, kind)
        elif spec.is_in_container:
            isolation = ContainerIsolation(self._files, kind)
        elif self._files.sandbox is not None:
            isolation = SandboxIsolation(self._files, kind, self._files.sandbox)
        elif dispatch.check_inputs and self._is_on_own_host and not spec.is_workflow_function:
            isolation = TracingIsolation(self._files, kind)
        else:
            isolation = Isolation(self._files, kind)
        return Attempt(assignment, kind, isolation)

    async def start(self, assignment: AssignedAttempt, on_staged: Callable[[], None] | None = None) -> LaunchedJob:
        """Give an attempt's job its files, and start it. `on_staged` is called in between.

        Raises:
            JobNotStartedError: If the attempt shares its list with others, and its job has not started there.
        """
        if quota_error := assignment.dispatch.quota_error:
            raise TaskFailedError(FailureCause.REJECTED, f"the job was not started, because {quota_error}")
        received_ns = time.time_ns()
        if not self._enforces_lease:
            report_job(assignment, JobActive("queued"))
        assignment.timeout_start_s = float("inf")  # Staging the inputs does not count towards the timeout.
        if self._has_host_limits:
            await self._files.wait_for_reserve(assignment.report_wait)
        await self._adapt_dispatch(assignment)
        attempt = self.choose(assignment, self.get_spec(assignment))
        inherited = await self._inherited_env.get(assignment.dispatch, assignment.report_wait)
        activate = partial(self._files.activate_project, inherited, attempt.spec.directory)
        inherited = share(("variables", attempt.spec.directory), activate)
        if self._provides_environment:
            inherited = self._inherited_env.select_overrides(inherited)
        job = await self._build(attempt, self.get_spec(assignment), attempt.isolation.select_env(inherited))
        redactor = await _use_redactor(assignment, job)
        job = await self._add_command_settings(assignment, job)
        job = self._add_host_limits(assignment, job)
        job = self._prepare_submission(assignment, job.with_changes(received_ns=received_ns), redactor)
        is_plain = self.has_lists and type(attempt.isolation) is Isolation and job.checkpoint is None
        job_list = None
        if is_plain and on_staged is None and assignment.dispatch.on_lost == "retry":
            job_list = assignment.job_list or JobList(1)
        elif assignment.job_list is not None:
            raise JobNotStartedError
        try:
            attempt, handle = await self._launch(attempt, job, on_staged, job_list)
        except JobNotStartedError:
            if assignment.job_list is not None:
                raise
            attempt, handle = await self._launch(attempt, job, on_staged, None)
        return LaunchedJob(attempt, _strip(assignment, job), handle, redactor)

    async def _launch(
        self, attempt: Attempt, job: Job, on_staged: Callable[[], None] | None, job_list: JobList | None
    ) -> tuple[Attempt, JobHandle]:
        """Stage a job and give it to the target. The runner of a list does what it can of the file work."""
        assignment = attempt.assignment
        job = await self._stage(attempt, self.get_spec(assignment), job, may_defer=job_list is not None)
        if on_staged is not None:
            on_staged()
        if job_list is not None and job.preload is None and isinstance(host := self._files.host, LocalJobHost):
            job = job.with_changes(collect=host.defer_collect(assignment.ref, assignment.dispatch.project))
        if job.preload is not None and isinstance(self._target, LocalTarget):
            attempt = attempt._replace(is_import_overdue=not await self._target.wait_for_imports(job))
        if job_list is not None:
            return attempt, await self._launcher.start_listed(assignment, job, job_list)
        if not self._enforces_lease:
            assignment.parsed_spec = None  # Thousands of jobs may be queued at the target for days.
        return attempt, await self._launcher.start(assignment, job)

    async def reattach(self, assignment: AssignedAttempt, handle: JobHandle) -> LaunchedJob:
        """Take up a job that an earlier worker process has started. If it cannot be built again, it is killed."""
        received_ns = time.time_ns()
        assignment.timeout_start_s = float("inf")
        try:
            attempt = self.choose(assignment, self.get_spec(assignment))
            building = self._build(
                attempt, self.get_spec(assignment), attempt.isolation.select_env({}), finds_tracer=False
            )
            job = await shield_from_stop(assignment, building)
        except TaskFailedError:
            await await_uninterrupted(self._launcher.kill(handle, assignment.stop_reason or "revoked"))
            raise
        redactor = await _use_redactor(assignment, job)
        job = self._prepare_submission(assignment, job.with_changes(received_ns=received_ns), redactor)
        assignment.parsed_spec = None
        await self._launcher.resume(assignment, job)
        return LaunchedJob(attempt, _strip(assignment, job), handle, redactor)

    @contextlib.asynccontextmanager
    async def rebuild(self, assignment: AssignedAttempt, changes: Mapping[str, Any]) -> AsyncIterator[Job]:
        """Give a job its files, and yield it without starting it. `changes` to its spec do not affect its inputs."""
        spec = assignment.parse_spec(JobSpec).model_copy(update=changes)
        attempt = self.choose(assignment, spec)
        job = await self._build(attempt, spec, self._inherited_env.select(None))
        try:
            yield await self._stage(attempt, spec, job, is_started=False)
        finally:
            with contextlib.suppress(TimeoutError):  # The host is down, and a cleanup will remove the directory.
                await asyncio.wait_for(self._files.host.remove(assignment.ref), STOPPED_COLLECTION_TIMEOUT_S)

    async def _adapt_dispatch(self, assignment: AssignedAttempt) -> None:
        """Adapt a job's GPUs and its environment to this worker, and confine its container if there is a sandbox."""
        dispatch = assignment.dispatch
        if dispatch.gpus == [] and not (self._has_host_limits or dispatch.requests_gpus):
            assignment.dispatch = dispatch.model_copy(update={"gpus": None})  # It sees those of its run's command.
        if self._environments is not None:
            await self._environments.use_own_copy(assignment)
        if self._files.sandbox is not None and assignment.parse_spec(JobSpec).is_in_container:
            from warrener.workflows.spec.confinement import confine_container

            assignment.dispatch = confine_container(assignment.dispatch)

    async def _build(
        self, attempt: Attempt, spec: JobSpec, env: Mapping[str, str], *, finds_tracer: bool = True
    ) -> Job:
        """Return the job for a spec, which inherits some variables."""
        assignment = attempt.assignment
        dispatch = assignment.dispatch
        key = await assignment.secrets_key.get() if dispatch.secrets and assignment.secrets_key else ""

        def build() -> Job:
            keys = decrypt_keys(key, dispatch.project, dispatch.secrets)
            plain = decrypt_arguments(decrypt_variables(spec, keys), keys)
            command = attempt.kind.build_command(dispatch, plain, keys)
            directory = self._files.get_job_dir(dispatch, spec)
            site = self._files.host.site
            strace = attempt.isolation.find_tracer(env) if finds_tracer else ()
            return build_job(dispatch, command, directory, env, self._secrets_dir, site=site, strace=strace, key=key)

        if not (spec.prefers_project_dir or spec.function or spec.secrets or dispatch.check_inputs):  # Nothing blocks.
            return build()
        async with self._build_semaphore:
            return await run_in_thread(build)

    async def _stage(
        self, attempt: Attempt, spec: JobSpec, job: Job, *, is_started: bool = True, may_defer: bool = False
    ) -> Job:
        """Give a job its files, and return it as its isolation lets it reach them."""
        assignment = attempt.assignment
        dispatch = assignment.dispatch
        report = assignment.report_wait
        if spec.notice:
            assignment.log("stderr", f"warning: {spec.notice}\n")
        await attempt.isolation.verify(dispatch, spec)
        list_support = partial(attempt.kind.list_support, dispatch, spec, report)
        env = await self._inherited_env.get(dispatch, report)
        mounts, rest, matches = await self._files.stage(
            assignment, attempt.spec, env, report, list_support, is_started=is_started, may_defer=may_defer
        )
        if matches and spec.function is None:
            listed = await self._build(attempt, insert_matches(spec, matches), job.env)
            job = job.with_changes(argv=listed.argv, before=listed.before, after=listed.after, env=listed.env)
        await self._checkpoints.restore(assignment)
        crash_point("worker.inputs-staged")
        job = job.with_changes(input_list=str(self._files.host.site.get_input_list(dispatch.ref).absolute()))
        if rest is not None:  # The runner has another working directory.
            job = job.with_changes(stage=rest, directory=Path(job.directory).absolute())  # noqa: ASYNC240
        return await attempt.isolation.wrap(dispatch, spec, job, mounts)

    async def _add_command_settings(self, assignment: AssignedAttempt, job: Job) -> Job:
        """Return a job with the umask of its run's command, and on this host with that command's other settings."""
        command = await self._inherited_env.get_command(assignment.dispatch, assignment.report_wait)
        settings = command.process_settings if command is not None and self._is_on_own_host else ()
        return job.with_changes(
            umask=await self._inherited_env.find_umask(assignment.dispatch), process_settings=settings
        )

    def _add_host_limits(self, assignment: AssignedAttempt, job: Job) -> Job:
        if not self._has_host_limits:
            return job
        work_dir = self._site.get_attempt_work_dir(assignment.ref)
        directories = [work_dir]
        if job.checkpoint is not None:
            directories.append(get_checkpoint_dir(self._site, assignment.dispatch))
        return job.with_changes(
            own_dirs=[str(path.absolute()) for path in directories], max_processes=self._max_processes
        )

    def _prepare_submission(self, assignment: AssignedAttempt, job: Job, redactor: SecretRedactor) -> Job:
        """Return a job with the limits that its target enforces, and keep what the worker needs while it runs."""
        self.redactors[assignment.ref] = redactor
        if assignment.dispatch.work is JobWork.TURN:  # The worker applies the timeout to each turn instead.
            job = job.with_changes(timeout_s=None)
        if not self._enforces_lease:
            return job
        assignment.is_suspendable = assignment.dispatch.on_lost == "retry"
        return job.with_changes(max_suspension_s=self._max_suspension_s)


async def _use_redactor(assignment: AssignedAttempt, job: Job) -> SecretRedactor:
    """Keep a job's secrets out of the messages of its attempt, and return what removes them from other texts."""
    masks = (await assignment.reveal_secrets()).masks
    redactor = SecretRedactor(job.secrets.values(), masks) if job.secrets or masks else _NO_SECRETS
    assignment.redact = redactor.redact_message
    return redactor


def _strip(assignment: AssignedAttempt, job: Job) -> Job:
    """Return a job with only the fields that are needed once it has been started."""
    env = job.env if assignment.dispatch.check_inputs else {}
    return Job((), job.directory, env=env, timeout_s=job.timeout_s, resources=job.resources)
