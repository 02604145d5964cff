"""Tasks of a finished run that go on: what ended badly, and everything that follows it."""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from operator import itemgetter

from warrener.core.errors import Cause
from warrener.core.ids import TaskRef
from warrener.core.kinds import Kind
from warrener.core.run_states import COUNTS_AS_CANCELLED, HALTED, RunMove
from warrener.core.run_states import FINAL as FINAL_RUNS
from warrener.core.task_states import FINAL, IN_FLIGHT, Move, SkipReason, State, move
from warrener.db.rows.maps import MapRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.graph import all_behind
from warrener.scheduling.joins import BEGAN, EACH, Join, Verdict, verdict_on
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.revision import added_in
from warrener.workflow.planning.submission import facts_of
from warrener.workflow.spec.policy import is_said, policy_of
from warrener_services.scheduler.lifecycle.datasets import promise
from warrener_services.scheduler.lifecycle.expansion import LARGE_TASKS
from warrener_services.scheduler.lifecycle.loops import begin_anew
from warrener_services.scheduler.lifecycle.lost_sites import leave_if_lost
from warrener_services.scheduler.lifecycle.map_readers import is_reader
from warrener_services.scheduler.lifecycle.maps import (
    close_map,
    counts_as_failed,
    known_map,
    map_row,
    reopen_item,
    reopen_map,
)
from warrener_services.scheduler.lifecycle.priority_inheritance import lend_again
from warrener_services.scheduler.lifecycle.run_completion import forget_outcome, recall_outcome
from warrener_services.scheduler.lifecycle.stale_outputs import mark_replaced_items
from warrener_services.scheduler.lifecycle.successors import case_of, is_idle, is_joining, stand_in_line, take_in
from warrener_services.scheduler.lifecycle.task_updates import reform_items
from warrener_services.scheduler.lifecycle.waits import forget_passed, forget_wait, is_unbegun
from warrener_services.scheduler.state.validation import fault_of
from warrener_services.scheduler.tick.alerts import task_reopened
from warrener_services.scheduler.tick.tick import OutdatedAdditions, Tick

_ENDS_ASKED = re.compile(r"\btasks\s*[.\[]")
_NOTHING: Mapping[int, Callable[[], None]] = {}
_ENDED_BADLY = frozenset({State.FAILED, State.EXPIRED, State.CANCELLED, State.UPSTREAM_FAILED})


class Unfit(Exception):
    """An intent that does not fit the state of its run; the sentence says why."""


