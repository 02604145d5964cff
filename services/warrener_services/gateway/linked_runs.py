"""Starts a linked run, which continues a finished one. The scheduler decides which results it reuses.

The tasks of a run never change, so an edited workflow or a new parameter needs a linked run. So does every rerun of a
Python workflow, because its function may make other calls after a call that has run again.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping, Sequence

from warrener.api.runs import RerunRequest, RunCommandResponse
from warrener.core.errors import ConflictError, InvalidWorkflowError, NotFoundError
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json, dump_json
from warrener.core.run_states import RunState
from warrener.core.task_queues import LOCAL_TARGET
from warrener.db.base import Transaction
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.workflows.spec.directory import WORKFLOW_DIRECTORY_FIELDS
from warrener_services.gateway.changed_inputs import check_definition
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import build_run_view, check_task_names, find_run, is_resume_pending
from warrener_services.gateway.submission_admission import admit_submission, check_cluster_account, validate_submission
from warrener_services.gateway.submissions.validation import ValidatedSubmission


def is_python_run(tx: Transaction, run: RunId) -> bool:
    """Return whether a workflow function decides the tasks of a run. It is false until the run has tasks."""
    return _load_driver(tx, run) is not None


def _load_driver(tx: Transaction, run: RunId) -> TaskRow | None:
    return next((row for row in tx.tasks.load([TaskRef(run, 0)]).values() if row.policy.is_driver), None)


async def start_linked_run(
    gateway: GatewayContext,
    prefix: str,
    request: RerunRequest,
    keep_files: Callable[[GatewayContext, str, Json, Json, Json], Awaitable[Json]] | None = None,
) -> RunCommandResponse:
    """Submit a run that continues a finished one, with the same owner and settings.

    It gets the tags only if it does the same work, because `warrener run` finds such runs by their tags.
    `keep_files` adds the files that were uploaded as parameters to an edited workflow.
    """
    old, text = await gateway.read(lambda tx: _load_run_to_continue(tx, prefix))
    driver = await gateway.read(lambda tx: _load_driver(tx, old.id))
    is_same_work = request.workflow is None and not request.params
    if request.skip_downstream or request.cancel or request.fresh_items or (request.tasks and driver is None):
        raise ConflictError(
            "an edited workflow or new parameters start a linked run, so you cannot also select or cancel tasks"
            if driver is None
            else f"the calls of a Python workflow are repeated in order; use `warrener rerun {old.id} --from TASK`"
        )
    is_retry = is_same_work and not request.tasks
    if is_retry and old.state == RunState.SUCCEEDED:
        raise ConflictError(f"run {old.id} has succeeded; to repeat a call and those after it, add --from TASK")
    await gateway.read(lambda tx: _check_call_names(tx, old, request.tasks))
    if not is_same_work:
        await check_cluster_account(gateway, old.owner)
    if request.workflow is None:
        await check_definition(gateway, old)
    definition = await asyncio.to_thread(_build_linked_definition, text, request.workflow)
    declared = definition.get("params")
    kept = {
        name: value for name, value in json.loads(old.params).items() if isinstance(declared, dict) and name in declared
    }
    # A second retry of the same run would reuse calls whose effects the first one may have undone.
    key = request.key or (f"rerun-of-{old.id}" if is_retry else None)
    fields: dict[str, Json] = {"max_parallel": old.max_parallel, "note": request.reason, "key": key}
    fields["check_inputs"] = bool(old.check_inputs)
    if is_same_work:
        annotations = await gateway.read(lambda tx: tx.runs.list_annotations(old.id))
        fields |= {"tags": [one.text for one in annotations if one.n], "force": bool(old.force)}
    submission = await validate_like_run(gateway, old, definition, params := kept | request.params, **fields)
    if keep_files and request.workflow is not None:
        earlier = await asyncio.to_thread(json.loads, text)
        if with_files := await keep_files(gateway, old.project, earlier, definition, params):
            submission = await validate_like_run(gateway, old, with_files, params, **fields)
    (row,), caller = submission.rows, current_access.get().caller
    row.continues, row.env_id = old.id, old.env_id  # A local command has just given the old run its own variables.
    row.repeated_tasks = dump_json(request.tasks) if request.tasks else None
    row.submitted_by = None if caller.is_built_in or caller.user == old.owner else caller.user
    (submitted,) = (await admit_submission(gateway, submission)).runs
    if not submitted.new and request.key is None:
        raise ConflictError(f"run {submitted.id} already continues run {old.id}; rerun that one instead")
    if not submitted.new:
        row = await gateway.read(lambda tx: find_run(tx, submitted.id))
    return RunCommandResponse(**dict(build_run_view(row)), changes="" if request.tasks else _describe_cleanup(driver))


def _describe_cleanup(driver: TaskRow | None) -> str:
    """Say why no call of an earlier run is reused, if that is so."""
    if driver is None or (state := driver.wait_state.driver) is None or not state.cleanup:
        return ""
    return (
        f"the cleanup call {state.cleanup} may have undone it. To keep the calls before TASK instead, stop the new run "
        f"and use `warrener rerun {driver.run} --from TASK`"
    )


def _check_call_names(tx: Transaction, run: RunRow, names: Sequence[str]) -> None:
    """Raise `NotFoundError` unless each name is that of a call or a map of a run."""
    maps = {row.policy.group for row in tx.tasks.list_top_level(run.id)} if names else ()
    check_task_names(tx, run, [name for name in names if name not in maps])


def _load_run_to_continue(tx: Transaction, prefix: str) -> tuple[RunRow, str]:
    """Return a run with its definition, or raise `ConflictError` if no run can be linked to it."""
    run = find_run(tx, prefix)
    if (driver := tx.tasks.find_driver(run.id)) is not None:
        raise ConflictError(f"{driver.name} decides which tasks run {run.id} has; start that program again instead")
    if not run.is_finished or is_resume_pending(tx, run):
        raise ConflictError(f"run {run.id} has not finished; wait for it, or stop it with `warrener cancel {run.id}`")
    if (text := tx.runs.get_definition(run.digest)) is None:
        raise NotFoundError(f"the definition of run {run.id} is missing from the database")
    return run, text


def _build_linked_definition(text: str, edited: Mapping[str, Json] | None) -> dict[str, Json]:
    """Return the definition of a linked run. An edited one keeps the earlier code and values, unless it has its own."""
    old = json.loads(text)
    if edited is None:
        return dict(old)
    if edited.get("workflow") != old["workflow"]:
        raise InvalidWorkflowError([f"workflow: the name must match the run's workflow, {old['workflow']}"])
    names = ("code", "values_for", *(() if "directory" in edited else WORKFLOW_DIRECTORY_FIELDS))
    definition = {**{name: old[name] for name in names if name in old}, **edited}
    if "code" not in edited and edited.get("directory") and old.get("code", {}).get("directory"):
        del definition["code"]  # Those files were uploaded only in place of the directory.
    if definition.get("code"):  # The client did not know that the files it saw will come from the run's upload.
        definition.pop("source_paths", None)
    return definition


async def validate_like_run(
    gateway: GatewayContext, run: RunRow, definition: Mapping[str, Json], params: Mapping[str, Json], **fields: Json
) -> ValidatedSubmission:
    """Validate a definition as if the run's owner had submitted it with the run's settings and these other fields."""
    submission = {
        "workflow": definition,
        "params": params,
        "priority": run.priority,
        "owner": run.owner,
        "target": run.target or LOCAL_TARGET,
        "task_class": run.task_class,
        "logical_time": None if run.logical_time is None else run.logical_time.isoformat(),
        **fields,
    }
    return await validate_submission(gateway, run.project, dump_json(submission).encode(), has_stored_owner=True)
