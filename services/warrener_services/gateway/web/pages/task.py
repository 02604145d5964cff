"""The page of one task: its attempts with their logs, inputs and resources, its output, and its neighbours."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from datetime import datetime

from fastapi import APIRouter, Request, Response
from fastapi.responses import RedirectResponse

from warrener.api.descriptions.job_locations import format_job
from warrener.api.links import build_task_path
from warrener.api.tasks import TaskDetailView
from warrener.core.errors import NotFoundError, TaskFailedError
from warrener.core.shell_and_paths import STRICT_BASH
from warrener.formats.json_utils import Json
from warrener.messages.usage_and_progress import ResourceUsage
from warrener.model.ids import RunId
from warrener.model.task_kinds import WORKERLESS_KINDS, TaskKind
from warrener.model.task_states import FINAL_TASK_STATES, TaskState, TaskTransition
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import find_task
from warrener_services.gateway.queries.tasks import render_task_spec
from warrener_services.gateway.routes import tasks
from warrener_services.gateway.routes.dependencies import GatewayDep
from warrener_services.gateway.routes.tasks import AttemptParam
from warrener_services.gateway.web.formatting import get_task_state
from warrener_services.gateway.web.internal_tasks import hide_in_dependencies
from warrener_services.gateway.web.log_viewer import load_log
from warrener_services.gateway.web.pages.run import load_overrides, load_run, show_deleted_run
from warrener_services.gateway.web.previews import Preview, preview_value, simplify_value
from warrener_services.gateway.web.rendering import get_base_path, render

router = APIRouter()

_MAX_NEIGHBOURS = 12
_MAX_ITEMS = 20
_HIDDEN_FIELDS = frozenset({
    "resources", "code", "fingerprint", "directory_inode", "needs_directory", "gets_upstream", "produced",
    "is_workflow_function",
    "file_layout", "results_dir", "published", "upstream_outputs", "companion_outputs", "reference", "is_async",
    "index_hint",
    "awaited_files", "workflow_outputs", "value_types", "state_key", "caller_env", "secret_words",
})  # fmt: skip
"""The fields of a spec that are internal, or have a card of their own."""
_ENDED_ATTEMPT_STATES: dict[str, tuple[str, str]] = {
    TaskTransition.SUCCEED: (TaskState.SUCCEEDED, "Succeeded"),
    TaskTransition.CONFIRM_CANCEL: (TaskState.CANCELLED, "Cancelled"),
    TaskTransition.EXPIRE: (TaskState.EXPIRED, "Expired"),
    TaskTransition.REQUEUE: (TaskState.UNREACHABLE, "Lost"),
    TaskTransition.REPEAT: (TaskState.SKIPPED, "Repeated"),
    TaskTransition.HOLD: (TaskState.CANCELLED, "Stopped"),
}
"""The look and the label of an earlier attempt, by the transition that ended it. All others have failed."""


@dataclass(frozen=True)
class Attempt:
    """An earlier attempt or the latest one, which the REST API describes differently."""

    number: int
    state: str
    label: str
    worker: str | None
    started_at: datetime | None
    ended_at: datetime | None
    exit_code: int | None
    message: str | None
    usage: ResourceUsage | None
    job: str


@router.get("/runs/{run}/tasks/{name:task}")
async def show_task(
    request: Request, run: str, name: str, gateway: GatewayDep, attempt: AttemptParam = None
) -> Response:
    """Show a task. The log, inputs and resources are those of `attempt`, or else of the latest attempt."""
    try:
        detail = await load_run(gateway, run)
    except NotFoundError:
        return await show_deleted_run(request, gateway, run)
    if detail.id != run:
        return RedirectResponse(get_base_path(request) + build_task_path(detail.id, name, attempt))
    task = await tasks.get_task(run, name, gateway, item_outputs=False)
    attempts = list_attempts(task)
    if attempt is not None and attempt > max(task.attempt + task.cache_hit, 1):
        raise NotFoundError(f"task {name} has no attempt {attempt}")
    selected_attempt = next((item for item in attempts if item.number == (attempt or task.attempt)), None)
    inputs, inputs_problem = await _load_inputs(gateway, task, selected_attempt)
    written = inputs.get("outputs", ()) if task.state is TaskState.SUCCEEDED and task.kind == TaskKind.JOB else ()
    items = None
    if task.items is not None:
        query = tasks.ListTasksRequest(group=name, sort="state", limit=_MAX_ITEMS, wait_reason=True)
        items = await tasks.list_tasks(run, query, gateway)
    has_log = task.kind not in WORKERLESS_KINDS and not task.is_map
    return render(
        request,
        "task.html",
        project=detail.project,
        run=detail,
        task=task,
        is_finished=task.state in FINAL_TASK_STATES,
        has_driver=await gateway.read(lambda tx: tx.tasks.find_driver(RunId(run))) is not None,
        attempts=attempts,
        selected_attempt=selected_attempt,
        requested_attempt=attempt,
        command_line=_pop_command(inputs),
        inputs=inputs,
        inputs_problem=inputs_problem,
        output=[*preview_value(task.output), *(Preview(path=path) for path in written if "*" not in path)],
        items=items,
        neighbours=hide_in_dependencies(await tasks.get_task_dependencies(run, name, gateway, _MAX_NEIGHBOURS)),
        explanation=None if task.state in FINAL_TASK_STATES else await tasks.explain_task(run, name, gateway),
        overrides=[entry for entry in await load_overrides(gateway, detail) if name in entry.detail["tasks"]],
        log=await load_log(request, gateway, run, name, attempt) if has_log else None,
    )


def list_attempts(task: TaskDetailView) -> list[Attempt]:
    """Return the attempts of a task, oldest first, without those that have ended before they started."""
    attempts = {}
    for ended in (ended for ended in task.attempts if ended.attempt):
        state, label = _ENDED_ATTEMPT_STATES.get(ended.transition, (TaskState.FAILED, "Failed"))
        attempts[ended.attempt] = Attempt(
            ended.attempt, state, label, ended.worker, ended.started_at, ended.ended_at,
            ended.exit_code, ended.message, ended.usage, format_job(ended),
        )  # fmt: skip
    if task.attempt and task.attempt not in attempts:
        attempts[task.attempt] = Attempt(
            task.attempt, *get_task_state(task), task.worker, task.started_at, task.finished_at,
            task.exit_code, task.message, task.usage, format_job(task),
        )  # fmt: skip
    return [attempts[number] for number in sorted(attempts)]


async def _load_inputs(
    gateway: GatewayContext, task: TaskDetailView, attempt: Attempt | None
) -> tuple[dict[str, Json], str]:
    """Return the fields of the spec that an attempt was given, or the reason why they are no longer known."""
    if attempt is None and not task.cache_hit:
        return {}, ""
    try:
        if attempt is None:
            spec: Json = await gateway.read(lambda tx: render_task_spec(tx, find_task(tx, task.run, task.name)[1]))
        else:
            spec = (await tasks.get_task(task.run, task.name, gateway, attempt.number, item_outputs=False)).spec
    except (NotFoundError, TaskFailedError) as error:
        return {}, str(error)
    return _flatten_spec(spec if isinstance(spec, dict) else {}), ""


def _flatten_spec(spec: dict[str, Json]) -> dict[str, Json]:
    """Return the fields that are set, with an entry such as `args.day` for each key of a mapping."""
    fields: dict[str, Json] = {}
    for name, encoded in spec.items():
        value = simplify_value(encoded)
        if name in _HIDDEN_FIELDS or value in (None, "", []) or (name == "argv" and "function" in spec):
            continue
        fields |= {f"{name}.{key}": item for key, item in value.items()} if isinstance(value, dict) else {name: value}
    return fields


def _pop_command(inputs: dict[str, Json]) -> str:
    """Remove the command from the fields of a spec, and return it as the user wrote it, or an empty string."""
    if not isinstance(inputs.get("argv"), list):
        return ""
    argv = [str(word) for word in inputs.pop("argv")]
    return argv[-1] if tuple(argv[:-1]) == STRICT_BASH else shlex.join(argv)