@dataclass(frozen=True, slots=True)
class Course:
    """The tasks of a run by their numbers, and its edges in order: (upstream, n, condition)."""

    rows: Mapping[int, TaskRow]
    needs: Sequence[tuple[int, int, str | None]]

    @property
    def ended_badly(self) -> set[int]:
        """The tasks that failed without an excuse, or were not reached."""
        return {n for n, row in self.rows.items() if row.state in _ENDED_BADLY and not row.excused}

    @property
    def to_mend(self) -> set[int]:
        """The tasks with which a retry begins: those that ended badly, unless their needs would fail them again.

        Such a task follows its need if that runs again. Behind an excused failure it stays, as does a join after it.
        """
        seen: dict[int, Verdict] = defaultdict(lambda: Verdict.NEUTRAL)
        for need, n, condition in self.needs:
            if self.rows[n].state is State.UPSTREAM_FAILED and (before := self.rows[need]).state in FINAL:
                seen[n] |= verdict_on(condition, before.state, case_of(before))
        takes_any = {n for n in seen if Verdict.KEPT in seen[n] and policy_of(self.rows[n].policy).join is Join.ANY}
        return self.ended_badly - ({n for n in seen if Verdict.BROKEN in seen[n]} - takes_any)

    @property
    def deciding(self) -> set[int]:
        """The tasks that may have decided the end of the run though none of them failed."""
        return {
            n
            for n, row in self.rows.items()
            if row.parent is None and (is_said(row.policy, "decides") or policy_of(row.policy).abort_on is not None)
        }

    @property
    def closing(self) -> set[int]:
        """The tasks that begin once all others have ended."""
        return {n for n, row in self.rows.items() if row.parent is None and is_said(row.policy, "closes")}

    @property
    def taking_back(self) -> set[int]:
        """The cleanup tasks that have begun, by themselves or by an item, and were not needless since.

        One that waits for its needs again does not count: its task was reopened together with it.
        """
        worked = [row for row in self.rows.values() if row.has_worked and takes_back(row) and not is_reader(row)]
        begun = {row.n for row in worked} | {row.parent for row in worked if row.parent is not None}
        begun = {n for n in begun if not is_joining(self.rows[n])}
        return {n for n in begun if (self.rows[n].state, self.rows[n].cause) != (State.SKIPPED, SkipReason.NEED)}

    @property
    def torn_down(self) -> set[int]:
        """The tasks whose cleanup has started."""
        started = self.taking_back
        return {need for need, n, condition in self.needs if condition == BEGAN and n in started}

    def only_closes(self, tasks: Iterable[int]) -> bool:
        """Tell whether all of these are closing tasks, or their items."""
        return all(is_said(self.rows[n].policy, "closes") for n in tasks)

    def from_there(self, tasks: Iterable[int]) -> set[int]:
        """Return these tasks and everything that follows them, the closing tasks included."""
        closing, taking_back = self.closing, self.taking_back
        behind: dict[int, list[int]] = defaultdict(list)
        for need, n, condition in self.needs:
            behind[need].append(n)
            if condition == BEGAN and n in taking_back:
                behind[n].append(need)  # what was cleaned up has to be made anew
        begin = set(tasks)
        return all_behind(begin if self.only_closes(begin) else begin | closing, behind.__getitem__)

    def with_aftermath(self, tasks: set[int]) -> set[int]:
        """Return the least that has to run for these tasks to run again: see `with_resources`, and `finally`."""
        return tasks if self.only_closes(tasks) else self.with_resources(tasks) | self.closing

    def with_resources(self, tasks: set[int]) -> set[int]:
        """Return these tasks, the cleanups that wait for them, and what those cleanups have already torn down.

        The tasks between a re-created resource and its user are included, since they order the two.
        """
        followers: dict[int, list[int]] = defaultdict(list)
        needs: dict[int, list[int]] = defaultdict(list)
        for need, n, _ in self.needs:
            followers[need].append(n)
            needs[n].append(need)
        started, cleanups = self.taking_back, {n for n, row in self.rows.items() if takes_back(row)}
        creator = {n: need for need, n, condition in self.needs if condition == BEGAN and n in started}
        work = tasks - cleanups
        while True:
            found = all_behind(work, lambda n: cleanups.intersection(followers[n]))
            remade = {creator[n] for n in found & creator.keys()}
            between = all_behind(remade, followers.__getitem__) & all_behind(work, needs.__getitem__)
            if remade | between <= work:
                return tasks | found
            work |= remade | between

    def items_among(self, tasks: Iterable[int]) -> dict[int, list[TaskRow]]:
        """Return the items among these tasks, by the numbers of their maps."""
        items: dict[int, list[TaskRow]] = defaultdict(list)
        for row in map(self.rows.__getitem__, sorted(tasks)):
            if row.parent is not None:
                items[row.parent].append(row)
        return items

    def waits_for_a_cancel(self, again: Collection[int]) -> bool:
        """Tell whether these tasks need one that is still being cancelled: they would never hear of its end."""
        return any(n in again and need not in again and _is_stopping(self.rows[need]) for need, n, _ in self.needs)

    def maps_of(self, again: Collection[int]) -> set[int]:
        """Return the ended maps of these items that do not run again themselves."""
        parents = {self.rows[n].parent for n in again}
        return {n for n in parents if n is not None and n not in again and self.rows[n].state in FINAL}

    def at_work(self, again: Collection[int]) -> list[TaskRow]:
        """Return what would run twice if these tasks ran again: themselves, and the items of their maps."""
        return [
            row
            for n, row in self.rows.items()
            if (n in again and _is_at_work(row)) or (row.parent in again and row.state not in FINAL)
        ]


def _is_at_work(row: TaskRow) -> bool:
    return row.state in IN_FLIGHT or (row.state is State.DEFERRED and not is_idle(row))


def _is_stopping(row: TaskRow) -> bool:
    return row.state is State.CANCELLING or (row.state is State.DEFERRED and row.cause == Cause.CANCELLED)


def takes_back(row: TaskRow) -> bool:
    """Tell whether a task cleans up after another one."""
    return is_said(row.policy, "cleans")


def refuse_busy(busy: Sequence[TaskRow], advice: str = "wait for its end") -> None:
    """Raise Unfit if tasks are at work that would run again."""
    if busy:
        raise Unfit(f"{busy[0].name} is {busy[0].state}, and would run twice; {advice}")


