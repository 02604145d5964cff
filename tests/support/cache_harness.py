"""A scheduler, a gateway and a job worker's cache code in one process, for testing incremental runs on real files."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

from warrener_services.job_submission.cache_attempts import CacheProber, ResultCacheFileHandler
from warrener_services.job_submission.file_stager import JobFileStager

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import make_job_worker
from warrener.api.tasks import TaskView
from warrener.core.errors import TaskFailedError
from warrener.core.ids import RunId
from warrener.fs.site_layout import SiteLayout
from warrener.fs.work_directory import remove_stale_outputs
from warrener.messages.cache import CACHE_ATTEMPT_FIELD, TEMPORARY_FIELD
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import AttemptOutcome
from warrener.transfers.local_access import LocalAccess
from warrener.worker.temporary_outputs import run_temporary_request
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.gateway.context import GatewayContext


class CacheHarness(EventsHarness):
    """Runs workflows whose source files are in `project`.

    Only the commands are simulated. A job writes a digest of its command and of all files that it was given to each of
    its outputs, and pads them to `SIZE` bytes if it has that variable.

    Attributes:
        during_job: Called with each job's dispatch after the job has read its inputs.
        inherited_env: The variables that jobs inherit from the worker.
    """

    def __init__(self, directory: Path) -> None:
        self.project, self.site = directory / "project", SiteLayout("local", directory / "site")
        self.project.mkdir(parents=True)
        self.during_job: Callable[[Dispatch], None] = lambda _: None
        self.inherited_env: dict[str, str] = {}
        self.restart_worker()
        super().__init__()
        self.job_worker = make_job_worker("j", slots=50)
        self.add_workers(self.job_worker)

    def restart_worker(self) -> None:
        """Forget everything that the worker has only in memory."""
        access = LocalAccess(trusts_workflows=True)
        self._stager = JobFileStager(None, self.site, access=access)  # type: ignore[arg-type]
        self._handler = ResultCacheFileHandler(self.site, self._stager, self.inherited_env)
        self._prober = CacheProber(
            self.site, access, self._stager.code_fetcher, self.inherited_env, self._stager.url_inputs
        )

    @property
    def gateway(self) -> GatewayContext:
        gateway = super().gateway
        gateway.probe_cache = self._prober.probe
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
            ran += [
                attempt
                for attempt in attempts
                if attempt.task_kind == "job" and CACHE_ATTEMPT_FIELD not in attempt.body
            ]
            self.execute(attempts)
        return {attempt.task_name: self.get_task(attempt.run, attempt.n).cache_miss for attempt in ran}

    def execute(self, attempts: list[Dispatch]) -> None:
        for attempt in attempts:
            worker = self.job_worker if attempt.task_kind == "job" else self.worker
            if attempt.stale_outputs:
                run_dir = self.site.get_run_dir(attempt.run)
                remove_stale_outputs(self.site.work_dir, attempt.run, run_dir, attempt.stale_outputs)
            report = asyncio.run(self._execute(attempt)) if attempt.task_kind == "job" else {}
            if TEMPORARY_FIELD in attempt.body:
                report = {"output": run_temporary_request(self.site, attempt)}
            outcome = AttemptOutcome.FAILED if "cause" in report else AttemptOutcome.SUCCEEDED
            self.deliver(worker.report(attempt if attempt.token else self.grant(worker, attempt), outcome, **report))
        self.settle()

    def dry_run(self, tasks: Any, top: Any = None, **request: Any) -> dict[str, Any]:
        workflow = {"workflow": "w", "tasks": tasks, "directory": str(self.project), **(top or {})}
        return {task.name: task for task in self.client.dry_run(workflow, owner="me", **request).tasks}

    def list_views(self, run: RunId) -> dict[str, TaskView]:
        return {task.name: task for task in self.client.list_tasks(run).tasks}

    def get_output_path(self, name: str, run: RunId | None = None) -> Path:
        return self.site.get_run_dir(run or self.last_run) / name

    def compute_content(self, dispatch: Dispatch, inputs: list[tuple[str, bytes]]) -> str:
        """Return what a job writes to its outputs, given the names and contents of its inputs."""
        return hashlib.sha256(repr((dispatch.body["argv"], inputs)).encode()).hexdigest()

    async def _execute(self, dispatch: Dispatch) -> dict[str, Any]:
        run_dir = self.site.get_run_dir(dispatch.run)
        try:
            if dispatch.stale_outputs:
                remove_stale_outputs(self.site.work_dir, dispatch.run, run_dir, dispatch.stale_outputs)
            if CACHE_ATTEMPT_FIELD in dispatch.body:
                return {"output": await self._handler.run(dispatch)}
            return await self._run_job(dispatch)
        except TaskFailedError as error:
            return {"cause": error.cause, "message": str(error)}
        finally:
            await self._stager.clean_up(dispatch.ref)

    async def _run_job(self, dispatch: Dispatch) -> dict[str, Any]:
        spec = JobSpec.model_validate(dispatch.body)
        if not spec.declares_files:
            return {}
        await self._stager.stage_inputs(dispatch, spec)
        directory = self._stager.get_work_dir(dispatch.ref)
        seen = [
            (str(path.relative_to(directory)), path.read_bytes()) for path in directory.rglob("*") if path.is_file()
        ]
        digest = self.compute_content(dispatch, sorted(seen))
        self.during_job(dispatch)
        for name in spec.outputs:
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            with (directory / name).open("w") as file:
                file.write(digest)
                file.truncate(int(spec.env.get("SIZE", len(digest))))
        if dispatch.recreates is not None:
            return {"output": await self._stager.put_back_outputs(dispatch, spec)}
        is_cacheable = await self._handler.are_inputs_unchanged(dispatch)
        await self._stager.commit_outputs(dispatch, spec.outputs)
        return {"is_uncacheable": not (is_cacheable and await self._handler.record_outputs(dispatch, None))}
