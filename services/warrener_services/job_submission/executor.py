"""The executor of job tasks, which starts a command on a target, follows it, and collects its result."""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeVar

import structlog

from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError
from warrener.core.ids import AttemptRef, InstanceId, RunId, WorkerName
from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.files.requests import FileRequestHandler
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.maintenance.collector import collect
from warrener.messages.dispatches import Dispatch
from warrener.messages.files import FILES_FIELD, FilesRequest
from warrener.messages.reports import FullLogPage
from warrener.messages.run_files import RunFileRequest, RunFileResponse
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
    JobPostponed,
    LeaseEnforcingTarget,
    Target,
    TargetUnreachable,
)
from warrener.targets.local import LocalTarget
from warrener.targets.redaction import SecretRedactor
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.command_words import list_stderr_targets
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.checkpoints import StoredCheckpoints
from warrener_services.job_submission.drivers import DriverJobs, DriverProcesses, StartedJob
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.functions import FunctionJobs
from warrener_services.job_submission.inherited_env import InheritedEnv
from warrener_services.job_submission.job_builder import apply_default_image, build_job, extract_setup_error
from warrener_services.job_submission.job_files import JobFiles, explain_earlier_directory
from warrener_services.job_submission.logs import FullLogStore, JobLogFollower
from warrener_services.job_submission.outcome import (
    UsedFiles,
    get_function_result,
    get_job_output,
    get_used_files,
    raise_function_error,
    select_deciding_step,
)
from warrener_services.job_submission.poller import JobStatusPoller
from warrener_services.job_submission.progress import JobProgressTracker, get_run_time_s, report_job

if TYPE_CHECKING:
    from warrener.worker.stored_environments import StoredEnvironments

log = structlog.get_logger(__name__)

