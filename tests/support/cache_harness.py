"""A scheduler, a gateway and a job worker's files in one process, for testing incremental runs on real files."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import make_job_worker
from warrener.api.tasks import TaskView
from warrener.config.settings import SiteSettings
from warrener.core.errors import TaskFailedError
from warrener.files.base import MissingContentError
from warrener.files.local_access import LocalAccess
from warrener.files.requests import FileRequestHandler
from warrener.files.run_files import SiteFiles
from warrener.files.workspace import Workspace
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.messages.file_requests import (
    FilesRequest,
)
from warrener.messages.files import FILES_FIELD
from warrener.messages.reports import AttemptOutcome
from warrener.messages.run_files import (
    ListItems,
    RunFileRequest,
)
from warrener.model.ids import AttemptRef, InstanceId, RunId
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.worker.results import KnownInputsError
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.gateway.context import GatewayContext
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.files.local_host import LocalJobHost
from warrener_services.job_submission.inputs.url_inputs import UrlInputFetcher


class CacheHarness(EventsHarness):
    """Runs workflows whose source files are in `project`.

    Only the commands are simulated. A job writes a digest of its command and of all files that it was given to each of
    its outputs, and pads them to `SIZE` bytes if it has that variable.

    Attributes:
        during_job: Called with each job's dispatch after the job has read its inputs.
        fixed_outputs: The contents of those outputs that do not depend on the inputs, by path.
        inherited_env: The variables that jobs inherit from the worker.
    """

    answers_file_requests = False

    def __init__(self, directory: Path) -> None:
        self.project, self.site = directory / "project", SiteLayout("local", directory / "site")
        self.project.mkdir(parents=True)
        self.during_job: Callable[[Dispatch], None] = lambda _: None
        self.fixed_outputs: dict[str, str] = {}
        self.inherited_env: dict[str, str] = {}
        self._declined: set[AttemptRef] = set()
        self.restart_worker()
        super().__init__()
        self.job_worker = make_job_worker("j", slots=50)
        self.add_workers(self.job_worker)

    def restart_worker(self) -> None:
        """Forget everything that the worker has only in memory."""
        access = LocalAccess(trusts_workflows=True)
        host = LocalJobHost(self.site, access)
        self._files = JobFiles(host, SiteFiles(self.site), access, UrlInputFetcher(SiteSettings()))

    @property
    def gateway(self) -> GatewayContext:
        gateway = super().gateway
        gateway.files = FileRequestHandler(self._files.stores)
        gateway.examine_jobs = lambda _queue, _env_id, request: self._files.examiner.examine(
            request, request.action, self.inherited_env
        )
        return gateway

    def write(self, name: str, text: str) -> None:
        (self.project / name).parent.mkdir(parents=True, exist_ok=True)
        (self.project / name).write_text(text)

    def start(self, tasks: Any, top: Any = None, **request: Any) -> RunId:
        self.advance_and_settle(seconds=1)
        return self.start_run(tasks, top={"directory": str(self.project), **(top or {})}, **request)

    def run(self, tasks: Any, top: Any = None, **request: Any) -> dict[str, str | None]:
        """Run a workflow to its end, and return the reason for the cache miss of each job that ran, by name."""
        self.last_run = self.start(tasks, top, **request)
        return self.finish()

    def finish(self) -> dict[str, str | None]:
        """Execute attempts until none is left, and return the same as `run`."""
        ran = []
        while attempts := self.list_in_flight():
            ran += [attempt for attempt in attempts if attempt.task_kind == "job" and FILES_FIELD not in attempt.body]
            self.execute(attempts)
        ran = [attempt for attempt in ran if attempt.ref not in self._declined]
        return {attempt.task_name: self.get_task(attempt.run, attempt.n).cache_miss for attempt in ran}

    def execute(self, attempts: list[Dispatch], *, together: bool = False) -> None:
        """Execute some attempts, and report each in a tick of its own, or all `together`."""
        reports = []
        # The scheduler compares when a file was missed and when it was recreated.
        self.now += timedelta(milliseconds=1)
        for attempt in attempts:
            worker = self.job_worker if attempt.task_kind == "job" else self.worker
            grant = attempt if attempt.token else self.grant(worker, attempt)
            report = asyncio.run(self._execute(attempt))
            outcome = AttemptOutcome.FAILED if "cause" in report else AttemptOutcome.SUCCEEDED
            reports.append(worker.report(grant, outcome, **report))
            if not together or attempt is attempts[-1]:
                self.deliver(*reports)
                reports.clear()
        self.settle()

    def dry_run(self, tasks: Any, top: Any = None, **request: Any) -> dict[str, Any]:
        workflow = {"workflow": "w", "tasks": tasks, "directory": str(self.project), **(top or {})}
        return {task.name: task for task in self.client.dry_run(workflow, owner="me", **request).tasks}

    def list_views(self, run: RunId) -> dict[str, TaskView]:
        return {task.name: task for task in self.client.list_tasks(run).tasks}

    def get_output_path(self, name: str, run: RunId | None = None) -> Path:
        """Return the path of a file in a run's directory, after bringing that up to date."""
        return Path(self.client.get_run_directory(run or self.last_run).path or self.site.runs_dir) / name

    def compute_content(self, dispatch: Dispatch, inputs: list[tuple[str, bytes]]) -> str:
        """Return what a job writes to its outputs, given the names and contents of its inputs."""
        return hashlib.sha256(repr((dispatch.body.get("argv"), inputs)).encode()).hexdigest()

    async def _execute(self, dispatch: Dispatch) -> dict[str, Any]:
        try:
            if "source" in dispatch.body:
                action = ListItems(listing=dispatch.body)
                query = RunFileRequest.model_construct(action=action, project=dispatch.project, layers=dispatch.layers)
                return {"output": (await self._files.examiner.examine(query, action, self.inherited_env)).page}
            if FILES_FIELD not in dispatch.body:
                return await self._run_job(dispatch) if dispatch.task_kind == "job" else {}
            if (request := FilesRequest.model_validate(dispatch.body[FILES_FIELD])).queries:
                return {
                    "output": await self._files.examiner.answer(dispatch, request.queries, self.inherited_env, print)
                }
            return {"output": await self._files.open(dispatch).handle(request)}
        except KnownInputsError as error:
            self._declined.add(dispatch.ref)
            return {"cause": error.cause, "inputs": error.inputs, "files": None}
        except TaskFailedError as error:
            missing = error.tasks if isinstance(error, MissingContentError) else None
            return {"cause": error.cause, "message": str(error), "output": missing, "files": None}
        finally:
            Workspace(self.site, dispatch.ref, dispatch.project).remove()

    async def _run_job(self, dispatch: Dispatch) -> dict[str, Any]:
        spec = JobSpec.model_validate(dispatch.body)
        assignment = AssignedAttempt(dispatch, self.site, "0" * 32, InstanceId("b1"), None, discard_log)
        await self._files.stage(assignment, spec, self.inherited_env, print)
        directory = self._files.get_job_dir(dispatch, spec)
        seen = [
            (str(path.relative_to(directory)), path.read_bytes()) for path in directory.rglob("*") if path.is_file()
        ]
        digest = self.compute_content(dispatch, sorted(seen))
        self.during_job(dispatch)
        for name in spec.outputs:
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            with (directory / name).open("w") as file:
                file.write(self.fixed_outputs.get(name, digest))
                file.truncate(int(spec.env.get("SIZE", len(digest))))
        await self._files.collect(assignment, spec, print)
        return {"files": assignment.files, "inputs": assignment.inputs, "is_uncacheable": assignment.is_uncacheable}