def refuse_gone(tick: Tick, course: Course, named: Iterable[int]) -> None:
    """Raise Unfit if an item is named that its map does not have any more."""
    for row in map(course.rows.__getitem__, named):
        if row.parent is None:
            continue
        its_map = course.rows[row.parent]
        one = map_row(tick, its_map.ref)
        if one is None or row.n < one.first:
            raise Unfit(f"{its_map.name} does not have {row.name} any more; run {its_map.name} again")


def refuse_replaced(course: Course, item: TaskRow, again: set[int]) -> None:
    """Raise Unfit if an item is to be skipped whose map would find its items anew: the skip would be lost."""
    if item.parent is not None and item.parent in again & with_another_list(course, again, ()):
        name = course.rows[item.parent].name
        says = f"a task before {name} was cleaned up, and would run again with all items of {name}"
        raise Unfit(f"{item.name} cannot be skipped alone: {says}; skip {name} as a whole, or rerun")


def course_of(tick: Tick, run: RunRow) -> Course:
    """Read the course of a run.

    In a run that has ended, a task that waits was opened by a scheduler that did not come to the end of that. It counts
    as cancelled, so whoever goes on opens it again. Raises ValueError for a damaged row: others depend on what it says.
    """
    rows = {row.n: row for row in tick.tasks_of(run.id)}
    if run.id in tick.edges:  # this tick has revised it, and the store lacks the added tasks
        rows |= {row.n: row for row in tick.touched(run.id)}
    for row in rows.values():
        if (fault := fault_of(row)) is not None:
            raise ValueError(f"the row of {row.name} is damaged: {fault}")
    if run.state in FINAL_RUNS:
        for row in rows.values():
            if row.state not in FINAL:
                tick.note(row)
                row.state = move(row.state, Move.CANCEL)  # `tick.move` would count an end that the run has already
    old = _old_items(tick, rows)
    needs = [need for need in tick.tx.tasks.needs_of_run(run.id) if need[1] not in old]
    return Course(rows, sorted(needs, key=itemgetter(0, 1)))


def _old_items(tick: Tick, rows: Mapping[int, TaskRow]) -> set[int]:
    """Return the items that their maps do not have any more, since these have found others: nothing leads to them."""
    maps = {rows[row.parent].ref for row in rows.values() if row.parent is not None}
    lists = {ref.n: range(one.first, one.first + one.size) for ref, one in _maps(tick, maps).items()}
    return {n for n, row in rows.items() if row.parent is not None and n not in lists.get(row.parent, ())}


def _maps(tick: Tick, refs: Collection[TaskRef]) -> dict[TaskRef, MapRow]:
    """Return the maps among some tasks, as this tick left them."""
    return {**tick.tx.maps.load(refs), **{ref: one for ref in refs if (one := known_map(tick, ref)) is not None}}


def with_maps(course: Course, again: set[int], *, alone: bool = False) -> tuple[set[int], set[int]]:
    """Let the maps of items that run again go on, too; return all of these tasks, and those maps.

    Their other items stay as they are. What needs the maps follows them, unless the items are to run alone.
    """
    counted: set[int] = set()
    while maps := course.maps_of(again):
        counted |= maps
        again = again | maps
        if not alone:
            again |= course.from_there({n for need, n, on in course.needs if need in maps and on != EACH} - again)
    return again, counted


def fresh_maps(course: Course, again: set[int], named: set[int]) -> set[int]:
    """Return the maps among these tasks, to find their items anew; raises Unfit without any, or for a named item."""
    for row in map(course.rows.__getitem__, sorted(named)):
        if row.parent is not None:
            raise Unfit(f"{row.name} is one item; for fresh items name its map, {course.rows[row.parent].name}")
    maps = {n for n in again if is_map(course.rows[n])}
    if not maps:
        raise Unfit("fresh items are for maps, and none would run again; name the map")
    return maps