T = TypeVar("T")
LOG_POLL_INTERVAL_S = 0.2
"""How often a running job's output is polled for its live log."""
MAX_LOCAL_POLL_INTERVAL_S = 5.0
MAX_REMOTE_POLL_INTERVAL_S = 15.0
"""The polls of a job slow down to these intervals while it reports neither output nor progress."""
_POLL_BACKOFF = 1.25
FULL_RATE_JOB_COUNT = 66
"""Above this number of running jobs, each one is polled less often, so that the total cost stays constant."""
MAX_CONCURRENT_STARTS = 1000
"""The maximum number of jobs that are being started concurrently, which is two full job arrays.

Starting a job takes more memory than waiting for it, on both hosts, and Python returns little of that memory to the
system.
"""
_MAX_CONCURRENT_BUILDS = 100
_ERROR_FILE_LINES = 15
_SLOW_START_S = 5.0
_STOPPED_COLLECTION_TIMEOUT_S = 30.0
_NO_SECRETS = SecretRedactor(())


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
    ) -> None:
        self._max_suspension_s = max_suspension_s
        self._target = target
        self._files = files
        self._default_image = default_image
        self.enforces_lease = isinstance(target, LeaseEnforcingTarget)
        self._poller = JobStatusPoller(target)
        self.file_requests = FileRequestHandler(files.stores)
        self._secrets_dir = secrets_dir
        self._site = site
        self._worker = worker
        self._environments = environments
        self._is_remote = not files.host.is_local
        self._is_on_own_host = isinstance(target, LocalTarget) and not self._is_remote
        self._inherited_env = InheritedEnv(inherit_all=inherit_env, is_remote=self._is_remote)
        self._functions = FunctionJobs(files, remote_python)
        self._checkpoints = StoredCheckpoints(files)
        jobs = DriverJobs(self._start_driver, self._extend_job_lease, self._remove_driver, _raise_driver_failure)
        self.drivers = DriverProcesses(jobs, files, self._functions)
        self._handles: dict[AttemptRef, JobHandle] = {}
        self._lost: dict[AttemptRef, JobLost] = {}
        """The batch jobs that were lost while no worker monitored them."""
        self._without_files: set[AttemptRef] = set()
        """The attempts that leave nothing to clean up: file requests, and turns, whose process `drivers` removes."""
        self._has_recovered = False
        self._redactors: dict[AttemptRef, SecretRedactor] = {}
        self._start_semaphore = asyncio.Semaphore(MAX_CONCURRENT_STARTS)
        self._build_semaphore = asyncio.Semaphore(_MAX_CONCURRENT_BUILDS)
        self._full_logs = FullLogStore(site.logs_dir, get_log_retention)
        self._reader_pool = ThreadPoolExecutor(thread_name_prefix="output-reader") if self._is_remote else None
        """Remote readers get their own pool, because they may wait for a login that needs a shared thread."""

    def list_drivers(self) -> Sequence[AttemptRef]:
        return self.drivers.list_waiting()

    def drop_driver(self, turn: AttemptRef) -> None:
        self.drivers.drop(turn)

    async def execute(self, assignment: AssignedAttempt) -> Json:
        if assignment.ref in self._handles:  # The job exists, so nothing may delay following it.
            return await self._execute_attempt(assignment)
        async with self._inherited_env.use_permissions(assignment.dispatch):
            return await self._execute_attempt(assignment)

    async def _execute_attempt(self, assignment: AssignedAttempt) -> Json:
        dispatch = assignment.dispatch
        if dispatch.is_confined and assignment.ref not in self._handles:
            self._check_confinement()
        if dispatch.history is not None:
            self._without_files.add(assignment.ref)
            return await self.drivers.execute(assignment, dispatch.history)
        if FILES_FIELD not in dispatch.body:
            return await self._execute_job(assignment)
        self._without_files.add(assignment.ref)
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

    def _is_traced(self, dispatch: Dispatch, spec: JobSpec) -> bool:
        if not dispatch.check_inputs:
            return False

        is_plain = not (spec.is_driver or apply_default_image(spec, self._default_image).is_in_container)
        return self._is_on_own_host and is_plain and self._files.sandbox is None

    async def _check_inputs(self, dispatch: Dispatch, spec: JobSpec, job: Job) -> tuple[str, list[str]]:
        """Return the undeclared inputs of a finished job as a problem, if its run checks them, and warnings."""
        if not dispatch.check_inputs:
            return "", []
        if self._is_traced(dispatch, spec):
            from warrener_services.job_submission.input_check import check_inputs

            return await check_inputs(self._files, dispatch, spec, {**self._inherited_env.select(None), **job.env})
        place = (
            "in a container"
            if spec.is_in_container
            else "in a sandbox"
            if self._files.sandbox
            else "on a target other than `local`"
        )
        return "", [f"its inputs were not checked, because it ran {place}"]

    async def _stage_inputs(self, assignment: AssignedAttempt, spec: JobSpec, job: Job) -> Job:
        """Give a job its files, and return it with the mounts that its container needs for them."""
        dispatch = assignment.dispatch
        report = assignment.report_wait
        if spec.notice:
            assignment.log("stderr", f"warning: {spec.notice}\n")
        if dispatch.is_confined:
            from warrener_services.job_submission.confinement import check_image

            await run_in_thread(check_image, spec.environment, self._site, dispatch.project)
        support = await self._functions.list_support(dispatch, spec, report) if spec.function else ()
        env = await self._inherited_env.get(dispatch, report)
        mounts = await self._files.stage(assignment, assignment.parse_spec(JobSpec), env, report, support)
        await self._checkpoints.restore(assignment)
        crash_point("worker.inputs-staged")
        job = replace(job, input_list=str(self._files.host.site.get_input_list(dispatch.ref).absolute()))
        if self._files.sandbox is not None and job.container is None:
            from warrener_services.job_submission.confinement import build_sandbox

            sdk_dir = self._functions.get_code_dirs(dispatch, spec)["sdk"]
            with translate_os_errors("cannot prepare the job's sandbox"):
                sandbox = await run_in_thread(build_sandbox, self._files.sandbox, self._site, dispatch, spec, sdk_dir)
            return replace(job, sandbox=sandbox)
        if spec.function is not None and not self._is_traced(dispatch, spec):
            job = replace(job, preload=await self._functions.list_preloaded(dispatch, spec, job))
        if job.container is None:
            return job
        mounts = [*job.container.mounts, *mounts, *self._functions.list_mounts(dispatch, spec)]
        if dispatch.is_confined:
            from warrener_services.job_submission.confinement import list_root_mounts

            mounts = await run_in_thread(list_root_mounts, mounts, self._files.access)
        return replace(job, container=job.container._replace(mounts=mounts, is_confined=dispatch.is_confined))

    @contextlib.asynccontextmanager
    async def rebuild(self, assignment: AssignedAttempt, changes: Mapping[str, Any]) -> AsyncIterator[Job]:
        """Give a job its files, and yield it without starting it. `changes` to its spec do not affect its inputs."""
        spec = assignment.parse_spec(JobSpec).model_copy(update=changes)
        job = await self._build_job(assignment, spec, self._inherited_env.select(None))
        try:
            yield await self._stage_inputs(assignment, spec, job)
        finally:
            with contextlib.suppress(TimeoutError):  # The host is down, and a cleanup will remove the directory.
                await asyncio.wait_for(self._files.host.remove(assignment.ref), _STOPPED_COLLECTION_TIMEOUT_S)

    async def _start_driver(self, assignment: AssignedAttempt, on_staged: Callable[[], None]) -> StartedJob:

        if not self._is_on_own_host:
            message = (
                "a workflow function needs a job worker that runs jobs on its own host, but this one sends them to a "
                "target; give that target a name, and start another job worker without one"
            )
            raise TaskFailedError(FailureCause.REJECTED, message)
        try:
            job, handle, redactor = await self._launch(assignment, on_staged)
            _raise_if_stopped(assignment)
        except BaseException:
            await _await_uninterrupted(self._remove_driver(assignment.ref))
            raise
        assignment.timeout_start_s = asyncio.get_running_loop().time()
        return StartedJob(job, handle, self._poller.get_exit_future(handle), self._target.open_output(handle), redactor)

    async def _remove_driver(self, ref: AttemptRef) -> None:
        if (handle := self._handles.get(ref)) is not None:
            await self._kill_and_wait(handle, "revoked")
        await self._remove_attempt(ref)

    async def _launch(
        self, assignment: AssignedAttempt, on_staged: Callable[[], None] = lambda: None
    ) -> tuple[Job, JobHandle, SecretRedactor]:
        """Give an attempt's job its files and start it, or reattach to it."""
        received_ns = time.time_ns()
        self._report_initial_status(assignment)
        assignment.timeout_start_s = float("inf")  # Staging the inputs does not count towards the timeout.
        if self._environments is not None and assignment.ref not in self._handles:
            await self._environments.use_own_copy(assignment)
        if (
            self._files.sandbox
            and assignment.ref not in self._handles
            and assignment.parse_spec(JobSpec).is_in_container
        ):
            from warrener.workflows.spec.confinement import confine_container

            assignment.dispatch = confine_container(assignment.dispatch)
        job = replace(await self._prepare(assignment), received_ns=received_ns)
        redactor = SecretRedactor(job.secrets.values()) if job.secrets else _NO_SECRETS
        assignment.redact = redactor.redact_message
        if assignment.ref not in self._handles:
            job = await self._stage_inputs(
                assignment, apply_default_image(assignment.parse_spec(JobSpec), self._default_image), job
            )
            job = await self._add_command_settings(assignment, job)
        on_staged()
        if assignment.dispatch.history is not None:  # The worker applies the timeout to each turn instead.
            job = replace(job, timeout_s=None)
        if self.enforces_lease:
            job = replace(job, max_suspension_s=self._max_suspension_s)
            assignment.is_suspendable = assignment.dispatch.on_lost == "retry"
        self._redactors[assignment.ref] = redactor
        if not self.enforces_lease:  # Free the memory, because thousands of jobs may be queued at the target for days.
            assignment.parsed_spec = None
        return job, await self._start(assignment, job), redactor

    async def _execute_job(self, assignment: AssignedAttempt) -> Json:
        job, handle, redactor = await self._launch(assignment)
        crash_point("worker.started")
        assignment.timeout_start_s = asyncio.get_running_loop().time()
        # Only these fields are needed from here on.
        env = job.env if assignment.dispatch.check_inputs else {}
        job = Job((), job.directory, env=env, timeout_s=job.timeout_s, resources=job.resources)
        reader = self._target.open_output(handle)
        log_follower = JobLogFollower(reader, assignment, redactor)
        progress = JobProgressTracker(
            reader, assignment, redactor, self._reader_pool, is_detached=not self.enforces_lease
        )
        try:
            _raise_if_stopped(assignment)
            ended = await self._follow(handle, log_follower, progress)
        except asyncio.CancelledError:
            if assignment.stop_reason is None:
                raise
            ended = await _await_uninterrupted(self._kill_and_wait(handle, assignment.stop_reason))
            progress.set_end(ended)
            if isinstance(ended, JobLost) and ended.never_started:
                progress.set_wait_reason(None)
            else:
                await _await_uninterrupted(self._finish(handle, log_follower, progress, lambda: None))
            assignment.usage = _build_usage(ended, job)
            if isinstance(ended, JobLost) or ended.stop_reason is not None or ended.error is not None:
                await _await_uninterrupted(self._record_writes(assignment, job))
                await _await_uninterrupted(self._checkpoints.save(assignment))
                raise
            # The job had already finished, perhaps while this host was suspended, so report its result anyway.
        except Exception:
            # A job that is reported as failed must not keep running.
            progress.set_end(await _await_uninterrupted(self._kill_and_wait(handle, "revoked")))
            raise

        def read_result() -> tuple[Json, UsedFiles]:
            return _resolve_output(assignment, job, ended, reader, log_follower.stderr_tail, redactor=redactor)

        progress.stop_timeout()
        assignment.warning = ended.warning if isinstance(ended, JobFinished) else ""
        try:
            written = await _shield_from_stop(assignment, self._record_writes(assignment, job))
            finishing = self._finish(handle, log_follower, progress, read_result)
            output, used = await _shield_from_stop(assignment, finishing)
            await _limit_after_stop(assignment, self._collect_outputs(assignment, job, used, written))
        except TaskFailedError as error:
            if error.cause is not FailureCause.LOST:
                errors = log_follower.stderr_tail.replace(f"{job.directory}/", "")
                await _limit_after_stop(assignment, self._examine_failure(assignment, job, error, errors, redactor))
            raise
        crash_point("worker.outputs-stored")
        return output

    def _report_initial_status(self, assignment: AssignedAttempt) -> None:
        """Report a new remote or batch job as queued. Raise `TaskFailedError` for a recovered job that was lost."""
        if (lost := self._lost.pop(assignment.ref, None)) is not None:
            report_job(assignment, lost)
            raise TaskFailedError(FailureCause.LOST, lost.reason)
        if not self.enforces_lease and assignment.ref not in self._handles:
            report_job(assignment, JobActive("queued"))

    async def _record_writes(self, assignment: AssignedAttempt, job: Job) -> dict[str, str]:
        return await self._files.record_writes(assignment.dispatch, assignment.parse_spec(JobSpec), job.directory)

    async def _collect_outputs(
        self, assignment: AssignedAttempt, job: Job, used: UsedFiles, written: Mapping[str, str]
    ) -> None:
        spec = assignment.parse_spec(JobSpec)
        last_progress = assignment.progress
        problem, warnings = await self._check_inputs(assignment.dispatch, spec, job)
        if problem:
            raise TaskFailedError(FailureCause.REJECTED, problem)
        warnings += await self._files.collect(assignment, spec, assignment.report_wait, used.written)
        if spec.function is not None:
            warnings += await self._functions.check_used_files(assignment, spec, job, used)
        if spec.function is not None and assignment.dispatch.is_cached:
            await self._files.record_left(assignment, spec, written)
        if assignment.progress is not last_progress:  # The last message of a transfer must not stay visible.
            assignment.progress = last_progress or AttemptProgressSample(None, "", 0.0)
        for warning in warnings:
            assignment.log("stderr", f"warning: {warning}\n")
        assignment.warning = "; ".join(filter(None, [assignment.warning, spec.notice, *warnings]))

    async def _examine_failure(
        self, assignment: AssignedAttempt, job: Job, error: TaskFailedError, errors: str, redactor: SecretRedactor
    ) -> None:
        """Keep what a failed job has written, and look for a hint. If its errors went to a file, log its end."""
        spec = assignment.parse_spec(JobSpec)
        await self._checkpoints.save(assignment)
        failed = await self._files.keep_failed(assignment, [] if errors else list_stderr_targets(spec.argv, spec.env))
        await self._files.share_exception(assignment, error, failed)
        tails = {name: redactor.redact_text(text) for name, text in failed.tails.items()}
        for name, text in tails.items():
            if lines := text.strip().splitlines():
                assignment.log("stderr", "\n".join([f"note: the end of {name}:", *lines[-_ERROR_FILE_LINES:], ""]))
        if spec.function is not None and error.cause is FailureCause.ERROR:
            errors = "\n".join([str(error), *failed.written])  # A missing database is created, and not named.
        elif error.cause is not FailureCause.EXIT:
            return
        note = ""
        with contextlib.suppress(TaskFailedError):
            note, _ = await self._check_inputs(assignment.dispatch, spec, job)
        note = note or explain_earlier_directory("\n".join([errors, *tails.values()]), assignment.ref)
        note = note or await self._files.explain_failure(assignment.dispatch, spec, errors)
        assignment.failure_note = note or spec.index_hint

    async def extend_lease(self, assignment: AssignedAttempt) -> None:
        if assignment.dispatch.history is not None:
            await self.drivers.extend_lease(assignment)
        elif assignment.ref in self._handles:
            await self._extend_job_lease(self._handles[assignment.ref], _get_lease_deadline_s(assignment))

    async def _extend_job_lease(self, handle: JobHandle, until_s: float) -> None:
        if isinstance(self._target, LeaseEnforcingTarget):
            await self._target.extend_lease(handle, until_s)

    async def recover(self) -> Sequence[AssignedAttempt]:
        recovered: list[AssignedAttempt] = []
        existing = [handle for handle in await self._target.list_jobs() if is_owned_by(self._worker, handle)]
        states = await self._target.poll(existing, 0) if existing else {}
        for handle in existing:
            state = states[handle.ref]
            if isinstance(state, JobLost) and state.job_id:
                self._lost[handle.ref] = state  # Its report will have the job's ID, its node and the reason.
            elif isinstance(state, JobLost):  # The next heartbeat omits the attempt, which proves that it has stopped.
                log.warning(
                    "job died with the previous worker process, possibly in a host restart", attempt=str(handle.ref)
                )
                await self._clean_up_job(handle)
                continue
            try:
                assignment = self._decode_assignment(handle)
                self._handles[handle.ref] = handle
                if assignment.dispatch.body.get("is_driver"):  # Its pipes are closed, and its turn is repeated.
                    await self._remove_driver(handle.ref)
                else:
                    # It may have to wait for a scheduler's key before it is launched.
                    assignment.is_suspendable = self.enforces_lease and assignment.dispatch.on_lost == "retry"
                    recovered.append(assignment)
            except (ValueError, KeyError, TypeError, RecursionError) as error:
                await self._discard_unreadable(handle, error)
            is_unstarted = self.enforces_lease and isinstance(state, JobActive) and state.phase == "queued"
            if is_unstarted and handle.ref in self._handles:
                await self._discard_unstarted(handle)
        self._has_recovered = True
        return recovered

    def list_runs_with_jobs(self) -> set[RunId] | None:
        """Return the runs for which this worker has jobs at its target, or `None` if it has not found out yet."""
        return {ref.run for ref in self._handles} if self._has_recovered else None

    async def _discard_unstarted(self, handle: JobHandle) -> None:
        """Have a job staged again, because only staging gives it its sandbox, its confinement and its mounts."""
        if isinstance(await self._kill_and_wait(handle, "revoked"), JobLost):  # Otherwise it has just started.
            await self._remove_attempt(handle.ref)

    async def _discard_unreadable(self, handle: JobHandle, error: Exception) -> None:
        """Kill a job whose metadata is damaged. Its result could not be reported, so the task will be requeued."""
        log.warning(
            "killing a job from an earlier worker instance, its metadata is unreadable",
            attempt=str(handle.ref),
            error=str(error),
        )
        await self._kill_and_wait(handle, "revoked")
        await self._clean_up_job(handle)

    async def read_full_log(self, ref: AttemptRef, start: int) -> FullLogPage | None:
        handle = self._handles.get(ref)
        if start == 0 and handle is not None and ref in self._redactors:
            await self._save_full_log(handle)  # Save the log so far, because the job may still be running.
        return await asyncio.to_thread(self._full_logs.read_page, ref, start)

    async def answer_file_request(self, request: RunFileRequest) -> RunFileResponse:
        return await self.file_requests.handle(request, self.examine_jobs)

    async def examine_jobs(self, request: RunFileRequest, env: Mapping[str, str] | None = None) -> RunFileResponse:
        """Answer a request about jobs that do not exist yet. `env` has the variables of their command, if any."""
        if request.action in ("survey", "clean", "measure"):
            return await collect(request, self._files.stores, self._files.host)
        return await self._files.examiner.examine(request, self._inherited_env.select(env))

    async def clean_up(self, ref: AttemptRef) -> None:
        if ref in self._without_files:
            self._without_files.remove(ref)
        else:
            await self._remove_attempt(ref)

    async def _remove_attempt(self, ref: AttemptRef) -> None:
        self._redactors.pop(ref, None)
        # Inputs may have been staged even if the job never started.
        await self._clean_up_job(self._handles.pop(ref, JobHandle(ref, "")))

    async def _clean_up_job(self, handle: JobHandle) -> None:
        await self._target.clean_up(handle)
        await self._files.host.remove(handle.ref)

    async def _add_command_settings(self, assignment: AssignedAttempt, job: Job) -> Job:
        """Return a job with the umask of its run's command, and on this host with that command's other settings."""
        command = await self._inherited_env.get_command(assignment.dispatch, assignment.report_wait)
        settings = command.process_settings if command is not None and self._is_on_own_host else ()
        return replace(job, umask=await self._inherited_env.find_umask(assignment.dispatch), process_settings=settings)

    async def _prepare(self, assignment: AssignedAttempt) -> Job:
        """Build the job from its spec. If that fails, kill any job that an earlier worker process had started."""
        existing = self._handles.get(assignment.ref)
        try:
            spec = apply_default_image(assignment.parse_spec(JobSpec), self._default_image)
            env = {} if existing else await self._inherited_env.get(assignment.dispatch, assignment.report_wait)
            if isinstance(self._target, EnvironmentProvidingTarget):
                env = self._inherited_env.select_overrides(env)
            elif self._files.sandbox is not None and not spec.is_in_container:
                env = self._files.sandbox.select_env()
            building = self._build_job(assignment, spec, env)
            return await (building if existing is None else _shield_from_stop(assignment, building))
        except TaskFailedError:
            if existing is not None:
                await _await_uninterrupted(self._kill_and_wait(existing, assignment.stop_reason or "revoked"))
            raise

    async def _build_job(self, assignment: AssignedAttempt, spec: JobSpec, env: Mapping[str, str]) -> Job:
        from warrener_services.job_submission.strace import find_strace

        dispatch = assignment.dispatch
        key = await assignment.secrets_key.get() if dispatch.secrets and assignment.secrets_key else ""

        def build() -> Job:
            command = spec if spec.function is None else self._functions.build_command(dispatch, spec)
            directory = self._files.get_job_dir(dispatch, spec)
            is_traced = self._is_traced(dispatch, spec) and dispatch.ref not in self._handles
            site = self._files.host.site
            strace = find_strace(env.get("PATH")) if is_traced else ()
            return build_job(dispatch, command, directory, env, self._secrets_dir, site=site, strace=strace, key=key)

        if not (spec.prefers_project_dir or spec.function or spec.secrets or dispatch.check_inputs):  # Nothing blocks.
            return build()
        async with self._build_semaphore:
            return await asyncio.to_thread(build)

    async def _start(self, assignment: AssignedAttempt, job: Job) -> JobHandle:
        """Start the job as soon as the target accepts it, or reattach to it if it already exists."""
        try:
            if assignment.ref in self._handles:
                _raise_if_stopped(assignment)
            # A recovered job skips the limit on concurrent starts, because it may be running.
            limit = contextlib.nullcontext() if assignment.ref in self._handles else self._start_semaphore
            while True:
                async with limit:
                    result = await self._try_start(assignment, job)
                if not isinstance(result, JobPostponed):
                    break
                log.info("job is waiting for its target", attempt=str(assignment.ref), reason=result.reason)
                assignment.report_wait(result.reason, down=isinstance(result, TargetUnreachable))
                await asyncio.sleep(result.retry_after_s)
            if assignment.progress is not None and assignment.progress.is_target_down:
                assignment.report_wait("")
        except asyncio.CancelledError:
            if assignment.stop_reason is None or assignment.ref not in self._handles:
                raise
        # Also return a job that should stop, because it may be running or may already have finished.
        return self._handles[assignment.ref]

    async def _try_start(self, assignment: AssignedAttempt, job: Job) -> JobHandle | JobPostponed:
        """Submit a job to the target once, and return its handle or the reason why it was postponed.

        If this coroutine is cancelled, it still waits for the target's answer, so that a started job is not forgotten.
        """
        job = replace(job, lease_until_s=_get_lease_deadline_s(assignment))
        starting = asyncio.ensure_future(
            self._target.start(assignment.ref, job, metadata=self._encode_metadata(assignment))
        )
        notice = asyncio.get_running_loop().call_later(_SLOW_START_S, _report_slow_start, assignment)
        try:
            handle = await asyncio.shield(starting)
        except asyncio.CancelledError:
            with contextlib.suppress(TaskFailedError):  # In that case no job was started.
                handle = await _await_uninterrupted(starting)
                if isinstance(handle, JobHandle):
                    self._handles[assignment.ref] = handle
            raise
        finally:
            notice.cancel()
        if isinstance(handle, JobHandle):
            self._handles[assignment.ref] = handle
            if _get_lease_deadline_s(assignment) != job.lease_until_s:  # The lease was extended in the meantime.
                await self.extend_lease(assignment)
        return handle

    async def _follow(
        self, handle: JobHandle, log_follower: JobLogFollower, progress: JobProgressTracker
    ) -> JobFinished | JobLost:
        ending = self._poller.get_exit_future(handle)
        interval_s = LOG_POLL_INTERVAL_S
        max_interval_s = MAX_REMOTE_POLL_INTERVAL_S if self._is_remote else MAX_LOCAL_POLL_INTERVAL_S
        while not ending.done():
            if (status := self._poller.get_status(handle)) is not None:
                progress.set_status(status)
            if not isinstance(status, JobActive) or status.phase != "running":  # There is no new output to poll.
                await self._poller.wait_for_change(handle)
                continue
            # A change of status, such as an outage, must not wait for a slow poll.
            events: set[asyncio.Future[Any]] = {ending}
            if self._is_remote:
                events.add(self._poller.wait_for_change(handle))
            shared_interval_s = LOG_POLL_INTERVAL_S * self._poller.running_count / FULL_RATE_JOB_COUNT
            await asyncio.wait(events, timeout=max(interval_s, shared_interval_s), return_when=asyncio.FIRST_COMPLETED)
            if not ending.done():
                before = (log_follower.read_bytes, progress.latest_line)
                await _poll_output(log_follower, progress, lambda: None)
                if before == (log_follower.read_bytes, progress.latest_line):
                    interval_s = min(interval_s * _POLL_BACKOFF, max_interval_s)
                else:
                    interval_s = LOG_POLL_INTERVAL_S
        progress.set_end(ending.result())
        return ending.result()

    async def _finish(
        self, handle: JobHandle, log_follower: JobLogFollower, progress: JobProgressTracker, then: Callable[[], T]
    ) -> T:
        """Call `_poll_output` for an ended job, and save its full log if that is too long for the database."""
        try:
            return await _poll_output(log_follower, progress, then, ended=True)
        finally:
            progress.stop_timeout()
            if log_follower.is_truncated:
                await self._save_full_log(handle)

    async def _save_full_log(self, handle: JobHandle) -> None:
        reader = self._target.open_output(handle)
        redactor = self._redactors[handle.ref]
        try:
            save = partial(self._full_logs.save, handle.ref, reader, redactor)
            await asyncio.get_running_loop().run_in_executor(self._reader_pool, save)
        except (OSError, UnavailableError) as error:
            log.warning("cannot save a job's full log", attempt=str(handle.ref), error=str(error))

    async def _kill_and_wait(self, handle: JobHandle, reason: Literal["cancelled", "revoked"]) -> JobFinished | JobLost:
        await self._target.kill(handle, reason)
        return await self._poller.wait_for_exit(handle)

    def _encode_metadata(self, assignment: AssignedAttempt) -> str:
        return json.dumps(
            {
                "worker": self._worker,
                "instance_id": assignment.instance_id,
                "token": assignment.token,
                "dispatch": assignment.dispatch.model_dump(mode="json", exclude_defaults=True, exclude={"history"}),
            }
        )

    def _decode_assignment(self, handle: JobHandle) -> AssignedAttempt:
        """Rebuild a running attempt's `AssignedAttempt` from the metadata that was stored with its job.

        Damaged metadata raises `ValueError`, `KeyError`, `TypeError` or `RecursionError`.
        """
        metadata = json.loads(handle.metadata)
        return AssignedAttempt(
            dispatch=Dispatch.model_validate(metadata["dispatch"]),
            site=self._site,
            token=metadata["token"],
            instance_id=InstanceId(metadata["instance_id"]),
            lease_until_s=handle.lease_until_s,
            log=discard_log,  # The worker replaces this with its own log function.
        )


