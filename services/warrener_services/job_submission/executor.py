"""The executor of job tasks, which starts a job on a target, follows it, and collects its result.

What differs between jobs is chosen once for each attempt, and every job then takes the same steps:

* `JobKind` says what a command or a Python function needs besides its inputs.
* `Isolation` puts it into a sandbox or a container, or traces it.
* `Target`, `JobHost` and `HostAccess` stand for its host, which is the same for all jobs of a worker.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import structlog

from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError
from warrener.core.ids import AttemptRef, RunId, WorkerName
from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.files.requests import FileRequestHandler
from warrener.fs.site_layout import SiteLayout
from warrener.maintenance.collector import collect
from warrener.messages.files import FILES_FIELD, FilesRequest
from warrener.messages.reports import FullLogPage
from warrener.messages.run_files import RunFileRequest, RunFileResponse
from warrener.messages.state_keys import decrypt_keys
from warrener.messages.usage_and_progress import RequestedResources, ResourceUsage
from warrener.runtime.crash_points import crash_point
from warrener.scheduling.attempt_progress import AttemptProgressSample
from warrener.targets.base import (
    EnvironmentProvidingTarget,
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobOutputReader,
    LeaseEnforcingTarget,
    Target,
)
from warrener.targets.local import LocalTarget
from warrener.targets.redaction import SecretRedactor
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.command_words import list_stderr_targets
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.cancellation import (
    STOPPED_COLLECTION_TIMEOUT_S,
    await_uninterrupted,
    limit_after_stop,
    raise_if_stopped,
    shield_from_stop,
)
from warrener_services.job_submission.checkpoints import StoredCheckpoints
from warrener_services.job_submission.drivers import DriverJobs, DriverProcesses, StartedJob
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.follower import HostAccess, JobFollower
from warrener_services.job_submission.functions import FunctionJobs
from warrener_services.job_submission.inherited_env import InheritedEnv
from warrener_services.job_submission.isolation import (
    ConfinedIsolation,
    ContainerIsolation,
    Isolation,
    SandboxIsolation,
    TracingIsolation,
)
from warrener_services.job_submission.job_builder import (
    apply_default_image,
    build_job,
    decrypt_variables,
    extract_setup_error,
    get_checkpoint_dir,
)
from warrener_services.job_submission.job_files import JobFiles, explain_earlier_directory
from warrener_services.job_submission.job_kinds import CommandJobs, JobKind
from warrener_services.job_submission.launcher import JobLauncher
from warrener_services.job_submission.logs import FullLogStore
from warrener_services.job_submission.outcome import (
    UsedFiles,
    get_job_output,
    select_deciding_step,
)
from warrener_services.job_submission.progress import get_run_time_s, report_job

if TYPE_CHECKING:
    from warrener.worker.stored_environments import StoredEnvironments

log = structlog.get_logger(__name__)

T = TypeVar("T")
_MAX_CONCURRENT_BUILDS = 100
_ERROR_FILE_LINES = 15
_NO_SECRETS = SecretRedactor(())


class _Attempt(NamedTuple):
    """An attempt, and the choices that have been made for its job."""

    assignment: AssignedAttempt
    kind: JobKind
    isolation: Isolation

    @property
    def spec(self) -> JobSpec:
        """The job's spec. It is not kept here, so that a queued job need not hold it in memory."""
        return self.assignment.parse_spec(JobSpec)


class _LaunchedJob(NamedTuple):
    """A job that exists at the target. `job` has only the fields that are needed from then on."""

    attempt: _Attempt
    job: Job
    handle: JobHandle
    redactor: SecretRedactor


