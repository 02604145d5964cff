"""Readers: a map over a file that a task has made gets its items from a worker of its site.

Such a map opens without items, and makes one task of staging: its reader. Each attempt of the reader reports a page,
which is kept under the reader's number in the same transaction as the bookmark of the next one. After the last page
the map takes them all as its list. A reader belongs to its map as an item of an earlier list does: it is cancelled with
the map, and never runs again.
"""

from __future__ import annotations

from pydantic import ValidationError

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json, compact
from warrener.core.kinds import Kind
from warrener.core.task_queues import Lane
from warrener.core.task_states import Move, State
from warrener.core.validation import printable, show
from warrener.db.rows.maps import ItemsRow
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.planning.map_items import MAX_FILE_BYTES, MOST_LINES, Page, ReadSection, read_part
from warrener.workflow.planning.unresolved_spec import context_of
from warrener.workflow.spec.policy import Policy, policy_of
from warrener.workflow.templates.compiler import compile_template
from warrener.workflow.templates.filters import Budget, TemplateProblem
from warrener_services.scheduler.state.maps import Pattern
from warrener_services.scheduler.tick.tick import Tick

_LONGEST_PATH = 4_096
_MAX_KEPT_BYTES = 2 * MAX_FILE_BYTES
_LEAST_PAGE_BYTES = 8_192
"""A page counts as this long at least: each one costs an attempt, and a query in the tick that makes the list."""
_A_LINE, _A_BYTE = 2_000, 20
"""The costs of making a list of pages, as characters that are looked through in the same time."""


def is_reader(row: TaskRow) -> bool:
    """Tell whether a task reads the file of a map: the key of an item is never empty."""
    return row.parent is not None and row.name.partition("[")[2] == "]"


def begin_reader(tick: Tick, pattern: Pattern, n: int) -> None:
    """Make the reader of a map, with this number. Raises TaskFailed(TEMPLATE)."""
    like, its = pattern.task, policy_of(pattern.policy)
    policy = Policy(
        allow_failure=True, repeats=True, closes=its.closes, cleans=its.cleans, on_site_lost=its.on_site_lost
    )
    row = TaskRow(
        run=like.run, n=n, shard=like.shard, name=f"{like.name}[]", kind=Kind.STAGE, lane=Lane(Kind.STAGE.value),
        workflow=like.workflow, section=compact(_first_order(tick, pattern).body()), templated=False,
        policy=policy.model_dump_json(exclude_defaults=True), priority=like.priority, weight=1,
        deadline_at=like.deadline_at, fanout=0, state=State.WAITING, unmet=0, level=like.level,
        minus_path_s=like.minus_path_s, project=like.project, parent=like.n, owner=like.owner,
    )  # fmt: skip
    tick.insert(row)
    tick.make_ready(row, Move.NEEDS_MET)


def _first_order(tick: Tick, pattern: Pattern) -> ReadSection:
    fields = pattern.packed["for_each"]
    field = "json_lines" if "json_lines" in fields else "lines"
    place = f"task '{pattern.task.name}', for_each.{field}"
    context = context_of(pattern.packed, pattern.ends)
    try:
        path = compile_template(fields[field]).render(context, Budget(tick.effort(), _LONGEST_PATH))
        most = min(MOST_LINES, fields.get("max_items", 1_000) * fields.get("batch", 1))
        return ReadSection(read=path, is_json=field == "json_lines", most=most)
    except TemplateProblem as problem:
        raise TaskFailed(Cause.TEMPLATE, f"{place}: {problem}") from problem
    except ValidationError as error:
        says = f"expected the path of a file below the run's folder, relative and without '..', got {show(path)}"
        raise TaskFailed(Cause.TEMPLATE, f"{place}: {says}") from error


def keep_page(tick: Tick, row: TaskRow, output: str) -> None:
    """Keep the page that a reader reports; the reader goes on with the next one, or ends."""
    if row.state is State.CANCELLING:
        tick.move(row, Move.CONFIRM_CANCEL, cause=Cause.CANCELLED)
        return
    before = ReadSection.model_validate_json(row.section)
    try:
        after, items = _turned(before, output)
    except ValueError as error:
        tick.move(row, Move.FAIL, cause=Cause.ERROR, message=f"{printable(before.read)}: {error}")
        return
    tick.changes.new_items.append(ItemsRow(row.run, row.n, before.kept, items))
    if after.is_whole:
        tick.move(row, Move.SUCCEED, output=compact({"lines": after.kept}), cause=None, message=None)
    else:
        tick.end_attempt(row, Move.REPEAT, None, f"{after.kept:,} lines are read")
        tick.move(row, Move.REPEAT, due_at=None, cause=None, message=None)
    tick.rewrite(row, compact(after.body()), templated=False)
    if not after.is_whole:
        tick.make_ready(row, Move.NEEDS_MET)


def _turned(order: ReadSection, output: str) -> tuple[ReadSection, str]:
    """Return the order after a page, and the items of the page as JSON; raises ValueError."""
    try:
        page = Page.model_validate_json(output)
    except ValidationError:
        page = None
    if page is None or (page.next is not None and not page.items):
        raise ValueError("its worker has reported something else than lines; look at the log of that worker")
    items = compact(page.items)
    kept, kept_bytes = order.kept + len(page.items), order.kept_bytes + max(len(items), _LEAST_PAGE_BYTES)
    if kept > order.most:
        how = "raise max_items if they are meant" if order.most < MOST_LINES else "split it"
        raise ValueError(f"it has more than {order.most:,} lines; {how}")
    if kept_bytes > _MAX_KEPT_BYTES:
        raise ValueError(f"its items have more than {_MAX_KEPT_BYTES:,} bytes as JSON; split it")
    new = {"at": page.next or order.at, "kept": kept, "kept_bytes": kept_bytes, "is_whole": page.next is None}
    return order.model_copy(update=new), items


def lines_of(tick: Tick, reader: TaskRow) -> list[Json]:
    """Return the items of all pages of an ended reader; raises TaskFailed unless it has read the whole file."""
    order = ReadSection.model_validate_json(reader.section)
    if not order.is_whole:
        raise TaskFailed(Cause.ERROR, f"its items cannot be read: {reader.message or f'{reader.name} was stopped'}")
    tick.deciding += _A_LINE * order.kept + _A_BYTE * order.kept_bytes
    pages = (tick.tx.maps.items(reader.ref, first) for first in sorted(tick.tx.maps.parts(reader.ref)))
    return [item for page in pages if page is not None for item in read_part(page.items)]
