"""Checks the use of `temporary` outputs, and finds the tasks that read them.

A temporary file is deleted after its last reader, and its producer runs again if a reader needs it later. The
producer must therefore be repeatable by itself: its inputs must still be the same, and nothing else may own its files.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from warrener.formats.validation_messages import ValidationProblem
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.critical_paths import build_successor_lists, find_downstream
from warrener.workflows.planning.file_dependencies import TaskFileDependencies, is_task_result
from warrener.workflows.planning.graph import TaskEdges
from warrener.workflows.spec.declared_paths import list_declared_paths
from warrener.workflows.spec.task import TaskSpec

_NO_FILES = TaskFileDependencies()


def find_temporary_problems(tasks: Sequence[TaskSpec], edges: Sequence[TaskEdges]) -> Iterator[ValidationProblem]:
    """Yield a problem for each task whose temporary outputs could not be deleted or created again safely."""
    producers = {n: task for n, task in enumerate(tasks) if _has_temporary(task)}
    if not producers:
        return
    successors = build_successor_lists([[*needs] for needs in edges])
    writers: dict[str, list[int]] = {}
    for n, task in enumerate(tasks):
        for path in list_declared_paths(task, "outputs"):
            writers.setdefault(path.text.rstrip("/"), []).append(n)
    for n, task in producers.items():
        location = (*task.spec_path, "temporary")
        temporary = task.spec["temporary"]
        if "defer" in task.data:
            yield ValidationProblem(location, "a task with defer cannot have temporary outputs; remove one of them")
        for text in (*temporary, *task.spec.get("inputs", ())):
            others = [m for m in writers.get(text.rstrip("/"), ()) if m != n or text not in temporary]
            is_updated = text in temporary and text in task.spec.get("inputs", ())
            later = find_downstream({n}, successors.__getitem__) if {*others} - edges[n].keys() else ()
            if (writer := n if is_updated else next((m for m in others if m in later), None)) is not None:
                message = f"'{tasks[writer].name}' overwrites {text[:200]}, so the temporary outputs could not be"
                yield ValidationProblem(location, f"{message} created again; give the new version another name")
                break


def list_temporary_needs(
    n: int, tasks: Sequence[TaskSpec], edges: Sequence[TaskEdges], files: Mapping[int, TaskFileDependencies]
) -> dict[str, bool]:
    """Return the tasks whose temporary outputs a task may read. See `TaskPlan.temporary_needs`.

    Besides the tasks that its declared paths lead to, these are the tasks that a command without `inputs` needs,
    because it gets all of their outputs, and those from whose results a job takes the path of an input.
    """
    task = tasks[n]
    own = files.get(n, _NO_FILES)
    found = {writer: writer in own.by_item for writer in own.temporary_writers}
    if task.kind is TaskKind.JOB and not any(map(task.spec.get, ("inputs", "function"))):
        found |= {need: need in own.followed for need in edges[n] if _has_temporary(tasks[need])}
    elif any(is_task_result(path.text) for path in list_declared_paths(task, "inputs")):
        # A task without output files may pass on a path that it got from another task.
        sources = find_downstream(edges[n], lambda m: () if tasks[m].spec.get("outputs") else edges[m])
        found = {m: m in own.followed for m in sources if _has_temporary(tasks[m])} | found
    return {tasks[writer].name: is_by_item for writer, is_by_item in sorted(found.items())}


def _has_temporary(task: TaskSpec) -> bool:
    return task.kind is TaskKind.JOB and "temporary" in task.spec