def reopen(
    tick: Tick, run: RunRow, course: Course, again: set[int], *,
    instead: Mapping[int, Callable[[], None]] = _NOTHING, reshaped: Collection[int] = (), counted: Collection[int] = (),
    named: Collection[int] = (), keeps_outcome: bool = False,
) -> None:  # fmt: skip
    """Let a run go on with these tasks; the others stay as they are.

    None of them may be at work. `instead`: what happens to a task in place of its work. `reshaped`: those that have
    another form than before, or find their items anew. `counted`: maps of which only the named items run again.
    `keeps_outcome`: they only take another form, or are new; what has decided the end of the run stands.
    `named`: those that an operator has named for a rerun.
    """
    rows, needs = course.rows, course.needs
    for n in again:
        reopen_item(tick, rows[n])
    behind_those = (n for need, n, _ in needs if need in instead)  # a map that is passed over has no items any more
    anew = with_another_list(course, again, {*reshaped, *behind_those})
    # Nothing that these tasks have done is kept, not even the items of a map that succeeded.
    discarded = {*named, *course.torn_down} & again
    again = again | _items_again(
        tick, course, again, anew, passed_over=instead.keys(), counted=counted, discarded=discarded
    )
    replaced, not_done = anew & again, course.ended_badly | {n for n, row in rows.items() if row.state not in FINAL}
    left_out = {n for n in not_done if rows[n].parent in replaced}
    mark_replaced_items(run, (row for row in rows.values() if row.parent in replaced and row.parent not in instead))
    # An item of an old list stays as it is: the new list has one in its place.
    again = {n for n in again if rows[n].parent not in anew or rows[n].parent not in again} | left_out
    # What still waits for one of them counts its needs anew.
    again |= {n for need, n, _ in needs if need in again and is_unbegun(rows[n])}
    numbers = {row.name: row.n for row in rows.values() if row.parent is None}
    behind = {n for need, n, _ in needs if need in again and (n in again or rows[n].state in FINAL)}
    _open_sections(tick, run, [rows[n] for n in sorted(behind) if not rows[n].templated], numbers)
    _start_over(tick, course, again, discarded)
    _count_out(run, rows, again)
    _open(tick, run)
    if not keeps_outcome:
        forget_outcome(tick, run, rows.values(), again)
    closing = [rows[n] for n in sorted(again)] if course.only_closes(again) else []
    recall_outcome(tick, rows.values(), closing)
    unmet = Counter(n for _, n, _ in needs) + Counter(_close_later(run, course, again))
    for n in sorted(again):
        _reopen(tick, rows[n], unmet[n])
    for n, items in course.items_among(again - left_out).items():
        if is_map(rows[n]) and not (n in anew and n in again):
            reform_items(tick, rows[n], items)
    for act in instead.values():
        act()
    for n in sorted(left_out):
        tick.move(rows[n], Move.SKIP, cause=SkipReason.ASKED, message="its map has found its items anew")
    _take_in_ended_needs(tick, run, course, again, _outdate_additions(tick, run, course, again - instead.keys()))
    for n in sorted(again):
        _begin_again(tick, rows[n], has_needs=n in unmet)
    lend_again(tick, run, rows.values())
    leave_if_lost(tick, run, rows.values())
    tick.changes.pardoned.append(run.id)


def _outdate_additions(tick: Tick, run: RunRow, course: Course, again: set[int]) -> set[str]:
    """Record which of these tasks had added others, for `remove_outdated_tasks`; return the names of those others."""
    adders = {course.rows[n].name for n in again if is_said(course.rows[n].policy, "adds")}
    is_in_parts = run.id in tick.book.growths or run.tasks > LARGE_TASKS  # such a run cannot be revised
    text = tick.runs.definition(run.digest) if adders and not is_in_parts else None
    added = {} if text is None else added_in(json.loads(text))
    if adders := adders & added.keys():
        tick.outdated_additions.setdefault(run.id, OutdatedAdditions()).adders |= adders
    return {name for adder in adders for name in added[adder]}


def _take_in_ended_needs(tick: Tick, run: RunRow, course: Course, again: set[int], outdated: set[str]) -> None:
    """Tell the tasks that run again of the needs that do not."""
    for upstream, n, condition in course.needs:
        need, row = course.rows[upstream], course.rows[n]
        if upstream in again or n not in again or not is_joining(row) or not _is_there(tick, need, condition):
            continue
        if row.name in outdated:
            tick.outdated_additions[run.id].held_back.append((need, condition, row))
        else:
            take_in(tick, need, condition, row)


