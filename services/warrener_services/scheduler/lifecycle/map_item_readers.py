"""Reader tasks, which load a map's items from a file that an earlier task wrote, or from the matches of a glob.

Such a map opens without items and creates one staging task, its *reader*. Each attempt of the reader reports one page
of lines. The page is stored under the reader's task number, in the same transaction as the position of the next page.
After the last page, the map joins all pages into its item list.

A reader is treated like an item from an earlier list of the map: it is cancelled with the map, and is never rerun.
"""

from __future__ import annotations

from collections.abc import Sequence

from pydantic import ValidationError

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_kinds import TaskKind
from warrener.core.task_queues import TaskQueue
from warrener.core.task_states import TaskState, TaskTransition
from warrener.core.validation_messages import describe_value, format_name
from warrener.db.rows.map_tasks import MapItemChunkRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.maps import DEFAULT_MAX_ITEMS
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflows.planning.map_items import (
    MAX_ITEM_FILE_BYTES,
    MAX_ITEM_FILE_LINES,
    GlobListingSpec,
    ItemFilePage,
    ReadItemFileSpec,
    parse_item_chunk,
)
from warrener.workflows.planning.unresolved_spec import build_context
from warrener.workflows.spec.globs import get_glob_error, list_glob_variables, list_wildcards
from warrener.workflows.templates.compiler import compile_template
from warrener.workflows.templates.filters import TemplateError, TemplateOutputBudget
from warrener_services.scheduler.state.maps import MapItemTemplate
from warrener_services.scheduler.tick.tick import Tick

_MAX_PATH_LENGTH = 4_096
_MAX_STORED_BYTES = 2 * MAX_ITEM_FILE_BYTES
_MIN_PAGE_BYTES = 8_192
"""The minimum size charged for a page, because each page costs an attempt and a query when the list is built."""
_COST_PER_LINE, _COST_PER_BYTE = 2_000, 20
"""The evaluation cost of joining pages into a list. One unit of cost is the time to scan one character."""


def is_reader(row: TaskRow) -> bool:
    """Return whether a task is the helper task that reads a map's items from a file.

    That task is named `MAP[]`, whereas an item always has a non-empty key.
    """
    return row.parent is not None and row.name.partition("[")[2] == "]"


def start_reader(tick: Tick, template: MapItemTemplate, n: int) -> None:
    """Create the helper task that reads a map's items from a file, with task number `n`.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if the file path cannot be rendered or is invalid.
    """
    map_task, item_policy = template.task, template.policy
    policy = TaskPolicy(
        allow_failure=True,
        repeats=True,
        is_finally=item_policy.is_finally,
        on_site_lost=item_policy.on_site_lost,
        is_confinable=item_policy.is_confinable or map_task.run in tick.state.runs.sites,
    )
    row = TaskRow(
        run=map_task.run,
        n=n,
        shard=map_task.shard,
        name=f"{map_task.name}[]",
        kind=TaskKind.STAGE,
        scheduling_key=SchedulingKey(TaskQueue(TaskKind.STAGE.value)),
        workflow=map_task.workflow,
        spec=dump_json(_build_first_request(tick, template).to_payload()),
        templated=False,
        policy=policy,
        priority=map_task.priority,
        slots=1,
        deadline_at=map_task.deadline_at,
        fanout=0,
        state=TaskState.WAITING,
        unmet_needs=0,
        level=map_task.level,
        minus_path_s=map_task.minus_path_s,
        project=map_task.project,
        parent=map_task.n,
        owner=map_task.owner,
    )
    tick.tasks.insert(row)
    tick.make_ready(row, TaskTransition.NEEDS_MET)


def _build_first_request(tick: Tick, template: MapItemTemplate) -> ReadItemFileSpec:
    fields = template.unresolved_spec["for_each"]
    field = "over" if "glob" in fields else "json_lines" if "json_lines" in fields else "lines"
    text = fields["glob"]["pattern"] if "glob" in fields else fields[field]
    location = f"task '{template.task.name}', for_each.{field}"
    context = build_context(template.unresolved_spec, template.upstream_results)
    try:
        path = compile_template(text).render(
            context, TemplateOutputBudget(tick.cost.new_evaluation_budget(), _MAX_PATH_LENGTH)
        )
        max_lines = min(MAX_ITEM_FILE_LINES, fields.get("max_items", DEFAULT_MAX_ITEMS) * fields.get("batch", 1))
        if "glob" in fields:
            _validate_rendered_glob(text, path)
            glob = fields["glob"] | {"pattern": path, "task_queue": template.task.scheduling_key.task_queue}
            return ReadItemFileSpec(glob=GlobListingSpec(**glob), max_items=max_lines)
        return ReadItemFileSpec(read=path, is_json=field == "json_lines", max_items=max_lines)
    except TemplateError as problem:
        raise TaskFailedError(FailureCause.TEMPLATE, f"{location}: {problem}") from problem
    except ValidationError as error:
        message = f"expected a relative path without '..' to a file in the run's directory, got {describe_value(path)}"
        raise TaskFailedError(FailureCause.TEMPLATE, f"{location}: {message}") from error


