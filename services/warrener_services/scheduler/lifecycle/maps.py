"""Maps: a task with `for_each` runs once for each item, and ends by its items.

The items are found once and kept. They become tasks bit by bit, as the line of their lane gets short, so a long list
costs rows in proportion to the items that run and are done.

A failed item counts against the `tolerate` of its own map only. In a map that follows it with `each: true`, the item
behind it is `upstream_failed`, and so is that whole map unless the followed map succeeds.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from datetime import timedelta
from typing import Any

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json, compact
from warrener.core.kinds import Kind
from warrener.core.run_states import RunState
from warrener.core.task_states import FINAL, Move, SkipReason, State
from warrener.db.rows.maps import ItemsRow, MapRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.joins import EACH, Verdict, verdict_on
from warrener.scheduling.maps import AT_ONCE, bounds_of, is_over, is_tolerated, room
from warrener.workflow.planning.map_items import MAX_ITEMS_CHARACTERS, Part, cut, items_of, key_of, read_part
from warrener.workflow.planning.unresolved_spec import Ends, context_of, is_wanted, open_section, rendered
from warrener.workflow.spec.policy import is_teardown, policy_of
from warrener.workflow.templates.filters import Budget, TemplateProblem
from warrener_services.scheduler.dispatch.attempt_specs import written
from warrener_services.scheduler.lifecycle.cancellation import cancel_task
from warrener_services.scheduler.lifecycle.child_runs import begin_child
from warrener_services.scheduler.lifecycle.datasets import succeed
from warrener_services.scheduler.lifecycle.map_readers import begin_reader, lines_of
from warrener_services.scheduler.state.maps import OpenMap, Pattern
from warrener_services.scheduler.state.validation import sound
from warrener_services.scheduler.tick.scheduling_keys import has_short_line
from warrener_services.scheduler.tick.tick import Tick

_GROWS = timedelta(seconds=1)
"""How long a map waits while its run is still being written, or was just revised: until then, the store does not know
the numbers of its tasks, nor what follows it."""
UNWRITTEN = "{}"
"""The section of an item that ended as it began. Its map gives it one if it runs again: a copy of the templates and
their parameters for each of many skipped items would fill the store."""
_A_BYTE = 50
"""The cost of writing a byte of a section, as characters that are looked through in the same time."""
_CANCELLED_AT_ONCE = 2_000
_GOING = (RunState.RUNNING, RunState.CANCELLING)


def open_map(tick: Tick, row: TaskRow, packed: dict[str, Any], ends: Ends) -> None:
    """Open a map whose needs are met: find its items, unless that was done before. Raises TaskFailed(TEMPLATE)."""
    run = tick.runs.get(row.run)
    if run is None or run.state == RunState.ACCEPTED or run.id in tick.edges:
        tick.note(row)
        row.due_at = tick.now + _GROWS
        return
    fields = packed["for_each"]
    if tick.book.maps.get(row.ref) is not None:
        _wait_for_items(tick, row)
    elif "made_by" in fields:
        _add(tick, OpenMap(MapRow(row.run, row.n, row.shard, _free_number(tick, row.run), 0)))
        tick.move(row, Move.DEFER, due_at=None)
    elif "of" in fields:
        if not _follows_nothing(tick, row, followed := TaskRef(row.run, fields["of"])):
            _open(tick, row, fields, _size_of(tick, row, followed), [])
    elif "size" in fields:
        _open(tick, row, fields, fields["size"], [])
    else:
        _find_and_open(tick, row, fields, context_of(packed, ends))


def _find_and_open(tick: Tick, row: TaskRow, fields: dict[str, Any], context: dict[str, Json]) -> None:
    try:
        items = items_of(fields, context, Budget(tick.effort(), MAX_ITEMS_CHARACTERS))
    except TemplateProblem as problem:
        raise TaskFailed(Cause.TEMPLATE, f"task '{row.name}', for_each: {problem}") from problem
    keep_items(tick, row.run, row.n, cut(items))
    _open(tick, row, fields, len(items), items)


def _open(tick: Tick, row: TaskRow, fields: dict[str, Any], size: int, at_hand: list[Json]) -> None:
    if not size:
        succeed(tick, row, Move.DECIDE, cause=None, output="[]")
        return
    first = _free_number(tick, row.run)
    _add(tick, OpenMap(MapRow(row.run, row.n, row.shard, first, size), bounds_of(fields), items=at_hand))
    _wait_for_items(tick, row)


def _free_number(tick: Tick, run: RunId) -> int:
    return max([tick.tx.maps.last_number(run), *tick.reserved(run)]) + 1


def _add(tick: Tick, one: OpenMap) -> None:
    tick.keep_map(one.row, is_new=True)
    tick.book.maps.add(one)


def _wait_for_items(tick: Tick, row: TaskRow) -> None:
    if row.state is not State.DEFERRED:  # else it has waited for its reader
        tick.move(row, Move.DEFER, due_at=None)
    tick.book.maps.look_at(row.ref)
    if row.fanout:
        tick.opened.append(row)


def keep_items(tick: Tick, run: RunId, n: int, parts: Iterable[Part]) -> None:
    """Keep the items of a map, in place of those that it had before."""
    rows = [ItemsRow(run, n, first, text) for first, text in parts]
    gone = {*tick.tx.maps.parts(TaskRef(run, n))} - {row.first for row in rows}
    if tick.recent(TaskRef(run, n)) is not None:  # this tick may have kept another list
        tick.changes.new_items[:] = [part for part in tick.changes.new_items if part.n != n or part.run != run]
        tick.changes.old_items[:] = [part for part in tick.changes.old_items if part[:2] != (run, n)]
    tick.changes.old_items.extend((run, n, first) for first in gone)
    tick.changes.new_items.extend(rows)


def _follows_nothing(tick: Tick, row: TaskRow, followed: TaskRef) -> bool:
    """Let a map end like the one that it follows, if that never had items; its join may tolerate that end."""
    if map_row(tick, followed) is not None:
        return False
    before = tick.recent(followed) or tick.tx.tasks.load([followed])[followed]
    if before.state is State.SKIPPED:
        tick.move(row, Move.SKIP, cause=SkipReason.NEED, message=f"{before.name} was skipped")
    elif before.state is not State.SUCCEEDED:
        _fail_upstream(tick, row, before)
    return before.state is not State.SUCCEEDED


def _fail_upstream(tick: Tick, row: TaskRow, followed: TaskRow) -> None:
    """End a map as `upstream_failed`, naming the first map of the chain that failed."""
    first = followed.message if followed.state is State.UPSTREAM_FAILED else None
    tick.move(row, Move.UPSTREAM_FAIL, message=first or f"it needs {followed.name}, which has failed")


def _size_of(tick: Tick, row: TaskRow, followed: TaskRef) -> int:
    """Return how many items the map has that another one follows. Raises TaskFailed(TEMPLATE) if it never had any."""
    if (one := map_row(tick, followed)) is not None:
        return one.size
    before = tick.recent(followed) or tick.tx.tasks.load([followed])[followed]
    if before.output != "[]":
        says = f"{before.name} was passed over, and has no items that it could follow; rerun that one"
        raise TaskFailed(Cause.TEMPLATE, f"task '{row.name}': {says}")
    return 0


def map_row(tick: Tick, ref: TaskRef) -> MapRow | None:
    """Return a map as this tick left it, open or closed; None for a task that is none, or had no items."""
    row = known_map(tick, ref) or tick.tx.maps.load([ref]).get(ref)
    return row if row is not None and row.size else None


def known_map(tick: Tick, ref: TaskRef) -> MapRow | None:
    """Return a map if it is open, or if this tick has changed it."""
    one = tick.book.maps.get(ref)
    return one.row if one is not None else tick.recent_map(ref)


def counts_as_failed(item: TaskRow) -> bool:
    """Return whether an ended item counts against the `tolerate` of its map."""
    return item.has_failed or item.state is State.CANCELLED


def end_item(tick: Tick, row: TaskRow) -> None:
    """Count an item that has ended into its map."""
    one = _map_of(tick, row)
    if one is not None:
        one.row.ended += 1
        one.row.failed += counts_as_failed(row)
        tick.keep_map(one.row)
        tick.book.maps.look_at(one.row.ref)


def _map_of(tick: Tick, item: TaskRow) -> OpenMap | None:
    """Return the map of an item while it goes on; None for an item of an earlier list."""
    one = None if item.parent is None else tick.book.maps.get(TaskRef(item.run, item.parent))
    return one if one is not None and one.row.counts(item.n) else None


def reopen_item(tick: Tick, row: TaskRow) -> None:
    """Take an item out of the counts of its map, if it has ended and the map goes on."""
    one = _map_of(tick, row) if row.state in FINAL else None
    if one is not None:
        one.row.ended -= 1
        one.row.failed -= counts_as_failed(row)
        tick.keep_map(one.row)


def close_map(tick: Tick, ref: TaskRef) -> None:
    """Begin no more items of a map that is over."""
    one = tick.book.maps.remove(ref)
    if one is not None:
        one.row.is_open = False
        tick.keep_map(one.row)
        tick.book.maps.look_at_all(ref.run)  # others may follow its items


def forget_items(tick: Tick, row: TaskRow) -> None:
    """Forget the items that a map had before, if it has run again and ended without any, or is a map no more."""
    if row.templated and '"for_each"' in row.section and (old := map_row(tick, row.ref)) is not None:
        tick.keep_map(MapRow(row.run, row.n, row.shard, old.first + old.size, 0, is_open=False), is_new=True)


def reopen_map(tick: Tick, row: MapRow, again: int, failed: int) -> None:
    """Let a map go on that has ended, with the same items.

    `again`: how many of them are tried again; `failed`: how many stay failed.
    """
    if not row.size:
        return  # it finds some
    row.ended, row.failed, row.is_open = row.made - again, failed, True
    tick.keep_map(row)
    tick.book.maps.add(OpenMap(row))


def begin_items(tick: Tick) -> None:
    """Look at the maps that may begin further items, or end; what does not fit into this tick waits for the next."""
    postponed: list[TaskRef] = []
    while not (tick.full or tick.is_long) and (one := tick.book.maps.to_look_at()) is not None:
        run = tick.runs.get(one.row.run)
        if run is None or run.state not in _GOING or (run.paused_at is not None and not one.stops):
            continue
        if run.id in tick.edges:
            tick.later.add(one.row.ref)  # once the store knows what follows its items now
        elif tick.cpu.allows(run):
            with tick.cpu.step(run):
                _go_on(tick, one, run)
        else:
            postponed.append(one.row.ref)
    for ref in tick.later:
        tick.book.maps.look_at(ref)
    tick.later.clear()
    if tick.book.maps:
        tick.book.look_by(tick.now)
    tick.book.maps.look_at_first(postponed)


def _go_on(tick: Tick, one: OpenMap, run: RunRow) -> None:
    """Begin items of a map, or end it."""
    pattern = one.pattern or _read(tick, one)
    task = tick.recent(one.row.ref)
    if pattern is None or (task is not None and (task.state in FINAL or task.state is State.WAITING)):
        return  # one that runs again may end before it begins
    if one.stops:
        if one.row.ended == one.row.made:
            _end(tick, one, pattern)
        return
    if run.state != RunState.RUNNING and not is_teardown(pattern.policy):
        return  # it is about to be cancelled
    if not one.row.size:
        _read_file(tick, one.row, pattern, run)
        return
    follows = "of" in pattern.packed["for_each"]
    have_all = follows and _follow_items(tick, one, pattern, run)
    if have_all or is_over(one.row, one.bounds):
        if one.row.ended == one.row.made:
            _end(tick, one, pattern)
        elif one.bounds.fail_fast and not is_tolerated(one.row, one.bounds):
            _cancel_items(tick, one)
    elif not follows:
        _begin_some(tick, one, pattern, run)


def _read_file(tick: Tick, row: MapRow, pattern: Pattern, run: RunRow) -> None:
    """Begin the reader of a map; once that has ended, open the map with the lines."""
    stored = tick.tx.tasks.load([row.ref, row.reader])
    task = tick.row(stored[row.ref])
    tick.keep_map(row, is_new=True)  # its first number changes
    try:
        if not row.made:
            begin_reader(tick, pattern, n := _free_number(tick, run.id))
            row.first, row.made = n, 1
            _count_in(tick, run, row, 1)
        elif row.ended and tick.recent(row.reader) is not None:
            tick.later.add(row.ref)  # once the store has its last page
        elif row.ended:
            keep_items(tick, run.id, row.reader.n, ())
            fields = {**pattern.packed["for_each"], "over": lines_of(tick, stored[row.reader])}
            row.first += 1  # the reader is of the past, also if the list is empty
            _find_and_open(tick, task, fields, context_of(pattern.packed, pattern.ends))
    except TaskFailed as error:
        tick.move(task, Move.FAIL, cause=error.cause, message=str(error))


def _begin_some(tick: Tick, one: OpenMap, pattern: Pattern, run: RunRow) -> None:
    """Begin as many items as there is room for."""
    row = one.row
    is_short = has_short_line(tick.book, one.last or pattern.task)
    # Others would wait for the throttle of their run, each as a row.
    number = min(room(row, one.bounds, is_line_short=is_short), tick.room_for(pattern.task))
    begun = 0
    while begun < number and _has_items(tick, one):
        if tick.full or tick.is_long or (begun and not tick.cpu.allows(run)):  # an item may be a whole sub-workflow
            tick.later.add(row.ref)
            break
        _begin(tick, one, pattern, one.items[row.made - one.begins])
        begun += 1
    if begun:
        _count_in(tick, run, row, begun)
        if pattern.followers:
            tick.book.maps.look_at_all(run.id)


def _count_in(tick: Tick, run: RunRow, row: MapRow, begun: int) -> None:
    run.tasks += begun
    run.unfinished += begun
    tick.runs.touch(run)
    tick.keep_map(row)


def _follow_items(tick: Tick, one: OpenMap, pattern: Pattern, run: RunRow) -> bool:
    """Make an item for each one of the followed map that has begun; it needs that one, like any task.

    Return whether no other will come: a map that fails fast ends before it has begun all of its items.
    """
    row, fields = one.row, pattern.packed["for_each"]
    followed = map_row(tick, TaskRef(run.id, fields["of"]))
    if followed is None:
        return True  # it runs again alone, and has no list now
    places = range(row.made, min(followed.made, row.made + AT_ONCE))
    refs = [TaskRef(run.id, followed.first + place) for place in places]
    stored = tick.tx.tasks.load([ref for ref in refs if tick.recent(ref) is None])
    begun = 0
    for ref in refs:
        if tick.full or tick.is_long or not _has_items(tick, one, fields["first"]):
            break
        if begun and not tick.cpu.allows(run):
            break
        before = tick.recent(ref) or tick.row(stored[ref])
        _begin_behind(tick, one, pattern, one.items[row.made - one.begins], before)
        begun += 1
    if begun:
        _count_in(tick, run, row, begun)
    if begun < len(refs):
        tick.later.add(row.ref)
    elif row.made < followed.made:
        tick.book.maps.look_at(row.ref)
    return not followed.is_open and row.made >= followed.made


def _begin_behind(tick: Tick, one: OpenMap, pattern: Pattern, item: Json, before: TaskRow) -> None:
    """Make the task of an item that waits for one of another map."""
    row = _item(one, pattern, f"{pattern.task.name}[{before.name.partition('[')[2]}")
    _leave_open(tick, row, open_section(pattern.packed, item, behind=before.n))
    row.unmet = 1
    one.row.made += 1
    tick.insert(row)
    tick.changes.needs.append((row.run, before.n, row.n, None))
    if before.state in FINAL:
        tick.behind.append((before, row))
        return
    tick.next_items[before.ref].append(row)
    if not before.fanout:  # it began before its run was revised
        before.fanout = 1
        tick.rewrite(before, before.section, templated=before.templated)


def _item(one: OpenMap, pattern: Pattern, name: str) -> TaskRow:
    """Return the row of the next item of a map."""
    like = pattern.task
    one.last = TaskRow(
        run=like.run, n=one.row.first + one.row.made, shard=like.shard, name=name, kind=like.kind, lane=like.line,
        workflow=like.workflow, section=UNWRITTEN, templated=False, policy=pattern.policy, priority=like.priority,
        weight=like.weight, deadline_at=like.deadline_at, fanout=pattern.followers, state=State.WAITING, unmet=0,
        level=like.level, minus_path_s=like.minus_path_s, project=like.project, parent=like.n, owner=like.owner,
    )  # fmt: skip
    return one.last


def _read(tick: Tick, one: OpenMap) -> Pattern | None:
    """Read what the items of a map have in common; None if the map waits again, has ended, or is left aside."""
    stored = tick.tx.tasks.load([one.row.ref]).values()
    task = next(map(tick.row, sound(tick.book, list(stored), tick.now)), None)
    if task is None or task.state in FINAL or task.state is State.WAITING:
        return None
    packed = json.loads(task.section)
    one.bounds, one.stops = bounds_of(packed["for_each"]), task.cause == Cause.CANCELLED
    ends = tick.ends_of(task.run, packed)
    behind = tick.tx.tasks.successors([task.ref]) if task.fanout else ()
    followers = sum(condition == EACH for _, condition, _ in behind)
    one.pattern = Pattern(task, policy_of_items(task), packed, ends, followers)
    return one.pattern


def policy_of_items(its_map: TaskRow) -> str:
    """Return the policy of a map's items. An item fails for itself: only the map counts, as its bounds say."""
    policy = policy_of(its_map.policy).model_copy(update={"allow_failure": True})
    return policy.model_dump_json(exclude_defaults=True, exclude={"recovers", "join", "delay_s", "approve", "outdated"})