def _start_over(tick: Tick, course: Course, again: set[int], discarded: set[int]) -> None:
    """Decide which tasks start from nothing when the tasks `again` run again.

    A task resumes only if it is retried: it did not succeed, its work is not `discarded`, and nothing upstream of it
    runs again. Downstream tasks that do not run again now are marked too, because they may be retried later.
    """
    rows = course.rows
    not_retried = {n for n in again if rows[n].state is State.SUCCEEDED or discarded & {n, rows[n].parent}}
    followers = {n for need, n, _ in course.needs if need in again}
    if not course.only_closes(again):
        followers |= course.closing
    downstream = {n for n in _behind(course, followers, lambda *_: True) if not _always_resumes(rows[n])}
    for n in sorted(not_retried | downstream):
        if not _is_at_work(rows[n]):
            tick.start_over(rows[n])


def _always_resumes(row: TaskRow) -> bool:
    is_unfinished = row.kind == Kind.WORKFLOW and row.state is not State.SUCCEEDED
    return is_unfinished and policy_of(row.policy).retry.child == "always_resume"


def _begin_again(tick: Tick, row: TaskRow, *, has_needs: bool) -> None:
    if is_joining(row):
        forget_wait(tick, row)
    elif not has_needs and row.state is State.WAITING:
        stand_in_line(tick, row)


def _is_there(tick: Tick, need: TaskRow, condition: str | None) -> bool:
    """Tell whether a need has come already: an end, or the items of a map that another one follows."""
    one = tick.book.maps.get(need.ref) if need.state is State.DEFERRED else None
    is_open = one is not None and one.row.size > 0  # else it waits for a person, or for its reader
    return need.state in FINAL or (condition == EACH and is_open)


def reopen_run(tick: Tick, run: RunRow) -> None:
    """Let an ended run go on."""
    tick.runs.move(run, RunMove.REOPEN)
    if run.site is not None:
        tick.book.sites[run.id] = run.site


def _open(tick: Tick, run: RunRow) -> None:
    """Let a run go on that has ended, or was halted."""
    tick.book.anchors.pop(run.id, None)
    if run.state in FINAL_RUNS:
        run.closing = None  # it may still count a damaged task, which could not tell that it closes
        reopen_run(tick, run)
    if run.on_failure is not None:
        run.on_failure = run.on_failure.removeprefix(HALTED)
    tick.runs.touch(run)


def _close_later(run: RunRow, course: Course, again: set[int]) -> set[int]:
    """Let the closing tasks among these wait for all others, unless all others have ended; return them."""
    closing = course.closing
    unfinished = (n for n, row in course.rows.items() if row.state not in FINAL)
    if run.closing is None and course.only_closes((*again, *unfinished)):
        return set()
    unbegun = {n for n in closing if n in again or (run.closing is not None and course.rows[n].state not in FINAL)}
    run.closing = len(unbegun) or None
    return unbegun & again


def _count_out(run: RunRow, rows: Mapping[int, TaskRow], again: set[int]) -> None:
    """Take ended tasks out of the counts of their run."""
    if run.state in FINAL_RUNS:  # its counts say nothing of tasks that were opened before
        run.failed = sum(row.has_failed and not row.excused for row in rows.values())
        run.cancelled = sum(row.state in COUNTS_AS_CANCELLED for row in rows.values())
    for row in map(rows.__getitem__, again):
        run.unfinished += row.state in FINAL
        run.failed -= row.has_failed and not row.excused
        run.cancelled -= row.state in COUNTS_AS_CANCELLED


def with_another_list(course: Course, again: set[int], reshaped: Collection[int]) -> set[int]:
    """Return the tasks that find their items anew if they are maps."""
    anew = {n for need, n, condition in course.needs if need in again and condition != EACH}
    if not course.only_closes(again):
        anew |= course.closing & again  # the old items would not wait for the work
    anew |= {row.parent for n in course.ended_badly if (row := course.rows[n]).parent is not None and is_reader(row)}
    return _behind(course, {*anew, *reshaped}, lambda _, condition: condition == EACH)