def _validate_rendered_glob(template: str, glob: str) -> None:
    """Raise `TemplateError` if the value of a template would act as a part of the glob's syntax."""
    if list_wildcards(glob) != list_wildcards(template) or "{{" in glob or get_glob_error(glob):
        raise TemplateError(f"the glob is {describe_value(glob)}, but a value in a glob cannot contain *, {{ or }}")


def save_page(tick: Tick, row: TaskRow, output: str) -> None:
    """Save a page of map items read from a file, and request the next page or finish the task that reads them."""
    if row.state is TaskState.CANCELLING:
        tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
        return
    before = ReadItemFileSpec.model_validate_json(row.spec)
    try:
        after, items = _advance_request(before, output)
    except ValueError as error:
        source = format_name(before.glob.pattern if before.glob else before.read)
        tick.transition(row, TaskTransition.FAIL, cause=FailureCause.ERROR, message=f"{source}: {error}")
        return
    tick.changes.maps.new_items.append(MapItemChunkRow(row.run, row.n, before.item_count, items))
    if after.is_complete:
        tick.transition(
            row, TaskTransition.SUCCEED, output=dump_json({"lines": after.item_count}), cause=None, message=None
        )
    else:
        tick.record_attempt(row, TaskTransition.REPEAT, None, f"{after.item_count:,} lines read so far")
        tick.transition(row, TaskTransition.REPEAT, due_at=None, cause=None, message=None)
    tick.tasks.replace_spec(row, dump_json(after.to_payload()), templated=False)
    if not after.is_complete:
        tick.make_ready(row, TaskTransition.NEEDS_MET)


def _advance_request(request: ReadItemFileSpec, output: str) -> tuple[ReadItemFileSpec, str]:
    """Return the request for the next page of a map's item file, and the items of the page in `output` as JSON.

    Raises:
        ValueError: If the page is malformed, or the file has too many lines or bytes.
    """
    try:
        page = ItemFilePage.model_validate_json(output)
    except ValidationError:
        page = None
    if page is None or (page.next is not None and not page.items):
        raise ValueError("the worker did not return a valid list of lines; check that worker's log")
    items = dump_json(page.items)
    line_count = request.item_count + len(page.items)
    stored_bytes = request.item_bytes + max(len(items), _MIN_PAGE_BYTES)
    if line_count > request.max_items and request.glob is not None:
        raise ValueError(f"more than {request.max_items:,} files match; narrow the glob, or raise max_items")
    if request.glob is not None and not _are_glob_items(page.items, list_glob_variables(request.glob.pattern)):
        raise ValueError("the worker did not return a valid list of files; check that worker's log")
    if line_count > request.max_items:
        advice = "raise max_items if this is intended" if request.max_items < MAX_ITEM_FILE_LINES else "split the file"
        raise ValueError(f"the file has more than {request.max_items:,} lines; {advice}")
    if stored_bytes > _MAX_STORED_BYTES:
        raise ValueError(f"the file's items exceed {_MAX_STORED_BYTES:,} bytes as JSON; split the file")
    new = {
        "cursor": page.next or request.cursor,
        "item_count": line_count,
        "item_bytes": stored_bytes,
        "is_complete": page.next is None,
    }
    return request.model_copy(update=new), items


def _are_glob_items(items: Sequence[Json], variables: Sequence[str]) -> bool:
    """Return whether a worker's items have the form that a glob gives. Other keys could replace `params`."""
    if len(variables) <= 1:
        return all(isinstance(item, str) for item in items)
    return all(
        isinstance(item, dict) and [*item] == [*variables] and all(isinstance(value, str) for value in item.values())
        for item in items
    )


def collect_lines(tick: Tick, reader: TaskRow) -> list[Json]:
    """Return all map items that a finished helper task has read from a file, by joining its stored pages.

    Raises:
        TaskFailedError: If the task did not read the whole file.
    """
    request = ReadItemFileSpec.model_validate_json(reader.spec)
    if not request.is_complete:
        reason = reader.message or f"{reader.name} was stopped"
        raise TaskFailedError(FailureCause.ERROR, reason if request.glob else f"its items cannot be read: {reason}")
    tick.cost.evaluation += _COST_PER_LINE * request.item_count + _COST_PER_BYTE * request.item_bytes
    pages = (
        tick.tx.maps.get_item_chunk(reader.ref, first) for first in sorted(tick.tx.maps.list_chunk_starts(reader.ref))
    )
    return [item for page in pages if page is not None for item in parse_item_chunk(page.items)]