def _raise_driver_failure(assignment: AssignedAttempt, started: StartedJob, stderr_tail: str) -> None:
    _resolve_output(
        assignment, started.job, started.exit.result(), started.reader, stderr_tail, redactor=started.redactor
    )


def _resolve_output(
    assignment: AssignedAttempt,
    job: Job,
    ended: JobFinished | JobLost,
    reader: JobOutputReader,
    stderr_tail: str,
    *,
    redactor: SecretRedactor,
) -> tuple[Json, UsedFiles]:
    """Return a finished job's output and the files that its function has used, and record its exits and usage.

    Raises:
        TaskFailedError: If the job failed.
    """
    spec = assignment.parse_spec(JobSpec)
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
    if spec.function is not None and part is None:
        raise_function_error(ended, reader, redactor)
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
    if spec.function is None:
        return output, UsedFiles()
    return get_function_result(output) if has_run else None, get_used_files(output)


async def _poll_output(
    log_follower: JobLogFollower, progress: JobProgressTracker, then: Callable[[], T], *, ended: bool = False
) -> T:
    """Forward a job's new log output and progress, and return the result of `then`. One thread call does all three."""

    def read() -> T:
        log_follower.read(ended=ended)
        progress.read(ended=ended)
        return then()

    try:
        return await progress.read_with_retry(read)
    finally:
        log_follower.flush()
        progress.flush()


