"""Follows a job that has been started, and then stores its outputs, or examines its failure."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TypeVar

import structlog

from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError
from warrener.formats.json_utils import Json
from warrener.fs.notebooks import NOTEBOOK_SUFFIX
from warrener.messages.usage_and_progress import RequestedResources, ResourceUsage
from warrener.model.attempt_progress import AttemptProgressSample
from warrener.runtime.crash_points import crash_point
from warrener.sdk.redaction import SecretRedactor
from warrener.targets.base import (
    Job,
    JobFinished,
    JobHandle,
    JobLost,
    JobOutputReader,
    LeaseEnforcingTarget,
    Target,
)
from warrener.workflows.command_words import list_stderr_targets
from warrener_services.job_submission.attempts.cancellation import (
    await_uninterrupted,
    limit_after_stop,
    raise_if_stopped,
    shield_from_stop,
)
from warrener_services.job_submission.attempts.follower import HostAccess, JobFollower
from warrener_services.job_submission.attempts.launcher import JobLauncher
from warrener_services.job_submission.attempts.logs import FullLogStore
from warrener_services.job_submission.attempts.progress import get_run_time_s
from warrener_services.job_submission.attempts.starter import Attempt, LaunchedJob
from warrener_services.job_submission.building.inherited_env import InheritedEnv
from warrener_services.job_submission.building.job_builder import (
    extract_setup_error,
)
from warrener_services.job_submission.files.checkpoints import StoredCheckpoints
from warrener_services.job_submission.files.failure_hints import explain_missing_directory
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.outcome import (
    UsedFiles,
    get_job_output,
    select_deciding_step,
)

log = structlog.get_logger(__name__)

T = TypeVar("T")
_ERROR_FILE_LINES = 15


class JobFinisher:
    """Takes the jobs of one worker from their start to their result."""

    def __init__(
        self, target: Target, launcher: JobLauncher, files: JobFiles, inherited_env: InheritedEnv, logs: FullLogStore
    ) -> None:
        self._target = target
        self._launcher = launcher
        self._files = files
        self._inherited_env = inherited_env
        self.full_logs = logs
        self._checkpoints = StoredCheckpoints(files)
        is_detached = not isinstance(target, LeaseEnforcingTarget)
        self._host_access = HostAccess.create(is_local=files.host.is_local, is_detached=is_detached)

    async def complete(self, launched: LaunchedJob) -> Json:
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

    async def _follow(self, launched: LaunchedJob, follower: JobFollower) -> JobFinished | JobLost:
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
                await await_uninterrupted(self._read_rest(launched, follower, ended, lambda _: None))
            assignment.usage = _build_usage(ended, launched.job)
            if isinstance(ended, JobFinished) and ended.stop_reason is None and ended.error is None:
                return ended  # It had already finished, perhaps while this host was suspended.
            await await_uninterrupted(self._record_writes(launched, has_succeeded=False))
            await await_uninterrupted(self._checkpoints.save(assignment))
            raise
        except Exception:
            # A job that is reported as failed must not keep running.
            follower.progress.set_end(await await_uninterrupted(self._launcher.kill(handle, "revoked")))
            raise

    async def _collect(self, launched: LaunchedJob, follower: JobFollower, ended: JobFinished | JobLost) -> Json:
        """Store the outputs of a job that has ended, and return its output. If it has failed, keep its files."""
        assignment = launched.attempt.assignment

        def read_result(reader: JobOutputReader) -> tuple[Json, UsedFiles]:
            tail = follower.log.stderr_tail
            return resolve_output(launched.attempt, launched.job, ended, reader, tail, launched.redactor)

        async def finish() -> tuple[Json, UsedFiles, dict[str, str]]:
            has_succeeded = isinstance(ended, JobFinished) and ended.exit_code == 0
            written = await self._record_writes(launched, has_succeeded=has_succeeded)
            output, used = await self._read_rest(launched, follower, ended, read_result)
            return output, used, written

        follower.progress.stop_timeout()
        assignment.warning = ended.warning if isinstance(ended, JobFinished) else ""
        try:
            output, used, written = await shield_from_stop(assignment, finish())
            await limit_after_stop(assignment, self._store_outputs(launched, ended, used, written))
        except TaskFailedError as error:
            if error.cause is not FailureCause.LOST:
                errors = follower.log.stderr_tail.replace(f"{launched.job.directory}/", "")
                await limit_after_stop(assignment, self._examine_failure(launched, error, errors))
            raise
        crash_point("worker.outputs-stored")
        return output

    async def _read_rest(
        self,
        launched: LaunchedJob,
        follower: JobFollower,
        ended: JobFinished | JobLost,
        then: Callable[[JobOutputReader], T],
    ) -> T:
        """Call `JobFollower.read_rest`, and save the job's full log if that is too long for the database."""
        try:
            return await follower.read_rest(ended, then)
        finally:
            if follower.log.is_truncated:
                await self.save_full_log(launched.handle, launched.redactor)

    async def _record_writes(self, launched: LaunchedJob, *, has_succeeded: bool) -> dict[str, str]:
        attempt = launched.attempt
        return await self._files.record_writes(
            attempt.assignment.dispatch, attempt.spec, launched.job.directory, has_succeeded=has_succeeded
        )

    async def _check_inputs(self, launched: LaunchedJob) -> tuple[str, list[str]]:
        attempt = launched.attempt
        env = {**self._inherited_env.select(None), **launched.job.env}
        return await attempt.isolation.check_inputs(attempt.assignment.dispatch, attempt.spec, env)

    async def _store_outputs(
        self, launched: LaunchedJob, ended: JobFinished | JobLost, used: UsedFiles, written: Mapping[str, str]
    ) -> None:
        attempt = launched.attempt
        assignment = attempt.assignment
        spec = attempt.spec
        last_progress = assignment.progress
        problem, warnings = await self._check_inputs(launched)
        if problem:
            raise TaskFailedError(FailureCause.REJECTED, problem)
        collected = ended.collected if isinstance(ended, JobFinished) else ""
        warnings += await self._files.collect(assignment, spec, assignment.report_wait, used.written, collected)
        warnings += await attempt.kind.record_used_files(assignment, spec, launched.job, used, written)
        crash_point("worker.outputs-collected")
        warnings += await self._files.drop_old_outputs(assignment.ref)
        if assignment.progress is not last_progress:  # The last message of a transfer must not stay visible.
            assignment.progress = last_progress or AttemptProgressSample(None, "", 0.0)
        for warning in warnings:
            assignment.log("stderr", f"warning: {warning}\n")
        assignment.warning = "; ".join(filter(None, [assignment.warning, spec.notice, *warnings]))

    async def _examine_failure(self, launched: LaunchedJob, error: TaskFailedError, errors: str) -> None:
        """Keep what a failed job has written, and look for a hint. If its errors went to a file, log its end."""
        assignment = launched.attempt.assignment
        spec = launched.attempt.spec
        await self._checkpoints.save(assignment)
        logs = [path for path in spec.log_paths if not path.endswith(NOTEBOOK_SUFFIX)]  # The end of one says nothing.
        logs = logs or ([] if errors else list_stderr_targets(spec.argv, spec.env))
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
        note = note or await self._files.explain_failure(assignment.dispatch, spec, error_text)
        note = note or explain_missing_directory(spec.outputs, error_text, failed.written)
        earlier = await self._files.explain_earlier_directory(assignment.dispatch, spec, error_text)
        assignment.failure_note = "; ".join(filter(None, [note or spec.index_hint, earlier.text]))
        assignment.input_producer = earlier.producer

    async def save_full_log(self, handle: JobHandle, redactor: SecretRedactor) -> None:
        """Keep all that a job has printed so far."""
        reader = self._target.open_output(handle)
        try:
            save = partial(self.full_logs.save, handle.ref, reader, redactor)
            await asyncio.get_running_loop().run_in_executor(self._host_access.readers, save)
        except (OSError, UnavailableError) as error:
            log.warning("cannot save a job's full log", attempt=str(handle.ref), error=str(error))


def resolve_output(  # noqa: PLR0917 - the job and what it has left
    attempt: Attempt,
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
        is_import_overdue=attempt.is_import_overdue,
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
