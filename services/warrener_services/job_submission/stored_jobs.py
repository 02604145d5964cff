"""Chooses the files that a job gets from storage, and commits what it has produced. See `warrener.storage`.

In between, the job's checkout is its run directory, and everything works as it does on a shared file system.
"""

from __future__ import annotations

import asyncio
import re
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json, dump_json
from warrener.fs.job_files import WaitReporter
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.dispatches import Dispatch
from warrener.sdk.encoding import VALUES_DIR, iter_references
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.job_inputs import MAX_SCRIPT_BYTES, resolve_inputs
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.file_stager import JobFileStager, translate_os_errors
from warrener_services.job_submission.functions import get_staging_spec, list_value_paths
from warrener_services.job_submission.job_builder import CHECKPOINTS_DIR
from warrener_services.job_submission.progress import report_wait

if TYPE_CHECKING:
    from warrener.storage.checkout import Checkout
    from warrener.storage.run_state import LogRecord
    from warrener.storage.runs import StoredRuns

_VALUE_PATTERN = re.compile(rf"{re.escape(VALUES_DIR)}/[0-9a-f]{{64}}")
_OWN_DIRECTORIES = (VALUES_DIR, CHECKPOINTS_DIR)
_STOPPED_COMMIT_TIMEOUT_S = 60.0
"""How long an attempt that was asked to stop may take to store its files, because nothing will interrupt it again."""


class StoredJobFiles:
    """The checkouts of one worker's jobs. The methods raise `TaskFailedError`."""

    def __init__(self, runs: StoredRuns, stager: JobFileStager, site: SiteLayout) -> None:
        self._runs, self._stager, self._site = runs, stager, site

    async def check_out_inputs(self, dispatch: Dispatch, spec: JobSpec, report: WaitReporter) -> Checkout:
        """Create a checkout with the files that `resolve_inputs` may look for, mostly as remote links."""
        checkout = await self._runs.start_checkout(dispatch, report)
        await checkout.add(await self._install_code(checkout, dispatch, spec, report), download=True)
        if spec.directory is not None:
            # A run's file is used instead of a source file that the command names, and scripts name further files.
            with translate_os_errors("cannot list the job's inputs"):
                sources = await run_in_thread(partial(resolve_inputs, spec, None, self._stager.access, missing_ok=True))
            await checkout.add((source.file.name for source in sources), download=False)
            await checkout.download([n for n, f in checkout.files.items() if 0 < f.size_bytes <= MAX_SCRIPT_BYTES])
        await checkout.add(spec.inputs, download=False)
        return checkout

    async def check_out(self, assignment: AssignedAttempt, spec: JobSpec, *, is_whole: bool) -> None:
        """Create the checkout for a new job. `is_whole` says that it works in the run directory."""
        dispatch, report, staged = assignment.dispatch, partial(report_wait, assignment), get_staging_spec(spec)
        is_local = self._stager.remote_site is None
        if is_whole:
            checkout = await self._runs.start_checkout(dispatch, report)
            await self._install_code(checkout, dispatch, staged, report)
            await self._runs.add_all(dispatch.ref, _OWN_DIRECTORIES, download=is_local)
            await checkout.add(_VALUE_PATTERN.findall(dump_json(dispatch.body)), download=is_local)
        else:
            checkout = await self.check_out_inputs(dispatch, staged, report)
        if spec.checkpoint is not None:
            directory = f"{CHECKPOINTS_DIR}/{dispatch.n}/{dispatch.first_attempt}"
            await checkout.add([directory], download=True, is_writable=True)
        if dispatch.progress and (is_whole or spec.checkpoint is not None) and not checkout.follows_commit:
            # The job must not skip work whose files were lost with the previous attempt.
            assignment.dispatch = dispatch.model_copy(update={"progress": ""})

    async def resume(self, assignment: AssignedAttempt) -> None:
        """Reopen the checkout of a job that an earlier worker process has started."""
        await self._runs.create_checkout(assignment.dispatch, partial(report_wait, assignment)).resume()

    async def _install_code(
        self, checkout: Checkout, dispatch: Dispatch, spec: JobSpec, report: WaitReporter
    ) -> list[str]:
        if spec.code is None:
            return []
        extract = partial(self._stager.code_fetcher.install, spec.code, dispatch.code_address, report)
        return [*await checkout.install_code(spec.code, extract)]

    async def commit(self, assignment: AssignedAttempt, output: Json, default_image: str = "") -> None:
        """Store the files of a job that has succeeded, and what a cache hit needs."""
        dispatch, checkout = assignment.dispatch, self._runs.checkouts[assignment.ref]
        names = await run_in_thread(AttemptWorkDirectory(self._site.work_dir, dispatch.ref).list_committed)
        async with _limit_if_stopped(assignment):
            record = await checkout.commit_job(names, [VALUES_DIR])
            if dispatch.cache is not None and not assignment.is_uncacheable:
                references = [*iter_references(output)] if "function" in dispatch.body else []
                try:
                    cached = await run_in_thread(_add_values, record, checkout, references)
                    cached = replace(cached, default_image=default_image)
                    await checkout.retry(partial(self._runs.save_cached, dispatch.ref, cached))
                except (OSError, TaskFailedError):
                    assignment.is_uncacheable = True

    async def commit_failure(self, assignment: AssignedAttempt, error: BaseException) -> None:
        """Store what an unsuccessful job has left in the run directory, such as a checkpoint, for later attempts."""
        checkout = self._runs.checkouts.get(assignment.ref)
        if checkout is None or not (checkout.is_whole or assignment.dispatch.body.get("checkpoint") is not None):
            return
        is_failure = isinstance(error, TaskFailedError) and assignment.stop_reason is None
        if is_failure or assignment.stop_reason == "cancelled":
            try:
                async with _limit_if_stopped(assignment):
                    await checkout.commit_job(None, [CHECKPOINTS_DIR])
            except (TaskFailedError, TimeoutError) as problem:
                reason = str(problem) or "storing them took too long"
                assignment.log("stderr", f"warning: the job's changes to the run directory are lost: {reason}\n")


def _limit_if_stopped(assignment: AssignedAttempt) -> asyncio.Timeout:
    return asyncio.timeout(None if assignment.stop_reason is None else _STOPPED_COMMIT_TIMEOUT_S)


def _add_values(record: LogRecord, checkout: Checkout, references: Json) -> LogRecord:
    """Return a record whose changes are the stored values of a result, including those that the job passed through."""
    paths = {*list_value_paths(checkout.run_dir, references)}
    if not paths <= checkout.files.keys():
        raise TaskFailedError(FailureCause.ERROR, "the result refers to a value that the run does not have")
    values = {name: file for name, file in checkout.files.items() if "/".join(name.split("/")[:2]) in paths}
    return replace(record, changes=values, expected={})