def _build_usage(ended: JobFinished | JobLost, job: Job) -> ResourceUsage | None:
    """Return a job's resource usage together with its requested resources, or `None` if it was not measured."""
    if isinstance(ended, JobLost) or ended.usage is None:
        return None
    return ResourceUsage(
        **ended.usage._asdict(), run_s=get_run_time_s(ended), requested=RequestedResources(**job.resources._asdict())
    )


def _report_slow_start(assignment: AssignedAttempt) -> None:
    if assignment.job is not None and not (assignment.progress and assignment.progress.is_target_down):
        since = datetime.now(UTC) - timedelta(seconds=_SLOW_START_S)
        assignment.report_wait(f"submitted, but its target has not answered since {since:%H:%M} UTC")


def _raise_if_stopped(assignment: AssignedAttempt) -> None:
    """Raise `CancelledError` if the attempt has been asked to stop.

    This catches a request that arrived during a step that could not be cancelled.
    """
    if assignment.stop_reason is not None:
        raise asyncio.CancelledError


def is_owned_by(worker: WorkerName, handle: JobHandle) -> bool:
    """Return whether a job was started by this worker, according to the job's metadata.

    If the metadata is damaged and names no worker, a job on the local host counts as this worker's.
    """
    try:
        metadata = json.loads(handle.metadata)
    except (ValueError, RecursionError):
        prefix, _, rest = handle.metadata.partition('{"worker": "')
        return rest.startswith(f'{worker}"') if rest and not prefix else bool(handle.lease_until_s)
    return isinstance(metadata, dict) and metadata.get("worker") == worker