def _items_again(
    tick: Tick, course: Course, again: set[int], anew: set[int], *, passed_over: Collection[int],
    counted: Collection[int], discarded: Collection[int],
) -> set[int]:  # fmt: skip
    """Reopen the maps among these tasks, and return the items that run again.

    These are the items that ended badly, or all items if the map succeeded or is among the `discarded` tasks.
    """
    for n in anew & again:
        close_map(tick, course.rows[n].ref)  # it may wait since an earlier retry
    items: dict[int | None, list[TaskRow]] = defaultdict(list)
    for row in course.rows.values():
        if row.state in _ENDED_BADLY or row.state is State.SUCCEEDED:
            items[row.parent].append(row)
    found: set[int] = set()
    ended = [course.rows[n].ref for n in again - anew.union(passed_over) if course.rows[n].state in FINAL]
    partly = {n for need, n, condition in course.needs if need in again and condition == EACH}
    # A task that was revised may have been a map before.
    maps = {ref: one for ref, one in _maps(tick, ended).items() if is_map(course.rows[ref.n])}
    for ref, one in maps.items():
        if ref.n in counted and ref.n not in discarded:
            continue
        ours = range(one.first, one.first + one.size)  # not those of an earlier list
        everything = ref.n in discarded or (course.rows[ref.n].state is State.SUCCEEDED and ref.n not in partly)
        found |= {row.n for row in items[ref.n] if row.n in ours and (everything or row.state in _ENDED_BADLY)}
    found |= _behind(course, found, lambda n, _: course.rows[n].parent is not None)
    first = {ref.n: one.first for ref, one in maps.items()}
    parents = ((n, course.rows[n].parent) for n in found | again)
    number = Counter(parent for n, parent in parents if parent in first and n >= first[parent])
    for ref, one in maps.items():
        stay = [row for row in items[ref.n] if row.n >= one.first and row.n not in found and row.n not in again]
        reopen_map(tick, one, number[ref.n], sum(map(counts_as_failed, stay)))
    return found


def is_map(row: TaskRow) -> bool:
    """Tell whether a task runs once for each of some items."""
    return row.templated and "for_each" in json.loads(row.section)


def _behind(course: Course, begin: set[int], follows: Callable[[int, str | None], bool]) -> set[int]:
    """Return the tasks behind some others, along the edges that count, with those others."""
    followers: dict[int, list[int]] = defaultdict(list)
    for need, n, condition in course.needs:
        if follows(n, condition):
            followers[need].append(n)
    return all_behind(begin, followers.__getitem__)


def _open_sections(tick: Tick, run: RunRow, rows: Sequence[TaskRow], numbers: Mapping[str, int]) -> None:
    """Open the templates of tasks again that were filled in with ends which may change now."""
    begun = [row for row in rows if row.state not in (State.UPSTREAM_FAILED, State.SKIPPED)]
    definition = tick.runs.definition(run.digest) if begun else None
    if definition is None or _ENDS_ASKED.search(definition) is None:
        return  # no template of it has an end of another task
    plan = Definition.accepted(definition).plan(json.loads(run.params), run=facts_of(run), work=tick.effort())
    plan = tick.fitted(plan.renumbered(numbers), late=True)
    tasks = {task.name: task for task in plan.tasks}
    for row in begun:
        task = tasks.get(row.name)
        # A task that had begun when its run was revised keeps its form.
        if task is not None and task.templated and task.kind == row.kind and "for_each" not in task.section:
            tick.rewrite(row, task.text, templated=True)


def _reopen(tick: Tick, row: TaskRow, unmet: int) -> None:
    """Put a task back to its beginning; its last attempt stays readable."""
    if (over := task_reopened(row)) is not None:
        tick.alert(over)
    if row.attempt and row.ordered_at is not None:
        tick.end_attempt(row, _ENDS.get(row.state, Move.FAIL), row.cause, row.message or "", row.exit_code)
    if row.state is State.READY:
        tick.move(row, Move.HOLD)
    elif row.state is State.DEFERRED:  # it is idle
        tick.move(row, Move.UNDEFER)
    if row.state is not State.WAITING:
        tick.move(row, Move.REOPEN)
        forget_wait(tick, row)
    tick.note(row)
    for name, value in _BEGINNING.items():
        setattr(row, name, value)
    row.unmet = unmet
    forget_passed(tick, row)
    promise(tick, row)
    if is_said(row.policy, "repeats") and not is_reader(row):
        begin_anew(tick, row)


_ENDS = {State.SUCCEEDED: Move.SUCCEED, State.CANCELLED: Move.CONFIRM_CANCEL, State.EXPIRED: Move.EXPIRE}
_BEGINNING = dict.fromkeys(
    (
        "cause", "message", "exit_code", "output", "worker", "boot", "ordered_at", "started_at", "finished_at",
        "ready_at", "due_at", "joined", "excused",
    )
) | {"tries": 0, "requeues": 0}  # fmt: skip