def _has_items(tick: Tick, one: OpenMap, of: int | None = None) -> bool:
    """Have the next items at hand; return False if there are none, or if they are not committed yet.

    `of`: the map whose list it is, if that is another one.
    """
    row = one.row
    if row.made >= row.size:
        return False
    if not one.begins <= row.made < one.begins + len(one.items):
        ref = row.ref if of is None else TaskRef(row.run, of)
        is_new = any((part.run, part.n) == ref for part in tick.changes.new_items)  # the store may have an old list
        if is_new or (part := tick.tx.maps.items(ref, row.made)) is None:
            tick.later.add(row.ref)
            return False
        one.begins, one.items = part.first, read_part(part.items)
    return row.made < one.begins + len(one.items)


def _begin(tick: Tick, one: OpenMap, pattern: Pattern, item: Json) -> None:
    """Make the task of the next item; it is ready at once, or skipped, or fails because of its templates."""
    like, packed, place = pattern.task, pattern.packed, one.row.made
    fields = packed["for_each"]
    named = {fields["as"]: item}
    row = _item(one, pattern, f"{like.name}[{place}]")
    one.row.made += 1
    tick.insert(row)
    try:
        context = context_of(packed, pattern.ends)
        row.name = f"{like.name}[{key_of(fields, place, item, context, tick.effort())}]"
        if not is_wanted(packed, pattern.ends, named, work=tick.effort()):
            tick.move(row, Move.SKIP, cause=SkipReason.WHEN, message=f"its condition does not hold: {fields['when']}")
            return
        if "item_data" in packed:
            _leave_open(tick, row, open_section(packed, item))
            tick.unbegun.append(row)
            return
        row.section = written(row, rendered(packed, pattern.ends, named, work=tick.effort()))
        if packed.get("attempt"):  # each attempt is filled in anew
            _leave_open(tick, row, open_section(packed, item))
        if row.kind == Kind.WORKFLOW:
            begin_child(tick, row)
            return
    except (TaskFailed, TemplateProblem) as error:
        row.section, row.templated = UNWRITTEN, False
        tick.move(row, Move.FAIL, cause=Cause.TEMPLATE, message=str(error))
        return
    tick.make_ready(row, Move.NEEDS_MET)