class JobExecutor:
    """Executes job tasks on one target.

    Jobs at this site inherit `PATH`, `HOME`, `LANG` and `TMPDIR` from the worker. Remote jobs get those of their own
    host.

    Args:
        target: Where the jobs run.
        secrets_dir: The directory with the secret files.
        site: The worker's site.
        worker: The worker's name, which is stored in each job's metadata. The workers of a site share the attempts
            directory, and each one recovers only its own jobs.
        files: Gives the jobs their inputs, and stores their outputs.
        get_log_retention: Returns how long full logs are kept.
        environments: Builds this worker's copies of environments, if it cannot see the originals.
        remote_python: The interpreter for function jobs on a remote target.
        inherit_env: Whether jobs that share this worker's files inherit its whole environment.
        default_image: The image for jobs without one, if the target runs every job in a container.
        max_suspension_s: How long a job whose lease has expired waits for a scheduler.
        is_shared: Whether jobs on this host are stopped before they use up its disk or `max_processes`.
        max_processes: How many processes and threads these jobs may have together.
    """

    kind = TaskKind.JOB

    def __init__(
        self,
        target: Target,
        secrets_dir: Path,
        *,
        site: SiteLayout,
        worker: WorkerName,
        files: JobFiles,
        get_log_retention: Callable[[], timedelta] = lambda: timedelta(days=1),
        environments: StoredEnvironments | None = None,
        remote_python: str = "python3",
        inherit_env: bool = False,
        default_image: str = "",
        max_suspension_s: float = 0.0,
        is_shared: bool = False,
        max_processes: int | None = None,
    ) -> None:
        self._max_processes = max_processes
        self._max_suspension_s = max_suspension_s
        self._target = target
        self._files = files
        self._default_image = default_image
        self.enforces_lease = isinstance(target, LeaseEnforcingTarget)
        self._launcher = JobLauncher(target, site, worker)
        self._host_access = HostAccess.create(is_local=files.host.is_local, is_detached=not self.enforces_lease)
        self.file_requests = FileRequestHandler(files.stores)
        self._secrets_dir = secrets_dir
        self._site = site
        self._environments = environments
        self._is_on_own_host = isinstance(target, LocalTarget) and files.host.is_local
        self._has_host_limits = is_shared and self._is_on_own_host
        self._inherited_env = InheritedEnv(inherit_all=inherit_env, is_remote=not files.host.is_local)
        self._commands = CommandJobs()
        self._functions = FunctionJobs(files, remote_python)
        self._checkpoints = StoredCheckpoints(files)
        jobs = DriverJobs(self._start_driver, self._launcher.set_lease, self._remove_driver, self._raise_driver_failure)
        self.drivers = DriverProcesses(jobs, files, self._functions)
        self._lost: dict[AttemptRef, JobLost] = {}
        """The batch jobs that were lost while no worker monitored them."""
        self._without_files: set[AttemptRef] = set()
        """The attempts that leave nothing to clean up: file requests, and turns, whose process `drivers` removes."""
        self._has_recovered = False
        self._redactors: dict[AttemptRef, SecretRedactor] = {}
        self._build_semaphore = asyncio.Semaphore(_MAX_CONCURRENT_BUILDS)
        self._full_logs = FullLogStore(site.logs_dir, get_log_retention)

    async def execute(self, assignment: AssignedAttempt) -> Json:
        dispatch = assignment.dispatch
        handle = self._launcher.handles.get(assignment.ref)
        if handle is not None and dispatch.history is None:  # The job exists, so nothing may delay following it.
            return await self._complete(await self._reattach(assignment, handle))
        async with self._inherited_env.use_permissions(dispatch):
            if dispatch.is_confined:
                self._check_confinement()
            if dispatch.history is not None:
                self._without_files.add(assignment.ref)
                return await self.drivers.execute(assignment, dispatch.history)
            if FILES_FIELD in dispatch.body:
                self._without_files.add(assignment.ref)
                return await self._execute_file_request(assignment)
            if dispatch.touch is not None:
                self._without_files.add(assignment.ref)
                await self._files.touch(
                    assignment, dispatch.touch, await self._inherited_env.get(dispatch, assignment.report_wait)
                )
                return {"exit_code": 0} if dispatch.touch.time_s is None else dispatch.touch.output
            return await self._execute_job(assignment)

    async def _execute_job(self, assignment: AssignedAttempt) -> Json:
        try:
            launched = await self._start(assignment)
        except TaskFailedError:
            if assignment.ref not in self._launcher.handles:
                await await_uninterrupted(self._files.restore_old_outputs(assignment.ref, assignment))
            raise
        return await self._complete(launched)

    async def _execute_file_request(self, assignment: AssignedAttempt) -> Json:
        dispatch = assignment.dispatch
        request = FilesRequest.model_validate(dispatch.body[FILES_FIELD])
        report = assignment.report_wait
        if request.queries:
            return await self._files.examiner.answer(
                dispatch, request.queries, await self._inherited_env.get(dispatch, report), report
            )
        with translate_os_errors("cannot work on the run's files"):
            return await self._files.open(dispatch, report).handle(request)

    def _check_confinement(self) -> None:
        """Raise `TaskFailedError` unless this worker's settings keep the projects of a shared pool apart."""
        from warrener.workflows.spec.confinement import build_confinement_error, check_access

        if not self._is_on_own_host:
            raise build_confinement_error("this worker has a target; ask an administrator to move it to another pool")
        check_access(self._files.access)

    # ── Starting ──

    def _get_spec(self, assignment: AssignedAttempt) -> JobSpec:
        """Return the spec from which an attempt's job is built, which has the target's image unless it has its own."""
        return apply_default_image(assignment.parse_spec(JobSpec), self._default_image)

    def _choose(self, assignment: AssignedAttempt, spec: JobSpec) -> _Attempt:
        """Decide how an attempt's job runs."""
        dispatch = assignment.dispatch
        kind: JobKind = self._commands if spec.function is None else self._functions
        if spec.script is not None:
            from warrener_services.job_submission.scripts import ScriptJobs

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
        return _Attempt(assignment, kind, isolation)

    async def _start(self, assignment: AssignedAttempt, on_staged: Callable[[], None] = lambda: None) -> _LaunchedJob:
        """Give an attempt's job its files, and start it."""
        if quota_error := assignment.dispatch.quota_error:
            raise TaskFailedError(FailureCause.REJECTED, f"the job was not started, because {quota_error}")
        received_ns = time.time_ns()
        if not self.enforces_lease:
            report_job(assignment, JobActive("queued"))
        assignment.timeout_start_s = float("inf")  # Staging the inputs does not count towards the timeout.
        if self._has_host_limits:
            await self._files.wait_for_reserve(assignment.report_wait)
        await self._adapt_dispatch(assignment)
        attempt = self._choose(assignment, self._get_spec(assignment))
        inherited = await self._inherited_env.get(assignment.dispatch, assignment.report_wait)
        inherited = self._files.activate_project(inherited, attempt.spec.directory)
        if isinstance(self._target, EnvironmentProvidingTarget):
            inherited = self._inherited_env.select_overrides(inherited)
        job = await self._build(attempt, self._get_spec(assignment), attempt.isolation.select_env(inherited))
        redactor = _use_redactor(assignment, job)
        job = await self._stage(attempt, self._get_spec(assignment), job)
        job = await self._add_command_settings(assignment, job)
        job = self._add_host_limits(assignment, job)
        on_staged()
        job = self._prepare_submission(assignment, replace(job, received_ns=received_ns), redactor)
        handle = await self._launcher.start(assignment, job)
        return _LaunchedJob(attempt, _strip(assignment, job), handle, redactor)

    async def _reattach(self, assignment: AssignedAttempt, handle: JobHandle) -> _LaunchedJob:
        """Take up a job that an earlier worker process has started. If it cannot be built again, it is killed."""
        received_ns = time.time_ns()
        if (lost := self._lost.pop(assignment.ref, None)) is not None:
            report_job(assignment, lost)
            raise TaskFailedError(FailureCause.LOST, lost.reason)
        assignment.timeout_start_s = float("inf")
        try:
            attempt = self._choose(assignment, self._get_spec(assignment))
            building = self._build(
                attempt, self._get_spec(assignment), attempt.isolation.select_env({}), finds_tracer=False
            )
            job = await shield_from_stop(assignment, building)
        except TaskFailedError:
            await await_uninterrupted(self._launcher.kill(handle, assignment.stop_reason or "revoked"))
            raise
        redactor = _use_redactor(assignment, job)
        job = self._prepare_submission(assignment, replace(job, received_ns=received_ns), redactor)
        await self._launcher.resume(assignment, job)
        return _LaunchedJob(attempt, _strip(assignment, job), handle, redactor)

    @contextlib.asynccontextmanager
    async def rebuild(self, assignment: AssignedAttempt, changes: Mapping[str, Any]) -> AsyncIterator[Job]:
        """Give a job its files, and yield it without starting it. `changes` to its spec do not affect its inputs."""
        spec = assignment.parse_spec(JobSpec).model_copy(update=changes)
        attempt = self._choose(assignment, spec)
        job = await self._build(attempt, spec, self._inherited_env.select(None))
        try:
            yield await self._stage(attempt, spec, job, is_started=False)
        finally:
            with contextlib.suppress(TimeoutError):  # The host is down, and a cleanup will remove the directory.
                await asyncio.wait_for(self._files.host.remove(assignment.ref), STOPPED_COLLECTION_TIMEOUT_S)

    async def _adapt_dispatch(self, assignment: AssignedAttempt) -> None:
        """Make a job use this worker's copy of its environment, and confine its container if there is a sandbox."""
        if self._environments is not None:
            await self._environments.use_own_copy(assignment)
        if self._files.sandbox is not None and assignment.parse_spec(JobSpec).is_in_container:
            from warrener.workflows.spec.confinement import confine_container

            assignment.dispatch = confine_container(assignment.dispatch)

    async def _build(
        self, attempt: _Attempt, spec: JobSpec, env: Mapping[str, str], *, finds_tracer: bool = True
    ) -> Job:
        """Return the job for a spec, which inherits some variables."""
        assignment = attempt.assignment
        dispatch = assignment.dispatch
        key = await assignment.secrets_key.get() if dispatch.secrets and assignment.secrets_key else ""

        def build() -> Job:
            keys = decrypt_keys(key, dispatch.project, dispatch.secrets)
            command = attempt.kind.build_command(dispatch, decrypt_variables(spec, keys), keys)
            directory = self._files.get_job_dir(dispatch, spec)
            site = self._files.host.site
            strace = attempt.isolation.find_tracer(env) if finds_tracer else ()
            return build_job(dispatch, command, directory, env, self._secrets_dir, site=site, strace=strace, key=key)

        if not (spec.prefers_project_dir or spec.function or spec.secrets or dispatch.check_inputs):  # Nothing blocks.
            return build()
        async with self._build_semaphore:
            return await asyncio.to_thread(build)

    async def _stage(self, attempt: _Attempt, spec: JobSpec, job: Job, *, is_started: bool = True) -> Job:
        """Give a job its files, and return it as its isolation lets it reach them."""
        assignment = attempt.assignment
        dispatch = assignment.dispatch
        report = assignment.report_wait
        if spec.notice:
            assignment.log("stderr", f"warning: {spec.notice}\n")
        await attempt.isolation.verify(dispatch, spec)
        support = await attempt.kind.list_support(dispatch, spec, report)
        env = await self._inherited_env.get(dispatch, report)
        mounts = await self._files.stage(assignment, attempt.spec, env, report, support, is_started=is_started)
        await self._checkpoints.restore(assignment)
        crash_point("worker.inputs-staged")
        job = replace(job, input_list=str(self._files.host.site.get_input_list(dispatch.ref).absolute()))
        return await attempt.isolation.wrap(dispatch, spec, job, mounts)

    async def _add_command_settings(self, assignment: AssignedAttempt, job: Job) -> Job:
        """Return a job with the umask of its run's command, and on this host with that command's other settings."""
        command = await self._inherited_env.get_command(assignment.dispatch, assignment.report_wait)
        settings = command.process_settings if command is not None and self._is_on_own_host else ()
        return replace(job, umask=await self._inherited_env.find_umask(assignment.dispatch), process_settings=settings)

    def _add_host_limits(self, assignment: AssignedAttempt, job: Job) -> Job:
        if not self._has_host_limits:
            return job
        work_dir = self._site.get_attempt_work_dir(assignment.ref)
        directories = [work_dir]
        if job.checkpoint is not None:
            directories.append(get_checkpoint_dir(self._site, assignment.dispatch))
        return replace(job, own_dirs=[str(path.absolute()) for path in directories], max_processes=self._max_processes)

    def _prepare_submission(self, assignment: AssignedAttempt, job: Job, redactor: SecretRedactor) -> Job:
        """Return a job with the limits that its target enforces, and keep what the worker needs while it runs."""
        self._redactors[assignment.ref] = redactor
        if assignment.dispatch.history is not None:  # The worker applies the timeout to each turn instead.
            job = replace(job, timeout_s=None)
        if not self.enforces_lease:
            assignment.parsed_spec = None  # Thousands of jobs may be queued at the target for days.
            return job
        assignment.is_suspendable = assignment.dispatch.on_lost == "retry"
        return replace(job, max_suspension_s=self._max_suspension_s)

    # ── Following and collecting ──

    async def _complete(self, launched: _LaunchedJob) -> Json:
        """Follow a job to its end, and return its output."""
        assignment = launched.attempt.assignment
        crash_point("worker.started")
        assignment.timeout_start_s = asyncio.get_running_loop().time()
        reader = self._target.open_output(launched.handle)
        follower = JobFollower(assignment, reader, launched.redactor, self._host_access)
        try:
            ended = await self._follow(launched, follower)
            return await self._collect(launched, follower, ended)
        except BaseException as error:
            if isinstance(error, Exception) or assignment.stop_reason is not None:  # Otherwise the job goes on.
                await await_uninterrupted(self._files.restore_old_outputs(assignment.ref, assignment))
            raise

    async def _follow(self, launched: _LaunchedJob, follower: JobFollower) -> JobFinished | JobLost:
        """Return the final status of a job. If the attempt is asked to stop, or fails, kill the job."""
        assignment = launched.attempt.assignment
        handle = launched.handle
        try:
            raise_if_stopped(assignment)
            return await follower.wait_for_end(self._launcher.poller, handle)
        except asyncio.CancelledError:
            if assignment.stop_reason is None:
                raise
            ended = await await_uninterrupted(self._launcher.kill(handle, assignment.stop_reason))
            follower.progress.set_end(ended)
            if isinstance(ended, JobLost) and ended.never_started:
                follower.progress.set_wait_reason(None)
            else:
                await await_uninterrupted(self._read_rest(handle, follower, ended, lambda _: None))
            assignment.usage = _build_usage(ended, launched.job)
            if isinstance(ended, JobFinished) and ended.stop_reason is None and ended.error is None:
                return ended  # It had already finished, perhaps while this host was suspended.
            await await_uninterrupted(self._record_writes(launched))
            await await_uninterrupted(self._checkpoints.save(assignment))
            raise
        except Exception:
            # A job that is reported as failed must not keep running.
            follower.progress.set_end(await await_uninterrupted(self._launcher.kill(handle, "revoked")))
            raise

    async def _collect(self, launched: _LaunchedJob, follower: JobFollower, ended: JobFinished | JobLost) -> Json:
        """Store the outputs of a job that has ended, and return its output. If it has failed, keep its files."""
        assignment = launched.attempt.assignment

        def read_result(reader: JobOutputReader) -> tuple[Json, UsedFiles]:
            tail = follower.log.stderr_tail
            return _resolve_output(launched.attempt, launched.job, ended, reader, tail, launched.redactor)

        async def finish() -> tuple[Json, UsedFiles, dict[str, str]]:
            written = await self._record_writes(launched)
            output, used = await self._read_rest(launched.handle, follower, ended, read_result)
            return output, used, written

        follower.progress.stop_timeout()
        assignment.warning = ended.warning if isinstance(ended, JobFinished) else ""
        try:
            output, used, written = await shield_from_stop(assignment, finish())
            await limit_after_stop(assignment, self._store_outputs(launched, used, written))
        except TaskFailedError as error:
            if error.cause is not FailureCause.LOST:
                errors = follower.log.stderr_tail.replace(f"{launched.job.directory}/", "")
                await limit_after_stop(assignment, self._examine_failure(launched, error, errors))
            raise
        crash_point("worker.outputs-stored")
        return output

    async def _read_rest(
        self,
        handle: JobHandle,
        follower: JobFollower,
        ended: JobFinished | JobLost,
        then: Callable[[JobOutputReader], T],
    ) -> T:
        """Call `JobFollower.read_rest`, and save the job's full log if that is too long for the database."""
        try:
            return await follower.read_rest(ended, then)
        finally:
            if follower.log.is_truncated:
                await self._save_full_log(handle)

    async def _record_writes(self, launched: _LaunchedJob) -> dict[str, str]:
        attempt = launched.attempt
        return await self._files.record_writes(attempt.assignment.dispatch, attempt.spec, launched.job.directory)

    async def _check_inputs(self, launched: _LaunchedJob) -> tuple[str, list[str]]:
        attempt = launched.attempt
        env = {**self._inherited_env.select(None), **launched.job.env}
        return await attempt.isolation.check_inputs(attempt.assignment.dispatch, attempt.spec, env)

    async def _store_outputs(self, launched: _LaunchedJob, used: UsedFiles, written: Mapping[str, str]) -> None:
        attempt = launched.attempt
        assignment = attempt.assignment
        spec = attempt.spec
        last_progress = assignment.progress
        problem, warnings = await self._check_inputs(launched)
        if problem:
            raise TaskFailedError(FailureCause.REJECTED, problem)
        warnings += await self._files.collect(assignment, spec, assignment.report_wait, used.written)
        warnings += await attempt.kind.record_used_files(assignment, spec, launched.job, used, written)
        crash_point("worker.outputs-collected")
        warnings += await self._files.drop_old_outputs(assignment.ref)
        if assignment.progress is not last_progress:  # The last message of a transfer must not stay visible.
            assignment.progress = last_progress or AttemptProgressSample(None, "", 0.0)
        for warning in warnings:
            assignment.log("stderr", f"warning: {warning}\n")
        assignment.warning = "; ".join(filter(None, [assignment.warning, spec.notice, *warnings]))

    async def _examine_failure(self, launched: _LaunchedJob, error: TaskFailedError, errors: str) -> None:
        """Keep what a failed job has written, and look for a hint. If its errors went to a file, log its end."""
        assignment = launched.attempt.assignment
        spec = launched.attempt.spec
        await self._checkpoints.save(assignment)
        logs = spec.log_paths or ([] if errors else list_stderr_targets(spec.argv, spec.env))
        failed = await self._files.keep_failed(assignment, logs)
        await self._files.share_exception(assignment, error, failed)
        tails = {name: launched.redactor.redact_text(text) for name, text in failed.tails.items()}
        for name, text in tails.items():
            if lines := text.strip().splitlines():
                assignment.log("stderr", "\n".join([f"note: the end of {name}:", *lines[-_ERROR_FILE_LINES:], ""]))
        error_text = launched.attempt.kind.get_error_text(error, errors, failed.written)
        if error_text is None:
            return
        note = ""
        with contextlib.suppress(TaskFailedError):
            note, _ = await self._check_inputs(launched)
        logged = (text.replace(f"{launched.job.directory}/", "") for text in tails.values())
        error_text = "\n".join(filter(None, [error_text, *logged]))
        note = note or explain_earlier_directory(error_text, assignment.ref)
        note = note or await self._files.explain_failure(assignment.dispatch, spec, error_text)
        assignment.failure_note = note or spec.index_hint

    # ── The processes of workflow functions ──

    def list_drivers(self) -> Sequence[AttemptRef]:
        return self.drivers.list_waiting()

    def drop_driver(self, turn: AttemptRef) -> None:
        self.drivers.drop(turn)

    async def _start_driver(self, assignment: AssignedAttempt, on_staged: Callable[[], None]) -> StartedJob:
        if not self._is_on_own_host:
            message = (
                "a workflow function needs a job worker that runs jobs on its own host, but this one sends them to a "
                "target; give that target a name, and start another job worker without one"
            )
            raise TaskFailedError(FailureCause.REJECTED, message)
        try:
            _, job, handle, redactor = await self._start(assignment, on_staged)
            raise_if_stopped(assignment)
        except BaseException:
            await await_uninterrupted(self._remove_driver(assignment.ref))
            raise
        assignment.timeout_start_s = asyncio.get_running_loop().time()
        ending = self._launcher.poller.get_exit_future(handle)
        return StartedJob(job, handle, ending, self._target.open_output(handle), redactor)

    async def _remove_driver(self, ref: AttemptRef) -> None:
        if (handle := self._launcher.handles.get(ref)) is not None:
            await self._launcher.kill(handle, "revoked")
        await self._remove_attempt(ref)

    def _raise_driver_failure(self, assignment: AssignedAttempt, started: StartedJob, stderr_tail: str) -> None:
        attempt = self._choose(assignment, self._get_spec(assignment))
        _resolve_output(attempt, started.job, started.exit.result(), started.reader, stderr_tail, started.redactor)

    # ── Leases, recovery and cleanup ──

    async def extend_lease(self, assignment: AssignedAttempt) -> None:
        if assignment.dispatch.history is not None:
            await self.drivers.extend_lease(assignment)
        else:
            await self._launcher.extend_lease(assignment)

    async def recover(self) -> Sequence[AssignedAttempt]:
        recovered: list[AssignedAttempt] = []
        existing = await self._launcher.list_own_jobs()
        self._files.swaps.unsettled.update(handle.ref for handle in existing if self._files.host.is_local)
        states = await self._target.poll(existing, 0) if existing else {}
        for handle in existing:
            state = states[handle.ref]
            if isinstance(state, JobLost) and state.job_id:
                self._lost[handle.ref] = state  # Its report will have the job's ID, its node and the reason.
            elif isinstance(state, JobLost):  # The next heartbeat omits the attempt, which proves that it has stopped.
                log.warning(
                    "job died with the previous worker process, possibly in a host restart", attempt=str(handle.ref)
                )
                await self._remove_attempt(handle.ref)
                continue
            try:
                assignment = self._launcher.adopt(handle)
                if assignment.dispatch.body.get(
                    "is_workflow_function"
                ):  # Its pipes are closed, and its turn is repeated.
                    await self._remove_driver(handle.ref)
                else:
                    # It may have to wait for a scheduler's key before it is launched.
                    assignment.is_suspendable = self.enforces_lease and assignment.dispatch.on_lost == "retry"
                    recovered.append(assignment)
            except (ValueError, KeyError, TypeError, RecursionError) as error:
                await self._discard_unreadable(handle, error)
            is_unstarted = self.enforces_lease and isinstance(state, JobActive) and state.phase == "queued"
            if is_unstarted and handle.ref in self._launcher.handles:
                await self._discard_unstarted(handle)
        self._has_recovered = True
        return recovered

    def list_runs_with_jobs(self) -> set[RunId] | None:
        """Return the runs for which this worker has jobs at its target, or `None` if it has not found out yet."""
        return {ref.run for ref in self._launcher.handles} if self._has_recovered else None

    async def _discard_unstarted(self, handle: JobHandle) -> None:
        """Have a job staged again, because only staging gives it its sandbox, its confinement and its mounts."""
        if isinstance(await self._launcher.kill(handle, "revoked"), JobLost):  # Otherwise it has just started.
            await self._remove_attempt(handle.ref)

    async def _discard_unreadable(self, handle: JobHandle, error: Exception) -> None:
        """Kill a job whose metadata is damaged. Its result could not be reported, so the task will be requeued."""
        log.warning(
            "killing a job from an earlier worker instance, its metadata is unreadable",
            attempt=str(handle.ref),
            error=str(error),
        )
        await self._launcher.kill(handle, "revoked")
        await self._remove_attempt(handle.ref)

    async def clean_up(self, ref: AttemptRef) -> None:
        if ref in self._without_files:
            self._without_files.remove(ref)
        else:
            await self._remove_attempt(ref)

    async def _remove_attempt(self, ref: AttemptRef) -> None:
        self._redactors.pop(ref, None)
        await self._files.restore_old_outputs(ref)
        await self._launcher.remove(ref)
        await self._files.host.remove(ref)  # Inputs may have been staged even if the job never started.

    # ── Requests of gateways ──

    async def read_full_log(self, ref: AttemptRef, start: int) -> FullLogPage | None:
        handle = self._launcher.handles.get(ref)
        if start == 0 and handle is not None and ref in self._redactors:
            await self._save_full_log(handle)  # Save the log so far, because the job may still be running.
        return await asyncio.to_thread(self._full_logs.read_page, ref, start)

    async def _save_full_log(self, handle: JobHandle) -> None:
        reader = self._target.open_output(handle)
        redactor = self._redactors[handle.ref]
        try:
            save = partial(self._full_logs.save, handle.ref, reader, redactor)
            await asyncio.get_running_loop().run_in_executor(self._host_access.readers, save)
        except (OSError, UnavailableError) as error:
            log.warning("cannot save a job's full log", attempt=str(handle.ref), error=str(error))

    async def answer_file_request(self, request: RunFileRequest) -> RunFileResponse:
        return await self.file_requests.handle(request, self.examine_jobs)

    async def examine_jobs(self, request: RunFileRequest, env: Mapping[str, str] | None = None) -> RunFileResponse:
        """Answer a request about jobs that do not exist yet. `env` has the variables of their command, if any."""
        if request.action in ("survey", "clean", "measure"):
            return await collect(request, self._files.stores, self._files.host)
        return await self._files.examiner.examine(request, self._inherited_env.select(env))