def _get_lease_deadline_s(assignment: AssignedAttempt) -> float:
    if assignment.lease_until_s is None or assignment.dispatch.on_lost != "retry":
        return float("inf")  # The task would not be retried elsewhere, so the job may keep running without its worker.
    return assignment.lease_until_s


async def _shield_from_stop(assignment: AssignedAttempt, awaitable: Coroutine[Any, Any, T]) -> T:
    """Await a short operation to its end even if the attempt is asked to stop. A worker shutdown still cancels it."""
    task = asyncio.ensure_future(awaitable)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        if assignment.stop_reason is None:
            task.cancel()
            raise
        return await _await_uninterrupted(task)


async def _limit_after_stop(assignment: AssignedAttempt, awaitable: Coroutine[Any, Any, None]) -> None:
    """Await work on a finished job's files. A stopped attempt gives it up soon, because their host may be down."""
    task = asyncio.ensure_future(awaitable)
    try:
        if assignment.stop_reason is None:
            await asyncio.wait({task})
    except asyncio.CancelledError:
        if assignment.stop_reason is None:
            task.cancel()
            raise
    if not task.done():
        await _await_uninterrupted(asyncio.wait({task}, timeout=_STOPPED_COLLECTION_TIMEOUT_S))
    if task.cancel():
        raise asyncio.CancelledError
    task.result()


async def _await_uninterrupted(awaitable: Coroutine[Any, Any, T] | asyncio.Future[T]) -> T:
    """Await an operation to its end, ignoring all cancellations. The caller must raise `CancelledError` afterwards."""
    task = asyncio.ensure_future(awaitable)
    while not task.done():
        try:
            await asyncio.wait({task})
        except asyncio.CancelledError:
            continue
    return task.result()
