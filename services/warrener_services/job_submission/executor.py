"""The executor of job tasks, which starts a command on a target, follows it, and collects its result."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Callable, Coroutine, Mapping, Sequence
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
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.fs.written_files import select_partial_output
from warrener.messages.cache import CACHE_ATTEMPT_FIELD, CacheProbeRequest, CacheProbeResponse
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import FullLogPage
from warrener.messages.run_files import RunFilePage, RunFileRequest, read_run_file
from warrener.messages.usage_and_progress import RequestedResources, ResourceUsage
from warrener.runtime.crash_points import crash_point
from warrener.scheduling.attempt_progress import AttemptProgressSample
from warrener.sdk.file_access import is_declared
from warrener.targets.base import (
    EnvironmentProvidingTarget,
    EphemeralFileTarget,
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobOutputReader,
    JobPostponed,
    LeaseEnforcingTarget,
    Target,
    TargetFileStore,
    TargetUnreachable,
)
from warrener.targets.host_checks import get_base_env
from warrener.targets.redaction import SecretRedactor
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.command_words import list_stderr_targets
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.cache_attempts import CacheProber, ResultCacheFileHandler
from warrener_services.job_submission.external_inputs import ExternalInputSender
from warrener_services.job_submission.file_stager import JobFileStager, translate_os_errors
from warrener_services.job_submission.functions import (
    FunctionJobs,
    get_source_spec,
    get_staging_spec,
    list_returned_files,
)
from warrener_services.job_submission.inherited_env import InheritedEnv
from warrener_services.job_submission.job_builder import apply_default_image, build_job, extract_setup_error
from warrener_services.job_submission.logs import FullLogStore, JobLogFollower
from warrener_services.job_submission.outcome import (
    UndeclaredFiles,
    get_function_result,
    get_job_output,
    get_undeclared_files,
    raise_function_error,
    select_deciding_step,
)
from warrener_services.job_submission.poller import JobStatusPoller
from warrener_services.job_submission.progress import JobProgressTracker, get_run_time_s, report_job, report_wait
from warrener_services.job_submission.run_dir_sync import RunDirectorySync
from warrener_services.job_submission.stored_jobs import StoredJobFiles
from warrener_services.job_submission.undeclared_files import WrittenFiles, format_names

if TYPE_CHECKING:
    from warrener.worker.stored_environments import StoredEnvironments

log = structlog.get_logger(__name__)

T = TypeVar("T")
LOG_POLL_INTERVAL_S = 0.2
"""How often a running job's output is polled for its live log."""
MAX_REMOTE_POLL_INTERVAL_S = 15.0
"""The polls of a remote job slow down to this interval while it reports neither output nor progress."""
_REMOTE_POLL_BACKOFF = 1.25
FULL_RATE_JOB_COUNT = 66
"""Above this number of running jobs, each one is polled less often, so that the total cost stays constant."""
MAX_CONCURRENT_STARTS = 1000
"""The maximum number of jobs that are being started concurrently, which is two full job arrays.

Starting a job takes more memory than waiting for it, on both hosts, and Python returns little of that memory to the
system.
"""
_MAX_CONCURRENT_BUILDS = 100
_ERROR_FILE_LINES = 15
_PARTIAL_OUTPUT_TIMEOUT_S = 120.0
_ERROR_FILE_TIMEOUT_S = 30.0
_STOPPED_LISTING_TIMEOUT_S = 10.0
_SLOW_START_S = 5.0
_NO_JOB = Job((), Path())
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
        stager: Transfers the jobs' files. It is required if jobs or their runs have their directories outside this
            site.
        get_log_retention: Returns how long full logs are kept.
        host: The name by which users reach the host that has the jobs' files.
        environments: Builds this worker's copies of environments, if it cannot see the originals.
        remote_python: The interpreter for function jobs on a remote target.
        inherit_env: Whether jobs that share this worker's files inherit its whole environment.
        default_image: The image for jobs without one, if the target runs every job in a container.
    """

    kind = TaskKind.JOB

    def __init__(
        self,
        target: Target,
        secrets_dir: Path,
        *,
        site: SiteLayout,
        worker: WorkerName,
        stager: JobFileStager | None = None,
        get_log_retention: Callable[[], timedelta] = lambda: timedelta(days=1),
        host: str = "",
        environments: StoredEnvironments | None = None,
        remote_python: str = "python3",
        inherit_env: bool = False,
        default_image: str = "",
    ) -> None:
        self._target, self._host, self._default_image = target, host, default_image
        self.enforces_lease = isinstance(target, LeaseEnforcingTarget)
        self._ephemeral = target if isinstance(target, EphemeralFileTarget) else None
        self._poller = JobStatusPoller(target)
        self._stager = stager or JobFileStager(target, site)
        remote_site = self._stager.remote_site
        self._secrets_dir = secrets_dir
        self._site, self._remote_site = site, remote_site
        self._base_env = get_base_env(inherit_all=inherit_env) if remote_site is None else {}
        self._inherited_env = InheritedEnv(inherit_all=inherit_env, is_remote=remote_site is not None)
        self._worker = worker
        self._cache_attempts = ResultCacheFileHandler(site, self._stager, self._base_env, default_image)
        self._cache_prober = CacheProber(
            site,
            self._stager.access,
            self._stager.code_fetcher,
            self._base_env,
            self._stager.url_inputs,
            stored_runs=self._stager.stored_runs,
            get_default_image=lambda _: default_image,
        )
        stored_runs, self._environments = self._stager.stored_runs, environments
        self._stored = None if stored_runs is None else StoredJobFiles(stored_runs, self._stager, site)
        self._functions = FunctionJobs(self._stager, site, remote_python)
        file_manager = self._stager.file_manager
        self._external = ExternalInputSender(self._stager, file_manager) if file_manager else None
        self._sync = RunDirectorySync(self._stager, file_manager, remote_site) if file_manager and remote_site else None
        self._handles: dict[AttemptRef, JobHandle] = {}
        self._lost: dict[AttemptRef, JobLost] = {}
        """The batch jobs that were lost while no worker monitored them."""
        self._has_recovered = False
        self._redactors: dict[AttemptRef, SecretRedactor] = {}
        self._start_semaphore = asyncio.Semaphore(MAX_CONCURRENT_STARTS)
        self._build_semaphore = asyncio.Semaphore(_MAX_CONCURRENT_BUILDS)
        self._full_logs = FullLogStore(site.logs_dir, get_log_retention)
        self._reader_pool = None if remote_site is None else ThreadPoolExecutor(thread_name_prefix="output-reader")
        """Remote readers get their own pool, because they may wait for a login that needs a shared thread."""

    async def execute(self, assignment: AssignedAttempt) -> Json:
        try:
            if assignment.dispatch.is_confined and assignment.ref not in self._handles:
                self._check_confinement()
            if CACHE_ATTEMPT_FIELD in assignment.dispatch.body:
                assignment.timeout_start_s = float("inf")  # The timeout is meant for the job itself.
                return await self._cache_attempts.run(assignment.dispatch, partial(report_wait, assignment))
            if assignment.dispatch.recreates is not None and assignment.dispatch.run_site is not None:
                return False  # Files cannot be compared across sites, so the task itself is rerun.
            if self._stored is not None and assignment.dispatch.run_site is None:
                return await self._execute_stored_job(assignment, self._stored)
            return await self._execute_job(assignment)
        except BaseException as error:
            if assignment.stop_reason is not None or not isinstance(error, asyncio.CancelledError):
                await _await_uninterrupted(self._stager.roll_back(assignment.dispatch))
            raise

    def _check_confinement(self) -> None:
        """Raise `TaskFailedError` unless this worker's settings keep the projects of a shared pool apart."""
        from warrener.targets.local import LocalTarget
        from warrener.workflows.spec.confinement import build_confinement_error, check_access

        if not isinstance(self._target, LocalTarget) or self._remote_site is not None:
            raise build_confinement_error("this worker has a target; ask an administrator to move it to another pool")
        check_access(self._stager.access)

    async def _execute_stored_job(self, assignment: AssignedAttempt, stored: StoredJobFiles) -> Json:
        """Execute a job whose run keeps its files in storage."""
        assignment.timeout_start_s = float("inf")
        if (existing := self._handles.get(assignment.ref)) is None:
            await self._check_out(assignment, stored)
        else:
            try:
                await _shield_from_stop(assignment, stored.resume(assignment))
            except TaskFailedError:
                await _await_uninterrupted(self._kill_and_wait(existing, assignment.stop_reason or "revoked"))
                raise
        try:
            output = await self._execute_job(assignment)
        except (TaskFailedError, asyncio.CancelledError) as error:
            if assignment.ref in self._handles:
                assignment.timeout_start_s = float("inf")
                await stored.commit_failure(assignment, error)
            raise
        if assignment.dispatch.recreates is None:
            await stored.commit(assignment, output, self._cache_attempts.get_default_image(assignment.dispatch))
        return output

    async def _check_out(self, assignment: AssignedAttempt, stored: StoredJobFiles) -> None:
        self._report_initial_status(assignment)
        spec = assignment.parse_spec(JobSpec)
        if self._environments is not None and spec.environment is not None and spec.environment.manager != "modules":
            await self._environments.use_own_copy(assignment, spec.environment)
        is_whole = _works_in_run_dir(assignment.dispatch, spec)
        if spec.function is not None and self._remote_site is None:
            is_whole = await run_in_thread(self._functions.works_in_run_dir, spec)
        await stored.check_out(assignment, spec, is_whole=is_whole)

    async def _stage_inputs(self, assignment: AssignedAttempt, spec: JobSpec, job: Job) -> Job:
        """Stage all files of a job, and return the job with the paths that they have on its target."""
        dispatch, report = assignment.dispatch, partial(report_wait, assignment)
        report_outage = partial(report_wait, assignment, down=True)
        if spec.notice:
            assignment.warning = spec.notice
            assignment.log("stderr", f"warning: {spec.notice}\n")
        if dispatch.is_confined:
            from warrener_services.job_submission.confinement import check_image

            await run_in_thread(check_image, spec.environment, self._site, dispatch.project)
        if self._sync is not None and _works_in_run_dir(dispatch, spec):
            _warn_of_links(
                assignment, await self._sync.push(dispatch, list_returned_files(spec), report, report_outage)
            )
        sent = await self._external.send(dispatch, spec, report, report_outage) if self._external else []
        await self._stager.stage_inputs(dispatch, get_staging_spec(spec), report)
        if spec.function is not None:
            await self._functions.stage(dispatch, spec, report)
        if self._external is not None and sent:
            await self._external.record(dispatch.ref, sent)
            job = replace(await self._prepare(assignment), secrets=job.secrets)
        if (checkout := self._stager.get_checkout(dispatch)) is not None:
            await checkout.save()
        if spec.declares_files:
            crash_point("worker.inputs-staged")
        return job

    async def _pull_run_files(self, assignment: AssignedAttempt) -> None:
        if self._sync is not None and _works_in_run_dir(assignment.dispatch, spec := assignment.parse_spec(JobSpec)):
            _warn_of_links(
                assignment, await self._sync.pull(assignment.dispatch, spec, partial(assignment.log, "stderr"))
            )

    async def _execute_job(self, assignment: AssignedAttempt) -> Json:
        self._report_initial_status(assignment)
        assignment.failure_note = assignment.site.get_removal_hint(assignment.dispatch.run)
        assignment.timeout_start_s = float("inf")  # Staging the inputs does not count towards the timeout.
        job = await self._prepare(assignment)
        redactor = SecretRedactor(job.secrets.values()) if job.secrets else _NO_SECRETS
        assignment.redact = redactor.redact_message
        spec = apply_default_image(assignment.parse_spec(JobSpec), self._default_image)
        if assignment.ref not in self._handles:
            job = await self._stage_inputs(assignment, spec, job)
        if job.container is not None:
            job = await _shield_from_stop(assignment, run_in_thread(self._add_mounts, job, assignment.dispatch, spec))
        self._redactors[assignment.ref] = redactor
        del spec  # Free the memory, because thousands of jobs may be queued at the target for days.
        handle = await self._start(assignment, job)
        crash_point("worker.started")
        assignment.timeout_start_s = asyncio.get_running_loop().time()
        # Only these fields are needed from here on.
        job = replace(_NO_JOB, directory=job.directory, timeout_s=job.timeout_s, resources=job.resources)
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
                await _await_uninterrupted(self._finish(handle, log_follower, progress))
            assignment.usage = _build_usage(ended, job)
            if isinstance(ended, JobLost) or ended.stop_reason is not None or ended.error is not None:
                raise
            # The job had already finished, perhaps while this host was suspended, so report its result anyway.
        except Exception:
            # A job that is reported as failed must not keep running.
            progress.set_end(await _await_uninterrupted(self._kill_and_wait(handle, "revoked")))
            raise
        await self._wait_for_files(assignment, ended)
        reading = partial(_resolve_output, assignment, job, ended, reader, log_follower.stderr_tail, redactor=redactor)
        errors = log_follower.stderr_tail.replace(f"{job.directory}/", "")
        try:
            return await self._collect_result(assignment, progress.read_with_retry(reading), errors)
        except TaskFailedError as error:
            if error.cause is not FailureCause.LOST:
                await _shield_from_stop(assignment, self._keep_written_files(assignment, redactor, errors))
                with contextlib.suppress(TaskFailedError):  # A `finally` task or a retry elsewhere may read them.
                    await self._pull_run_files(assignment)
            raise

    async def _wait_for_files(self, assignment: AssignedAttempt, ended: JobFinished | JobLost) -> None:
        """Wait until an ephemeral target can list an ended job's files. Unlike the later steps, this can be stopped."""
        if self._ephemeral is None or isinstance(ended, JobLost):
            return
        limit = asyncio.timeout(None if assignment.stop_reason is None else _STOPPED_LISTING_TIMEOUT_S)
        with contextlib.suppress(TaskFailedError, OSError):  # The steps that need the files report this.
            async with limit:
                await self._ephemeral.list_written_files(assignment.ref)
        if limit.expired():
            _raise_if_stopped(assignment)

    def _report_initial_status(self, assignment: AssignedAttempt) -> None:
        """Report a new remote or batch job as queued. Raise `TaskFailedError` for a recovered job that was lost."""
        if (lost := self._lost.pop(assignment.ref, None)) is not None:
            report_job(assignment, lost)
            raise TaskFailedError(FailureCause.LOST, lost.reason)
        if not self.enforces_lease and assignment.ref not in self._handles:
            report_job(assignment, JobActive("queued"))

    async def _keep_written_files(self, assignment: AssignedAttempt, redactor: SecretRedactor, errors: str) -> None:
        """Keep what a failed job has written. If its errors went to a file, add the end of that file to its log."""
        spec = assignment.parse_spec(JobSpec)
        remote_site = None if self._ephemeral else self._remote_site
        site, assignment.partial_output_host = remote_site or self._site, self._host
        if not spec.has_private_dir:
            # This is not the run directory that the user knows.
            if remote_site and not self._stored and assignment.job is not None and assignment.job.phase != "queued":
                assignment.partial_output_dir = site.get_run_dir(assignment.dispatch.run, assignment.dispatch.project)
            return
        written = WrittenFiles(self._site, assignment.ref, spec)
        targets = [] if errors else list_stderr_targets(spec.argv, spec.env)
        if self._ephemeral is not None:
            with contextlib.suppress(TaskFailedError, OSError):
                async with asyncio.timeout(_PARTIAL_OUTPUT_TIMEOUT_S):
                    saved = [file for file in await self._ephemeral.list_written_files(assignment.ref) if file.sha256]
                    names = [file.name for file in select_partial_output(saved)]
                    await self._stager.download_outputs(assignment.dispatch, names)
        elif remote_site is not None and (declared := [name for name in targets if is_declared(name, spec.outputs)]):
            with contextlib.suppress(TaskFailedError, UnavailableError, TimeoutError):
                async with asyncio.timeout(_ERROR_FILE_TIMEOUT_S):
                    await self._stager.download_outputs(assignment.dispatch, declared)
        for name in targets:
            if lines := redactor.redact_text(await run_in_thread(written.read_end, name)).strip().splitlines():
                assignment.log("stderr", "\n".join([f"note: the end of {name}:", *lines[-_ERROR_FILE_LINES:], ""]))
        with contextlib.suppress(OSError):  # The job's own failure is what must be reported.
            if await (
                self._target.keep_written_files(assignment.ref, spec.files)
                if isinstance(self._target, TargetFileStore) and self._ephemeral is None
                else run_in_thread(written.keep)
            ):
                assignment.partial_output_dir = site.get_failed_dir(assignment.ref).absolute()

    async def _list_undeclared(self, ref: AttemptRef, spec: JobSpec) -> list[str]:
        if self._ephemeral is None:
            return await run_in_thread(WrittenFiles(self._site, ref, spec).list_undeclared)
        with translate_os_errors("cannot list the job's files"):
            written = await self._ephemeral.list_written_files(ref)
        return [file.name for file in written if not is_declared(file.name, spec.outputs)]

    async def _reject_lost_files(self, dispatch: Dispatch, spec: JobSpec) -> None:
        """Fail a function whose files are gone, although it would have left them in the workflow's directory."""
        is_affected = self._ephemeral is not None and self._functions.get_source_dir(dispatch, spec)
        if is_affected and (names := await self._list_undeclared(dispatch.ref, spec)):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the function wrote {format_names(names)}, but its target keeps only declared and returned files; "
                "return the Path, add it to outputs, write it to a temporary directory, or use the target `local`",
            )

    async def _check_undeclared(self, assignment: AssignedAttempt, spec: JobSpec, found: UndeclaredFiles) -> bool:
        """Report the files that a successful job has used without declaring them. Return whether it can be cached.

        Raises:
            TaskFailedError: If the job evidently meant to change a file of the workflow's directory.
        """
        written, (count, names) = WrittenFiles(self._site, assignment.ref, spec), found.written
        if spec.function is None:
            names = await self._list_undeclared(assignment.ref, spec)
        if names:
            await run_in_thread(written.reject_lost_changes, names, self._stager.access)
        warnings = [f"discarded {format_names(names, count)}; to keep a file, add it to outputs"] if names else []
        if found.missed[0]:
            missed = format_names(found.missed[1], found.missed[0])
            warnings.append(f"it looked for {missed}, but got only its declared inputs; add the rest to inputs")
        if found.read[0] and assignment.dispatch.cache is not None:
            read = format_names(found.read[1], found.read[0])
            warnings.append(f"not cached, because it used {read} in the workflow's directory; add that to inputs")
        for warning in warnings:
            assignment.log("stderr", f"{'warning' if spec.function else 'note'}: {warning}\n")
        assignment.warning = "; ".join(filter(None, [spec.notice, *(warnings if spec.function else ())]))
        return not (found.read[0] or found.missed[0])

    async def _collect_result(
        self, assignment: AssignedAttempt, reading: Coroutine[Any, Any, tuple[Json, UndeclaredFiles]], errors: str
    ) -> Json:
        """Return the output of an ended job, after checking its inputs and committing its output files."""
        spec = assignment.parse_spec(JobSpec)
        try:
            output, undeclared = await _shield_from_stop(assignment, reading)
        except TaskFailedError as error:
            is_exception = spec.function is not None and spec.has_private_dir and error.cause is FailureCause.ERROR
            if (error.cause is FailureCause.EXIT or is_exception) and not assignment.failure_note:
                text = errors
                if is_exception:  # A database that is missing is created empty, so the error does not name it.
                    listing = run_in_thread(WrittenFiles(self._site, assignment.ref, spec).list_undeclared)
                    text = "\n".join([str(error), *(await _shield_from_stop(assignment, listing))[:100]])
                hint = self._stager.explain_failure(assignment.dispatch, get_staging_spec(spec), text)
                assignment.failure_note = await _shield_from_stop(assignment, hint)
            elif not assignment.failure_note and self._functions.get_source_dir(assignment.dispatch, spec):
                hint = self._stager.explain_failure(assignment.dispatch, get_source_spec(spec), str(error))
                assignment.failure_note = await _shield_from_stop(assignment, hint)
            await _shield_from_stop(assignment, self._stager.check_inputs(assignment.ref))
            raise
        assignment.timeout_start_s = float("inf")
        if spec.has_private_dir or spec.directory is not None or self._external:  # Other jobs have no inputs.
            await _shield_from_stop(assignment, self._stager.check_inputs(assignment.ref))
        dispatch = assignment.dispatch
        await self._pull_run_files(assignment)
        await self._reject_lost_files(dispatch, spec)
        if undeclared.listed:
            checking = run_in_thread(self._functions.check_listings, spec, undeclared.listed)
            missed = await _shield_from_stop(assignment, checking)
            undeclared.missed = (len(missed), missed)
        is_reproducible = not spec.has_private_dir or await _shield_from_stop(
            assignment, self._check_undeclared(assignment, spec, undeclared)
        )
        if dispatch.recreates is not None:
            await _shield_from_stop(assignment, self._stager.detach_outputs(dispatch, spec))
            await self._stager.download_outputs(dispatch, spec.temporary, may_keep=True)
            putting_back = self._stager.put_back_outputs(dispatch, spec)
            return await (putting_back if self._stored else _await_uninterrupted(putting_back))
        is_cacheable = (
            dispatch.cache is not None
            and is_reproducible
            and self._can_record_image(assignment, spec)
            and await _shield_from_stop(assignment, self._cache_attempts.are_inputs_unchanged(dispatch))
        )
        values = await self._functions.collect_values(assignment.dispatch, output) if spec.function else ()
        if spec.declares_files or values:
            await _shield_from_stop(assignment, self._stager.detach_outputs(assignment.dispatch, spec))
            await self._publish_outputs(assignment, (*spec.outputs, *values))
        if is_cacheable and (spec.outputs or spec.function) and self._stored is None:
            is_cacheable = await _shield_from_stop(assignment, self._cache_attempts.record_outputs(dispatch, output))
        assignment.is_uncacheable = dispatch.cache is not None and not is_cacheable
        return output

    def _can_record_image(self, assignment: AssignedAttempt, spec: JobSpec) -> bool:
        """Return whether a cached result would be used only with the default image in which it was computed, if any."""
        if not self._cache_attempts.get_default_image(assignment.dispatch):
            return True
        if spec.outputs or spec.function:
            return not assignment.is_uncacheable
        # A hit without files never reaches a worker.
        assignment.warning = "not cached, because the target's image may change; set `container`, or declare outputs"
        assignment.log("stderr", f"warning: {assignment.warning}\n")
        return False

    async def _publish_outputs(self, assignment: AssignedAttempt, outputs: Sequence[str]) -> None:
        dispatch, last_progress = assignment.dispatch, assignment.progress
        await self._stager.download_outputs(dispatch, outputs, may_keep=True)
        if dispatch.run_site is None:
            await _await_uninterrupted(self._stager.commit_outputs(dispatch, outputs))
        elif outputs:
            # Check now, because no second stop request would come to interrupt the wait for the other site.
            _raise_if_stopped(assignment)
            await self._stager.deliver_cross_site_outputs(dispatch, outputs, partial(report_wait, assignment))
            # Without a new value, the last transfer message would stay visible.
            assignment.progress = last_progress or AttemptProgressSample(None, "", 0.0)

    async def extend_lease(self, assignment: AssignedAttempt) -> None:
        handle = self._handles.get(assignment.ref)
        if handle is not None and isinstance(self._target, LeaseEnforcingTarget):
            await self._target.extend_lease(handle, _get_lease_deadline_s(assignment))

    async def recover(self) -> Sequence[AssignedAttempt]:
        recovered: list[AssignedAttempt] = []
        existing = [handle for handle in await self._target.list_jobs() if is_owned_by(self._worker, handle)]
        states = await self._target.poll(existing, 0) if existing else {}
        for handle in existing:
            if isinstance(state := states[handle.ref], JobLost) and state.job_id:
                self._lost[handle.ref] = state  # Its report will have the job's ID, its node and the reason.
            elif isinstance(state, JobLost):  # The next heartbeat omits the attempt, which proves that it has stopped.
                log.warning(
                    "job died with the previous worker process, possibly in a host restart", attempt=str(handle.ref)
                )
                await self._clean_up_job(handle)
                continue
            try:
                recovered.append(self._decode_assignment(handle))
                self._handles[handle.ref] = handle
            except (ValueError, KeyError, TypeError, RecursionError) as error:
                await self._discard_unreadable(handle, error)
        await self._stager.recover(self._handles)
        if self._sync is not None:
            for assignment in recovered:
                with contextlib.suppress(TaskFailedError):  # An invalid spec is reported when it is executed.
                    if _works_in_run_dir(assignment.dispatch, assignment.parse_spec(JobSpec)):
                        self._sync.add_job(assignment.ref)
        self._has_recovered = True
        return recovered

    def list_runs_with_jobs(self) -> set[RunId] | None:
        """Return the runs for which this worker has jobs at its target, or `None` if it has not found out yet."""
        return {ref.run for ref in self._handles} if self._has_recovered else None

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

    async def probe_cache(self, request: CacheProbeRequest) -> CacheProbeResponse:
        return await self._cache_prober.probe(request)

    async def read_run_file(self, request: RunFileRequest) -> RunFilePage:
        try:
            if (runs := self._stager.stored_runs) and (
                page := await runs.read_page(request.run, request.path, request.start)
            ):
                return page
        except TaskFailedError as error:
            return RunFilePage(error=str(error)[:1_000])
        run_dir = self._site.get_run_dir(request.run, request.project)
        return await asyncio.to_thread(read_run_file, self._site, run_dir, request.path, request.start)

    async def clean_up(self, ref: AttemptRef) -> None:
        self._redactors.pop(ref, None)
        if self._sync is not None:
            await self._sync.clean_up(ref)
        # Inputs may have been staged even if the job never started.
        await self._clean_up_job(self._handles.pop(ref, JobHandle(ref, "")))

    async def _clean_up_job(self, handle: JobHandle) -> None:
        await self._target.clean_up(handle)
        await self._stager.clean_up(handle.ref)

    async def _prepare(self, assignment: AssignedAttempt) -> Job:
        """Build the job from its spec. If that fails, kill any job that an earlier worker process had started."""
        existing = self._handles.get(assignment.ref)
        dispatch = assignment.dispatch
        directory = (self._remote_site or assignment.site).get_run_dir(dispatch.run, dispatch.project)
        if (checkout := self._stager.get_checkout(dispatch)) is not None and self._remote_site is None:
            directory = checkout.run_dir
        try:
            spec = apply_default_image(assignment.parse_spec(JobSpec), self._default_image)
            env = {} if existing else await self._inherited_env.get(dispatch, partial(report_wait, assignment))
            if isinstance(self._target, EnvironmentProvidingTarget):
                env = self._inherited_env.select_overrides(env)
            building = self._build_job(dispatch, spec, directory, env)
            job = await (building if existing is None else _shield_from_stop(assignment, building))
            if self._sync is not None and _works_in_run_dir(dispatch, spec):
                job = replace(job, deletions_file=str(self._sync.get_deletions_file(dispatch.ref)))
                if checkout is not None and self._ephemeral is None:
                    job = replace(job, directory=self._sync.get_remote_dir(dispatch))
            if source_dir := self._functions.get_source_dir(dispatch, spec):
                return replace(job, source_dir=source_dir)
            return self._stager.locate_job(job, dispatch.ref, get_staging_spec(spec))
        except TaskFailedError:
            if existing is not None:
                await _await_uninterrupted(self._kill_and_wait(existing, assignment.stop_reason or "revoked"))
            raise

    def _add_mounts(self, job: Job, dispatch: Dispatch, spec: JobSpec) -> Job:
        """Return a job whose container sees the inputs and the code that are outside its directory. This blocks."""
        assert job.container is not None
        mounts = [*job.container.mounts, *(self._functions.list_mounts(dispatch, spec) if spec.function else ())]
        if self._external is not None:
            mounts += self._external.list_mounts(dispatch.ref, spec)
        else:
            mounts += self._stager.list_mounts(dispatch.ref, get_staging_spec(spec), Path(job.directory))
        if dispatch.is_confined:
            from warrener_services.job_submission.confinement import list_root_mounts

            mounts = list_root_mounts(mounts, self._stager.access)
        return replace(job, container=job.container._replace(mounts=mounts, is_confined=dispatch.is_confined))

    async def _build_job(self, dispatch: Dispatch, spec: JobSpec, directory: Path, env: Mapping[str, str]) -> Job:
        def build() -> Job:
            command = spec if self._external is None else self._external.redirect(dispatch.ref, spec)
            if spec.function is not None:
                command = self._functions.build_command(dispatch, command)
            return build_job(dispatch, command, directory, env, self._secrets_dir)

        if spec.function is None and not spec.secrets and self._external is None:  # No file has to be read.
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
                report_wait(assignment, result.reason, down=isinstance(result, TargetUnreachable))
                await asyncio.sleep(result.retry_after_s)
            if assignment.progress is not None and assignment.progress.is_target_down:
                report_wait(assignment, "")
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
        ending, interval_s = self._poller.get_exit_future(handle), LOG_POLL_INTERVAL_S
        while not ending.done():
            if (status := self._poller.get_status(handle)) is not None:
                progress.set_status(status)
            if not isinstance(status, JobActive) or status.phase != "running":  # There is no new output to poll.
                await self._poller.wait_for_change(handle)
                continue
            # A change of status, such as an outage, must not wait for a slow poll.
            events: set[asyncio.Future[Any]] = {ending}
            if self._remote_site is not None:
                events.add(self._poller.wait_for_change(handle))
            shared_interval_s = LOG_POLL_INTERVAL_S * self._poller.running_count / FULL_RATE_JOB_COUNT
            await asyncio.wait(events, timeout=max(interval_s, shared_interval_s), return_when=asyncio.FIRST_COMPLETED)
            if not ending.done():
                before = (log_follower.read_bytes, progress.latest_line)
                await _poll_output(log_follower, progress)
                if self._remote_site is not None and before == (log_follower.read_bytes, progress.latest_line):
                    interval_s = min(interval_s * _REMOTE_POLL_BACKOFF, MAX_REMOTE_POLL_INTERVAL_S)
                else:
                    interval_s = LOG_POLL_INTERVAL_S
        if ending.exception() is None:
            progress.set_end(ending.result())
        await self._finish(handle, log_follower, progress)
        return ending.result()

    async def _finish(self, handle: JobHandle, log_follower: JobLogFollower, progress: JobProgressTracker) -> None:
        """Forward the rest of an ended job's log, and save the full log if it is too long for the database."""
        await _poll_output(log_follower, progress, ended=True)
        if log_follower.is_truncated:
            await self._save_full_log(handle)

    async def _save_full_log(self, handle: JobHandle) -> None:
        reader, redactor = self._target.open_output(handle), self._redactors[handle.ref]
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
                "default_image": self._default_image,
                "dispatch": assignment.dispatch.model_dump(mode="json", exclude_defaults=True),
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
            is_uncacheable=metadata.get("default_image", "") != self._default_image,
            log=discard_log,  # The worker replaces this with its own log function.
        )