def _use_redactor(assignment: AssignedAttempt, job: Job) -> SecretRedactor:
    """Keep a job's secrets out of the messages of its attempt, and return what removes them from other texts."""
    redactor = SecretRedactor(job.secrets.values()) if job.secrets else _NO_SECRETS
    assignment.redact = redactor.redact_message
    return redactor


def _strip(assignment: AssignedAttempt, job: Job) -> Job:
    """Return a job with only the fields that are needed once it has been started."""
    env = job.env if assignment.dispatch.check_inputs else {}
    return Job((), job.directory, env=env, timeout_s=job.timeout_s, resources=job.resources)


def _resolve_output(  # noqa: PLR0917 - the job and what it has left
    attempt: _Attempt,
    job: Job,
    ended: JobFinished | JobLost,
    reader: JobOutputReader,
    stderr_tail: str,
    redactor: SecretRedactor,
) -> tuple[Json, UsedFiles]:
    """Return a finished job's output and the files that its function has used, and record its exits and usage.

    Raises:
        TaskFailedError: If the job failed.
    """
    assignment = attempt.assignment
    spec = attempt.spec
    part = None
    if isinstance(ended, JobFinished):
        checkpoint = spec.checkpoint
        if checkpoint is not None and ended.exit_code == checkpoint.exit and ended.stop_reason == "timeout":
            # The job saved its state in time, and its exit code requests a continuation.
            ended = replace(ended, stop_reason=None)
        if spec.setup is not None or spec.environment is not None:
            ended, stderr_tail = extract_setup_error(ended, stderr_tail)
        if ended.parts:
            ended, part, assignment.exit_summary = select_deciding_step(ended, spec)
    assignment.usage = _build_usage(ended, job)
    if part is None:
        attempt.kind.raise_recorded_error(ended, reader, redactor)
    output = get_job_output(
        ended,
        reader,
        stderr_tail,
        redactor,
        timeout_s=job.timeout_s,
        part=part,
        resources=job.resources,
        has_auto_memory=assignment.dispatch.has_auto_memory,
    )
    has_run = isinstance(ended, JobFinished) and (not ended.parts or any(step.part == "main" for step in ended.parts))
    return attempt.kind.parse_output(output, has_run=has_run)


def _build_usage(ended: JobFinished | JobLost, job: Job) -> ResourceUsage | None:
    """Return a job's resource usage together with its requested resources, or `None` if it was not measured."""
    if isinstance(ended, JobLost) or ended.usage is None:
        return None
    return ResourceUsage(
        **ended.usage._asdict(), run_s=get_run_time_s(ended), requested=RequestedResources(**job.resources._asdict())
    )