def _leave_open(tick: Tick, row: TaskRow, section: dict[str, Json]) -> None:
    """Give a new item a section with open templates. The parameters in it may be long, so its length counts."""
    row.section, row.templated = compact(section), True
    tick.deciding += _A_BYTE * len(row.section)


def _end(tick: Tick, one: OpenMap, pattern: Pattern) -> None:
    """End a map whose items have all ended."""
    row = one.row
    task = tick.row(tick.tx.tasks.load([row.ref])[row.ref])  # the pattern has it as it was
    if one.stops:
        tick.move(task, Move.CANCEL)
        return
    one.ended_by_items = True
    if not is_tolerated(row, one.bounds):
        allowed = f"; tolerate allows {one.bounds.tolerate}" if one.bounds.tolerate else ""
        tick.move(task, Move.FAIL, cause=None, message=f"{row.failed:,} of its {row.size:,} items failed{allowed}")
    elif (followed := _failed_followed_map(tick, row.run, pattern)) is not None:
        tick.move(task, Move.UNDEFER, cause=None)
        _fail_upstream(tick, task, followed)
    else:
        succeed(tick, task, Move.DECIDE, cause=None)


def _failed_followed_map(tick: Tick, run: RunId, pattern: Pattern) -> TaskRow | None:
    """Return the map that this one follows item by item, if it has ended without success."""
    if (n := pattern.packed["for_each"].get("of")) is None:
        return None
    ref = TaskRef(run, n)
    followed = tick.recent(ref) or tick.tx.tasks.load([ref])[ref]
    return followed if followed.state in FINAL and verdict_on(EACH, followed.state) is Verdict.BROKEN else None


def _cancel_items(tick: Tick, one: OpenMap) -> None:
    """Cancel the items of a map that fails fast."""
    for stored in tick.tx.tasks.open_of_map(one.row.ref, _CANCELLED_AT_ONCE):
        row = tick.row(stored)
        if row.state not in (*FINAL, State.CANCELLING):
            cancel_task(tick, row, "its map fails fast, and another item has failed")
