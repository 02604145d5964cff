"""Rescue files: what a run has done, so that another run of the workflow need not do it again.

Each task has a digest of what it was told and of what it needed. A task whose digest is another one runs again, and so
does everything that follows it.

The new run has a folder of its own. So tasks also run again for their files, if the rest may read these.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json, compact, in_letters
from warrener.core.kinds import MAX_OUTPUT_BYTES, Kind
from warrener.core.task_states import State
from warrener.core.validation import printable
from warrener.scheduling.graph import all_behind, successors_of
from warrener.scheduling.joins import BEGAN, EACH
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import Plan, TaskPlan
from warrener.workflow.planning.revision import with_all_added
from warrener.workflow.planning.unresolved_spec import cases_of
from warrener.workflow.spec.kinds import has_scheme


class Rescued(NamedTuple):
    """The beginning of a run that does the rest: its definition and plan, and the outputs of the done tasks."""

    definition: Definition
    plan: Plan
    done: dict[str, Json]


def rescued(definition: Definition, rescue: Mapping[str, Json], planned: Callable[[Definition], Plan]) -> Rescued:
    """Return the beginning of a run, with the tasks that done ones have added; raises InvalidWorkflow.

    If these do not fit the mended workflow, the tasks that added them run again.
    """
    plan = planned(definition)
    plain = Rescued(definition, plan, still_done(plan, rescue))
    if not any(task.policy.adds and task.name in rescue["tasks"] for task in plan.tasks):
        return plain
    outputs = {name: one.get("output") for name, one in rescue["tasks"].items()}
    try:
        # Digests and files tell which tasks are done only once all are there. The others add theirs anew.
        whole = Definition.parse(with_all_added(definition.definition, outputs), converts=False)
        done = still_done(planned(whole), rescue, has_added=True)
        grown = Definition.parse(with_all_added(definition.definition, done), converts=False)
        return Rescued(grown, planned(grown), done)
    except InvalidWorkflow:
        return plain


def digests(plan: Plan) -> dict[str, str]:
    """Return the digest of each task, by name."""
    found: dict[int, str] = {}
    left = [task.n for task in reversed(plan.tasks)]
    while left:
        task = plan.tasks[left[-1]]
        if missing := [n for n in task.needs if n not in found]:
            left.extend(missing)
            continue
        found[left.pop()] = _digest(plan, task, found)
    return {task.name: found[task.n] for task in plan.tasks}


def _digest(plan: Plan, task: TaskPlan, known: Mapping[int, str]) -> str:
    section = dict(task.section)
    if task.templated:  # without numbers, which depend on the other tasks
        each = {name: value for name, value in section.get("for_each", {}).items() if name not in ("of", "first")}
        section |= {"ends": None, "for_each": each}
    needs = sorted([plan.tasks[n].name, task.conditions.get(n) or "", known[n]] for n in task.needs)
    told = compact([task.kind.value, section, needs, [text for _, text in task.items]])
    return hashlib.sha256(told.encode()).hexdigest()[:32]


def too_long_output(output: Json) -> str | None:
    """Return the problem of an output that is longer than that of a worker may be; None if it is not."""
    if (length := len(in_letters(output).encode(errors="replace"))) <= MAX_OUTPUT_BYTES:
        return None
    return f"it has {length:,} bytes as JSON, and {MAX_OUTPUT_BYTES:,} at most are kept: give the path of a file"


def done_in(plan: Plan, states: Mapping[str, State], began: Collection[str]) -> set[str]:
    """Return the tasks that a run has done for good, by the states of its tasks; `began`: those that ever worked."""
    well = (State.SUCCEEDED, State.SKIPPED)
    again = _again(
        plan, (task.n for task in plan.tasks if task.policy.closes or states.get(task.name) not in well), began
    )
    return {task.name for task in plan.tasks if task.n not in again and states[task.name] is State.SUCCEEDED}


def _again(plan: Plan, begin: Iterable[int], began: Collection[str]) -> set[int]:
    """Return these tasks, everything that follows them, and what has to be done anew for that.

    Such are a map whose items another one follows, and a task that was cleaned up.
    """
    followers = successors_of([task.needs for task in plan.tasks])

    def behind(n: int) -> Iterator[int]:
        anew = (EACH, BEGAN) if plan.tasks[n].name in began else (EACH,)
        yield from followers[n]
        yield from (need for need, condition in plan.tasks[n].conditions.items() if condition in anew)

    return all_behind(begin, behind)


def still_done(plan: Plan, rescue: Mapping[str, Json], *, has_added: bool = False) -> dict[str, Json]:
    """Return the outputs of the tasks that a rescue file calls done and that are the same now.

    `has_added`: the plan has the tasks that these added; otherwise a task that adds others runs again.
    Raises InvalidWorkflow if the file is of another workflow, or no rescue file.
    """
    tasks, of = rescue.get("tasks"), rescue.get("workflow")
    if not isinstance(tasks, dict) or not all(isinstance(one, dict) and "digest" in one for one in tasks.values()):
        raise InvalidWorkflow(["rescue: this is no rescue file; `warrener rescue RUN` writes one"])
    if of != plan.name:
        raise InvalidWorkflow([f"rescue: it is one of the workflow {printable(of)}, not of {plan.name}"])
    single = {task.name for task in plan.tasks if not (task.templated and "for_each" in task.section)}
    problems = [
        f"rescue.tasks.{printable(name)}.output: {says}"
        for name, done in tasks.items()
        if name in single and (says := too_long_output(done.get("output")))
    ]
    if problems:
        raise InvalidWorkflow(problems)
    now = digests(plan)
    same = {name for name, one in tasks.items() if one["digest"] == now.get(name)}
    same -= {task.name for task in plan.tasks if task.policy.adds and not has_added}
    same -= {
        task.name for task in plan.tasks if task.name in same and _is_no_case(task, tasks[task.name].get("output"))
    }
    changed = (
        task.n
        for task in plan.tasks
        if task.name not in same and (task.name in tasks or EACH in task.conditions.values())
    )
    rest = _again(plan, changed, tasks.keys()) | {task.n for task in plan.tasks if task.name not in same}
    rest = _with_files(plan, rest)
    return {task.name: tasks[task.name].get("output") for task in plan.tasks if task.n not in rest}


def _is_no_case(task: TaskPlan, output: Json) -> bool:
    """Tell whether a task is a switch that cannot have chosen this: all of its branches would be skipped."""
    return task.kind is Kind.SWITCH and output not in cases_of(task.section)


# ── files: they stay in the folder of the old run ───────────────────────────────────────────────────────────────


def _with_files(plan: Plan, rest: set[int]) -> set[int]:
    """Return the tasks that have to run, with those whose files and environments they may need.

    The tasks between a writer and a reader run too: by them the reader waits. Names are not compared, since templates
    may decide them later. Only two jobs that both name no files are taken to keep theirs elsewhere.
    """
    needs = [task.needs for task in plan.tasks]
    followers = successors_of(needs)
    files = [_files_of(task) for task in plan.tasks]
    for its_map, maker in _makers(plan):
        files[its_map], files[maker] = files[its_map]._replace(reads=True), files[maker]._replace(writes=True)
    surely = all_behind((n for n, one in enumerate(files) if one.writes), followers.__getitem__)
    perhaps = surely | all_behind((n for n, one in enumerate(files) if one.shares), followers.__getitem__)
    unvisited = {task.n for task in plan.tasks}
    done = unvisited - rest
    if any(files[n].reads and plan.tasks[n].policy.closes for n in rest):  # it follows all tasks, without edges
        rest = rest | {n for n, one in enumerate(files) if one.writes or one.shares}

    def with_it(n: int) -> Iterator[int]:
        task = plan.tasks[n]
        if files[n].reads or files[n].shares:
            yield from _take(n, needs, perhaps if files[n].reads else surely)
        if task.policy.adds and n in done:  # it may add other tasks this time
            yield from _take(n, followers, unvisited)
        if n in done:
            yield from (one for one in followers[n] if plan.tasks[one].policy.cleans)
            yield from (need for need, condition in task.conditions.items() if condition in (EACH, BEGAN))
        yield from (need for need in task.needs if plan.tasks[need].kind is Kind.ENV)

    return all_behind(rest, with_it)


def _makers(plan: Plan) -> Iterator[tuple[int, int]]:
    """Yield the maps over a file of their run, each with the task that makes the file."""
    numbers = {task.name: task.n for task in plan.tasks}
    for task in plan.tasks:
        if task.templated and (maker := task.section.get("for_each", {}).get("made_by")):
            yield task.n, numbers[maker]


def _take(n: int, edges: Sequence[Sequence[int]], among: set[int]) -> Iterator[int]:
    """Yield the tasks of a set that edges lead to from a task, and take them out: no way is gone twice."""
    left = [n]
    while left:
        found = among.intersection(edges[left.pop()])
        among -= found
        left += found
        yield from found


class _Files(NamedTuple):
    """The files that a task names in the folder of its run. `shares`: a job that works there, and names no files."""

    reads: bool = False
    writes: bool = False
    shares: bool = False


def _files_of(task: TaskPlan) -> _Files:
    section = task.section["template"] if task.templated else task.section
    if task.kind is Kind.JOB:
        reads, writes = bool(section.get("inputs")), bool(section.get("outputs"))
        return _Files(reads, writes, shares=not (reads or writes))
    if task.kind is Kind.STAGE:
        return _Files(reads=_is_local(section["items"], "from"), writes=_is_local(section["items"], "to"))
    return _Files()


def _is_local(items: Json, side: str) -> bool:
    """Tell whether one side of staging may lie in the folder of the run; a template may stand for anything."""
    return not all(isinstance(item, dict) and has_scheme(str(item.get(side))) for item in items)
