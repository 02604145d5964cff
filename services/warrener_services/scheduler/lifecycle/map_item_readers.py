"""Reader tasks, which load a map's items from tables or lists of lines, or from the matches of a glob.

Such a map opens without items and creates one staging task, its *reader*. Each attempt of the reader reports one page.
That is stored under the reader's task number, in the same transaction as the position of the next page.
After the last page, the map joins all pages into its item list.

A reader is treated like an item from an earlier list of the map: it is cancelled with the map, and is never rerun.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from pydantic import ValidationError

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_kinds import TaskKind
from warrener.core.task_queues import TaskQueue
from warrener.core.task_states import TaskRole, TaskState, TaskTransition
from warrener.core.validation_messages import format_name
from warrener.db.rows.map_tasks import MapItemChunkRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.stored_spec import StoredSpec
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflows.planning.map_items import (
    MAX_ITEM_FILE_BYTES,
    ItemSourceSpec,
    ListingPage,
    ListingSpec,
    build_listing,
)
from warrener.workflows.planning.unresolved_spec import build_context
from warrener.workflows.spec.globs import list_glob_variables
from warrener_services.scheduler.lifecycle.helper_tasks import build_child_row
from warrener_services.scheduler.state.maps import MapItemTemplate
from warrener_services.scheduler.tick.tick import Tick

_MAX_STORED_BYTES = 2 * MAX_ITEM_FILE_BYTES
_MIN_PAGE_BYTES = 8_192
"""The minimum size charged for a page, because each page costs an attempt and a query when the list is built."""


def start_reader(tick: Tick, template: MapItemTemplate, n: int) -> None:
    """Create the helper task that reads a map's items from a file, with task number `n`.

    Raises:
        TemplateError: If a path cannot be rendered or is invalid.
    """
    map_task = template.task
    item_policy = template.policy
    context = build_context(template.unresolved_spec, template.upstream_results)
    request = build_listing(template.unresolved_spec, context, map_task.task_queue)
    policy = TaskPolicy(
        allow_failure=True,
        is_finally=item_policy.is_finally,
        on_site_lost=item_policy.on_site_lost,
        is_confinable=item_policy.is_confinable or map_task.run in tick.state.runs.sites,
    )
    key = SchedulingKey(TaskQueue(TaskKind.STAGE.value))
    spec = StoredSpec.from_fields(request.to_payload())
    row = build_child_row(map_task, n, "[]", spec, policy, role=TaskRole.READER, key=key)
    tick.tasks.insert(row)
    tick.make_ready(row, TaskTransition.NEEDS_MET)


def save_page(tick: Tick, row: TaskRow, output: str) -> None:
    """Save a page of map items read from a file, and request the next page or finish the task that reads them."""
    if row.state is TaskState.CANCELLING:
        tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
        return
    before = ListingSpec.model_validate_json(row.spec.text)
    try:
        after, items = _advance_request(before, output)
    except ValueError as error:
        source = format_name(before.source.pattern or before.source.files[0])
        tick.fail(row, FailureCause.ERROR, f"{source}: {error}")
        return
    tick.changes.maps.new_items.append(MapItemChunkRow(row.run, row.n, before.item_count, items))
    if after.is_complete:
        tick.transition(row, TaskTransition.SUCCEED, output="null", cause=None, message=None)
    else:
        tick.record_attempt(row, TaskTransition.REPEAT, None, "it has read one page")
        tick.transition(row, TaskTransition.REPEAT, due_at=None, cause=None, message=None)
    tick.tasks.replace_spec(row, StoredSpec.from_fields(after.to_payload()), templated=False)
    if not after.is_complete:
        tick.make_ready(row, TaskTransition.NEEDS_MET)


def _advance_request(request: ListingSpec, output: str) -> tuple[ListingSpec, str]:
    """Return the request for the next page of a map's item file, and the items of the page in `output` as JSON.

    Raises:
        ValueError: If the page is malformed, or the file has too many lines or bytes.
    """
    try:
        page = ListingPage.model_validate_json(output)
    except ValidationError:
        page = None
    if page is None or (page.next is not None and not page.items):
        raise ValueError("the worker did not return a valid page; check that worker's log")
    items = dump_json(page.items)
    count = request.item_count + len(page.items)
    stored_bytes = request.item_bytes + max(len(items), _MIN_PAGE_BYTES)
    if not _is_valid_page(page.items, request.source):
        raise ValueError("the worker did not return a valid page; check that worker's log")
    if count > request.max_items:
        raise ValueError(f"more than {request.max_items:,} files match; narrow the glob, or raise max_items")
    if stored_bytes > _MAX_STORED_BYTES:
        raise ValueError(f"the file's items exceed {_MAX_STORED_BYTES:,} bytes as JSON; split the file")
    new = {
        "cursor": page.next or request.cursor,
        "item_count": count,
        "item_bytes": stored_bytes,
        "is_complete": page.next is None,
    }
    return request.model_copy(update=new), items


def _is_valid_page(items: Sequence[Json], source: ItemSourceSpec) -> bool:
    """Return whether a worker's entries have the expected form. Other keys in an item could replace `params`."""
    if source.files:
        return all(isinstance(item, list) and [*map(type, item)] == [int, str] for item in items)
    variables = list_glob_variables(source.pattern)
    if len(variables) <= 1:
        return all(isinstance(item, str) for item in items)
    return all(
        isinstance(item, dict) and [*item] == [*variables] and all(isinstance(value, str) for value in item.values())
        for item in items
    )


def join_pages(tick: Tick, reader: TaskRow) -> Sequence[Json]:
    """Return what a finished reader has listed, for `build_items`.

    Raises:
        TaskFailedError: If the task did not read the whole file.
    """
    request = ListingSpec.model_validate_json(reader.spec.text)
    if not request.is_complete:
        reason = reader.message or f"{reader.name} was stopped"
        raise TaskFailedError(FailureCause.ERROR, reason)
    return request.join_pages(
        [entry for page in tick.tx.maps.list_chunks(reader.ref) for entry in json.loads(page.items)]
    )