def _works_in_run_dir(dispatch: Dispatch, spec: JobSpec) -> bool:
    """Return whether a job would work in its run's own directory if this worker ran it locally."""
    return dispatch.run_site is None and not spec.has_private_dir and (spec.function is None or spec.directory is None)


def _warn_of_links(assignment: AssignedAttempt, names: Sequence[str]) -> None:
    if names:
        links = format_names(sorted(names), len(names))
        assignment.warning = f"symbolic links that leave the run directory are not shared between hosts: {links}"
        assignment.log("stderr", f"warning: {assignment.warning}\n")


def _resolve_output(
    assignment: AssignedAttempt,
    job: Job,
    ended: JobFinished | JobLost,
    reader: JobOutputReader,
    stderr_tail: str,
    *,
    redactor: SecretRedactor,
) -> tuple[Json, UndeclaredFiles]:
    """Return a finished job's output and the undeclared files that it reports, and record its exits and usage.

    Raises:
        TaskFailedError: If the job failed.
    """
    spec, part = assignment.parse_spec(JobSpec), None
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
        raise_function_error(ended, reader)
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
        return output, UndeclaredFiles()
    return get_function_result(output) if has_run else None, get_undeclared_files(output)


async def _poll_output(log_follower: JobLogFollower, progress: JobProgressTracker, *, ended: bool = False) -> None:
    """Read and forward a job's new log output and progress, using one thread call for both."""

    def read() -> None:
        log_follower.read(ended=ended)
        progress.read(ended=ended)

    await progress.read_with_retry(read)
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
        report_wait(assignment, f"submitted, but its target has not answered since {since:%H:%M} UTC")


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


async def _await_uninterrupted(awaitable: Coroutine[Any, Any, T] | asyncio.Future[T]) -> T:
    """Await an operation to its end, ignoring all cancellations. The caller must raise `CancelledError` afterwards."""
    task = asyncio.ensure_future(awaitable)
    while not task.done():
        try:
            await asyncio.wait({task})
        except asyncio.CancelledError:
            continue
    return task.result()
