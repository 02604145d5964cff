"""Rescue files: what a run has done, so that another run of the workflow need not do it again.

Each task has a digest of what it was told and of what it needed. A task whose digest is another one runs again, and so
does everything that follows it.

The new run has a folder of its own. So tasks also run again for their files, if the rest may read these.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json, dump_json, dump_json_unicode
from warrener.core.kinds import MAX_OUTPUT_BYTES, TaskKind
from warrener.core.task_states import TaskState
from warrener.core.validation import format_name, has_scheme
from warrener.scheduling.graph import build_successor_lists, find_downstream
from warrener.scheduling.joins import ON_EACH, ON_STARTED
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.planning.plan import RunPlan, TaskPlan
from warrener.workflow.planning.revision import add_all_generated_tasks
from warrener.workflow.planning.unresolved_spec import list_switch_cases


class RescuePlan(NamedTuple):
    """The beginning of a run that does the rest: its definition and plan, and the outputs of the done tasks."""

    definition: WorkflowDefinition
    plan: RunPlan
    done: dict[str, Json]


def plan_rescue(
    definition: WorkflowDefinition, rescue: Mapping[str, Json], build_plan: Callable[[WorkflowDefinition], RunPlan]
) -> RescuePlan:
    """Return the beginning of a run, with the tasks that done ones have added; raises InvalidWorkflow.

    If these do not fit the mended workflow, the tasks that added them run again.
    """
    plan = build_plan(definition)
    fallback = RescuePlan(definition, plan, get_reusable_outputs(plan, rescue))
    if not any(task.policy.adds and task.name in rescue["tasks"] for task in plan.tasks):
        return fallback
    outputs = {name: entry.get("output") for name, entry in rescue["tasks"].items()}
    try:
        # Digests and files tell which tasks are done only once all are there. The others add theirs anew.
        expanded = WorkflowDefinition.parse(
            add_all_generated_tasks(definition.definition, outputs), add_converters=False
        )
        done = get_reusable_outputs(build_plan(expanded), rescue, has_added=True)
        extended = WorkflowDefinition.parse(add_all_generated_tasks(definition.definition, done), add_converters=False)
        return RescuePlan(extended, build_plan(extended), done)
    except InvalidWorkflowError:
        return fallback


def compute_task_digests(plan: RunPlan) -> dict[str, str]:
    """Return the digest of each task, by name."""
    found: dict[int, str] = {}
    pending = [task.n for task in reversed(plan.tasks)]
    while pending:
        task = plan.tasks[pending[-1]]
        if missing := [n for n in task.needs if n not in found]:
            pending.extend(missing)
            continue
        found[pending.pop()] = _compute_task_digest(plan, task, found)
    return {task.name: found[task.n] for task in plan.tasks}


def _compute_task_digest(plan: RunPlan, task: TaskPlan, known: Mapping[int, str]) -> str:
    spec = dict(task.section)
    if task.is_unresolved:  # without numbers, which depend on the other tasks
        for_each = {name: value for name, value in spec.get("for_each", {}).items() if name not in ("of", "first")}
        spec |= {"ends": None, "for_each": for_each}
    needs = sorted([plan.tasks[n].name, task.conditions.get(n) or "", known[n]] for n in task.needs)
    content = dump_json([task.kind.value, spec, needs, [text for _, text in task.items]])
    return hashlib.sha256(content.encode()).hexdigest()[:32]


def get_output_size_error(output: Json) -> str | None:
    """Return the problem of an output that is longer than that of a worker may be; None if it is not."""
    if (length := len(dump_json_unicode(output).encode(errors="replace"))) <= MAX_OUTPUT_BYTES:
        return None
    return f"it has {length:,} bytes as JSON, and {MAX_OUTPUT_BYTES:,} at most are kept: give the path of a file"


def list_completed_tasks(plan: RunPlan, states: Mapping[str, TaskState], started: Collection[str]) -> set[str]:
    """Return the tasks that a run has done for good, by the states of its tasks; `began`: those that ever worked."""
    successful = (TaskState.SUCCEEDED, TaskState.SKIPPED)
    rerun = _expand_rerun_set(
        plan, (task.n for task in plan.tasks if task.policy.closes or states.get(task.name) not in successful), started
    )
    return {task.name for task in plan.tasks if task.n not in rerun and states[task.name] is TaskState.SUCCEEDED}


def _expand_rerun_set(plan: RunPlan, roots: Iterable[int], started: Collection[str]) -> set[int]:
    """Return these tasks, everything that follows them, and what has to be done anew for that.

    Such are a map whose items another one follows, and a task that was cleaned up.
    """
    successors = build_successor_lists([task.needs for task in plan.tasks])

    def get_affected(n: int) -> Iterator[int]:
        rerun_conditions = (ON_EACH, ON_STARTED) if plan.tasks[n].name in started else (ON_EACH,)
        yield from successors[n]
        yield from (need for need, condition in plan.tasks[n].conditions.items() if condition in rerun_conditions)

    return find_downstream(roots, get_affected)


def get_reusable_outputs(plan: RunPlan, rescue: Mapping[str, Json], *, has_added: bool = False) -> dict[str, Json]:
    """Return the outputs of the tasks that a rescue file calls done and that are the same now.

    `has_added`: the plan has the tasks that these added; otherwise a task that adds others runs again.
    Raises InvalidWorkflow if the file is of another workflow, or no rescue file.
    """
    tasks, workflow_name = rescue.get("tasks"), rescue.get("workflow")
    if not isinstance(tasks, dict) or not all(
        isinstance(entry, dict) and "digest" in entry for entry in tasks.values()
    ):
        raise InvalidWorkflowError(["rescue: this is no rescue file; `warrener rescue RUN` writes one"])
    if workflow_name != plan.name:
        raise InvalidWorkflowError(
            [f"rescue: it is one of the workflow {format_name(workflow_name)}, not of {plan.name}"]
        )
    single = {task.name for task in plan.tasks if not (task.is_unresolved and "for_each" in task.section)}
    problems = [
        f"rescue.tasks.{format_name(name)}.output: {message}"
        for name, done in tasks.items()
        if name in single and (message := get_output_size_error(done.get("output")))
    ]
    if problems:
        raise InvalidWorkflowError(problems)
    current_digests = compute_task_digests(plan)
    unchanged = {name for name, entry in tasks.items() if entry["digest"] == current_digests.get(name)}
    unchanged -= {task.name for task in plan.tasks if task.policy.adds and not has_added}
    unchanged -= {
        task.name
        for task in plan.tasks
        if task.name in unchanged and _is_invalid_case(task, tasks[task.name].get("output"))
    }
    changed = (
        task.n
        for task in plan.tasks
        if task.name not in unchanged and (task.name in tasks or ON_EACH in task.conditions.values())
    )
    rerun = _expand_rerun_set(plan, changed, tasks.keys()) | {
        task.n for task in plan.tasks if task.name not in unchanged
    }
    rerun = _add_file_producers(plan, rerun)
    return {task.name: tasks[task.name].get("output") for task in plan.tasks if task.n not in rerun}


def _is_invalid_case(task: TaskPlan, output: Json) -> bool:
    """Tell whether a task is a switch that cannot have chosen this: all of its branches would be skipped."""
    return task.kind is TaskKind.SWITCH and output not in list_switch_cases(task.section)


# ── files: they stay in the folder of the old run ───────────────────────────────────────────────────────────────


def _add_file_producers(plan: RunPlan, rerun: set[int]) -> set[int]:
    """Return the tasks that have to run, with those whose files and environments they may need.

    The tasks between a writer and a reader run too: by them the reader waits. Names are not compared, since templates
    may decide them later. Only two jobs that both name no files are taken to keep theirs elsewhere.
    """
    needs = [task.needs for task in plan.tasks]
    successors = build_successor_lists(needs)
    files = [_get_file_access(task) for task in plan.tasks]
    for map_task, producer in _iter_item_producers(plan):
        files[map_task], files[producer] = files[map_task]._replace(reads=True), files[producer]._replace(writes=True)
    after_writers = find_downstream((n for n, entry in enumerate(files) if entry.writes), successors.__getitem__)
    after_possible_writers = after_writers | find_downstream(
        (n for n, entry in enumerate(files) if entry.shares), successors.__getitem__
    )
    unvisited = {task.n for task in plan.tasks}
    done = unvisited - rerun
    if any(files[n].reads and plan.tasks[n].policy.closes for n in rerun):  # it follows all tasks, without edges
        rerun = rerun | {n for n, entry in enumerate(files) if entry.writes or entry.shares}

    def get_affected(n: int) -> Iterator[int]:
        task = plan.tasks[n]
        if files[n].reads or files[n].shares:
            yield from _pop_reachable(n, needs, after_possible_writers if files[n].reads else after_writers)
        if task.policy.adds and n in done:  # it may add other tasks this time
            yield from _pop_reachable(n, successors, unvisited)
        if n in done:
            yield from (entry for entry in successors[n] if plan.tasks[entry].policy.cleans)
            yield from (need for need, condition in task.conditions.items() if condition in (ON_EACH, ON_STARTED))
        yield from (need for need in task.needs if plan.tasks[need].kind is TaskKind.ENV)

    return find_downstream(rerun, get_affected)


def _iter_item_producers(plan: RunPlan) -> Iterator[tuple[int, int]]:
    """Yield the maps over a file of their run, each with the task that makes the file."""
    numbers = {task.name: task.n for task in plan.tasks}
    for task in plan.tasks:
        if task.is_unresolved and (producer := task.section.get("for_each", {}).get("made_by")):
            yield task.n, numbers[producer]


def _pop_reachable(n: int, edges: Sequence[Sequence[int]], candidates: set[int]) -> Iterator[int]:
    """Yield the tasks of a set that edges lead to from a task, and take them out: no way is gone twice."""
    pending = [n]
    while pending:
        found = candidates.intersection(edges[pending.pop()])
        candidates -= found
        pending += found
        yield from found


class _FileAccess(NamedTuple):
    """The files that a task names in the folder of its run. `shares`: a job that works there, and names no files."""

    reads: bool = False
    writes: bool = False
    shares: bool = False


def _get_file_access(task: TaskPlan) -> _FileAccess:
    spec = task.section["template"] if task.is_unresolved else task.section
    if task.kind is TaskKind.JOB:
        reads, writes = bool(spec.get("inputs")), bool(spec.get("outputs"))
        return _FileAccess(reads, writes, shares=not (reads or writes))
    if task.kind is TaskKind.STAGE:
        return _FileAccess(reads=_is_local(spec["items"], "from"), writes=_is_local(spec["items"], "to"))
    return _FileAccess()


def _is_local(items: Json, side: str) -> bool:
    """Tell whether one side of staging may lie in the folder of the run; a template may stand for anything."""
    return not all(isinstance(item, dict) and has_scheme(str(item.get(side))) for item in items)
