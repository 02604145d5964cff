"""The executor of job tasks, which passes each attempt to the part that handles it, even after a restart."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

import structlog

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shared_lookups import sharing_lookups
from warrener.files.requests import FileRequestHandler
from warrener.formats.json_utils import Json
from warrener.fs.site_layout import SiteLayout
from warrener.maintenance.collector import collect
from warrener.messages.dispatches import Dispatch, JobWork
from warrener.messages.file_requests import (
    FilesRequest,
)
from warrener.messages.files import FILES_FIELD
from warrener.messages.reports import FullLogPage
from warrener.messages.run_files import (
    DryRunAction,
    RunFileRequest,
    RunFileResponse,
    SiteAction,
)
from warrener.model.ids import AttemptRef, RunId, WorkerName
from warrener.model.task_kinds import TaskKind
from warrener.targets.base import (
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobNotStartedError,
    LeaseEnforcingTarget,
    Target,
)
from warrener.targets.local import LocalTarget
from warrener.worker.executor import AssignedAttempt
from warrener_services.job_submission.attempts.cancellation import (
    await_uninterrupted,
    raise_if_stopped,
)
from warrener_services.job_submission.attempts.drivers import DriverJobs, DriverProcesses, StartedJob
from warrener_services.job_submission.attempts.finisher import JobFinisher, resolve_output
from warrener_services.job_submission.attempts.launcher import JobLauncher
from warrener_services.job_submission.attempts.logs import FullLogStore
from warrener_services.job_submission.attempts.progress import report_job
from warrener_services.job_submission.attempts.starter import JobStarter
from warrener_services.job_submission.building.inherited_env import InheritedEnv
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.kinds.functions import FunctionJobs

if TYPE_CHECKING:
    from warrener.worker.stored_environments import StoredEnvironments

log = structlog.get_logger(__name__)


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
        self._target = target
        self._files = files
        self.enforces_lease = isinstance(target, LeaseEnforcingTarget)
        self._is_on_own_host = isinstance(target, LocalTarget) and files.host.is_local
        self._launcher = JobLauncher(target, site, worker)
        self.file_requests = FileRequestHandler(files.stores)
        self._inherited_env = InheritedEnv(inherit_all=inherit_env, is_remote=not files.host.is_local)
        self._site = site
        self._functions = functions = FunctionJobs(files, remote_python, is_driver_here=self._has_driver)
        self._starter = JobStarter(
            target, self._launcher, files, functions, inherited_env=self._inherited_env, secrets_dir=secrets_dir,
            environments=environments, default_image=default_image, max_suspension_s=max_suspension_s,
            is_shared=is_shared, max_processes=max_processes,
        )  # fmt: skip
        full_logs = FullLogStore(site.logs_dir, get_log_retention)
        self._finisher = JobFinisher(target, self._launcher, files, self._inherited_env, full_logs)
        jobs = DriverJobs(self._start_driver, self._launcher.set_lease, self._remove_driver, self._raise_driver_failure)
        self.drivers: DriverProcesses = DriverProcesses(jobs, files, functions)
        self._lost: dict[AttemptRef, JobLost] = {}
        """The batch jobs that were lost while no worker monitored them."""
        self._without_files: set[AttemptRef] = set()
        """The attempts that leave nothing to clean up: file requests, and turns, whose process `drivers` removes."""
        self._has_recovered = False

    async def execute(self, assignment: AssignedAttempt) -> Json:
        dispatch = assignment.dispatch
        handle = self._launcher.handles.get(assignment.ref)
        if handle is not None and dispatch.work is not JobWork.TURN:  # Nothing may delay following an existing job.
            if (lost := self._lost.pop(assignment.ref, None)) is not None:
                report_job(assignment, lost)
                raise TaskFailedError(FailureCause.LOST, lost.reason)
            return await self._finisher.complete(await self._starter.reattach(assignment, handle))
        async with self._inherited_env.use_permissions(dispatch):
            if dispatch.is_confined:
                self._check_confinement()
            if dispatch.work is not JobWork.JOB:
                self._without_files.add(assignment.ref)
            match dispatch.work:
                case JobWork.JOB:
                    return await self._execute_job(assignment)
                case JobWork.TURN:
                    return await self.drivers.execute(assignment)
                case JobWork.FILE_REQUEST:
                    return await self._execute_file_request(assignment)
                case JobWork.TOUCH:
                    return await self._execute_touch(assignment)

    def get_list_key(self, dispatch: Dispatch) -> Hashable | None:
        body = dispatch.body
        is_job = dispatch.work is JobWork.JOB
        is_isolated = dispatch.is_confined or dispatch.check_inputs or self._files.sandbox is not None
        if not (self._starter.has_lists and is_job) or is_isolated or dispatch.on_lost != "retry":
            return None
        is_in_container = (body.get("environment") or {}).get("manager") == "container" or self._files.default_image
        if is_in_container or body.get("secrets") or body.get("checkpoint"):
            return None
        return dispatch.run, dispatch.slots, body.get("function"), str(body.get("resources"))

    async def _execute_job(self, assignment: AssignedAttempt) -> Json:
        try:
            with sharing_lookups({} if assignment.job_list is None else assignment.job_list.lookups):
                launched = await self._starter.start(assignment)
        except TaskFailedError:
            if assignment.ref not in self._launcher.handles:
                await await_uninterrupted(self._files.restore_old_outputs(assignment.ref, assignment))
            raise
        except JobNotStartedError:
            await await_uninterrupted(self._remove_attempt(assignment.ref))
            raise
        except asyncio.CancelledError:
            is_left_in_list = assignment.job_list is not None and assignment.ref not in self._launcher.handles
            if is_left_in_list and assignment.stop_reason is None:  # No later worker will know of it.
                await await_uninterrupted(self._remove_attempt(assignment.ref))
            raise
        finally:
            assignment.leave_list()
        if assignment.job_list is not None and isinstance(launched.handle.ended, JobFinished):
            assignment.duration_s = launched.handle.ended.duration_s  # The others of its list do not count.
        assignment.on_started()
        assignment.is_recoverable = self._is_on_own_host and assignment.dispatch.on_lost == "retry"
        return await self._finisher.complete(launched)

    async def _execute_touch(self, assignment: AssignedAttempt) -> Json:
        touch = assignment.dispatch.touch
        assert touch is not None
        env = await self._inherited_env.get(assignment.dispatch, assignment.report_wait)
        await self._files.touch(assignment, touch, env)
        return {"exit_code": 0} if touch.time_s is None else touch.output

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

    def rebuild(self, assignment: AssignedAttempt, changes: Mapping[str, Any]) -> AbstractAsyncContextManager[Job]:
        """Return the result of `JobStarter.rebuild`."""
        return self._starter.rebuild(assignment, changes)

    def _check_confinement(self) -> None:
        """Raise `TaskFailedError` unless this worker's settings keep the projects of a shared pool apart."""
        from warrener.workflows.spec.confinement import build_confinement_error, check_access

        if not self._is_on_own_host:
            raise build_confinement_error("this worker has a target; ask an administrator to move it to another pool")
        check_access(self._files.access)

    # ── The processes of workflow functions ──

    def _has_driver(self, run: RunId) -> bool:
        return self.drivers.has_run(run)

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
            _, job, handle, redactor = await self._starter.start(assignment, on_staged)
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
        if isinstance(self._target, LocalTarget) and not self.drivers.has_run(ref.run):
            self._target.release_imports(ref.run)
        await self._remove_attempt(ref)

    def _raise_driver_failure(self, assignment: AssignedAttempt, started: StartedJob, stderr_tail: str) -> None:
        attempt = self._starter.choose(assignment, self._starter.get_spec(assignment))
        resolve_output(attempt, started.job, started.exit.result(), started.reader, stderr_tail, started.redactor)

    # ── Leases, recovery and cleanup ──

    async def extend_lease(self, assignment: AssignedAttempt) -> None:
        if assignment.dispatch.work is JobWork.TURN:
            await self.drivers.extend_lease(assignment)
        else:
            await self._launcher.extend_lease(assignment)

    async def recover(self) -> Sequence[AssignedAttempt]:
        recovered = await self._recover_unstarted()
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

    async def _recover_unstarted(self) -> list[AssignedAttempt]:
        """Return the attempts that were waiting in the lists of an earlier worker process, and remove their files."""
        unstarted = []
        for handle in await self._launcher.recover_lists():
            with suppress(ValueError, KeyError, TypeError, RecursionError):  # It then counts as lost.
                unstarted.append(self._launcher.adopt(handle))
                unstarted[-1].is_unstarted = True
            self._files.swaps.unsettled.add(handle.ref)
            await self._remove_attempt(handle.ref)
        return unstarted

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
        self._starter.redactors.pop(ref, None)
        await self._files.restore_old_outputs(ref)
        await self._launcher.remove(ref)
        await self._files.host.remove(ref)  # Inputs may have been staged even if the job never started.

    # ── Requests of gateways ──

    async def read_full_log(self, ref: AttemptRef, start: int) -> FullLogPage | None:
        handle = self._launcher.handles.get(ref)
        if start == 0 and handle is not None and ref in self._starter.redactors:
            await self._finisher.save_full_log(handle, self._starter.redactors[ref])  # The job may still be running.
        return await asyncio.to_thread(self._finisher.full_logs.read_page, ref, start)

    async def answer_file_request(self, request: RunFileRequest) -> RunFileResponse:
        return await self.file_requests.handle(request, self.examine_jobs)

    async def examine_jobs(self, request: RunFileRequest, env: Mapping[str, str] | None = None) -> RunFileResponse:
        """Answer a request about jobs that do not exist yet. `env` has the variables of their command, if any."""
        if isinstance(request.action, SiteAction):
            return await collect(request, request.action, self._files.stores, self._files.host)
        assert isinstance(request.action, DryRunAction)
        return await self._files.examiner.examine(request, request.action, self._inherited_env.select(env))
