"""`warrener run --touch`: accept the existing outputs of cached jobs, and say what was accepted."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from warrener.api.tasks import TaskView
from warrener.client.workflow_files import LoadedWorkflow
from warrener.local.run_summary import list_all_tasks
from warrener.local.runner import run_to_end
from warrener.model.run_states import COUNTS_AS_FAILED
from warrener.model.task_states import NO_RESULT_REASON, TOUCHED_PREFIX, TaskState
from warrener_services.cli.formatting.live_view import EXIT_RUN_FAILED, display_progress
from warrener_services.cli.formatting.terminal import format_one_line, print_json, print_line

_MAX_NAME_WIDTH = 40


def run_touch(workflow: LoadedWorkflow, options: Mapping[str, Any], *, as_json: bool, quiet: bool) -> int:
    """Run a workflow that `select_files` has prepared, and return the exit code. It is 1 if a task was left out."""
    with (
        display_progress("Ctrl-C stops it", as_json=as_json, quiet=quiet) as show,
        run_to_end(workflow, on_progress=show, show_output=False, **options) as done,
    ):
        tasks = [task for task in list_all_tasks(done.client, done.id) if task.is_counted and not task.items]
    accepted = {task.name: _describe(task) for task in tasks if _is_accepted(task)}
    rejected = {task.name: task.message or "" for task in tasks if task.state in COUNTS_AS_FAILED and task.attempt}
    blocked = [task.name for task in tasks if task.state is TaskState.UPSTREAM_FAILED]
    if as_json:
        print_json({"id": done.id, "accepted": accepted, "rejected": rejected, "blocked": blocked})
    else:
        lines = {name: f"accepted: {text}" for name, text in accepted.items() if not quiet}
        lines |= {name: f"not accepted: {text}" for name, text in rejected.items()}
        width = min(max(map(len, lines), default=0), _MAX_NAME_WIDTH)
        for name, text in lines.items():
            print_line(f"{format_one_line(name):<{width}}  {format_one_line(text, 300)}")
        counts = [f"{len(accepted):,} accepted", f"{done.summary.counts['cached']:,} already up to date"]
        counts += [f"{len(rejected):,} not accepted"] if rejected else []
        counts += [f"{len(blocked):,} after those"] if blocked else []
        print_line(f"Run {done.id}: {', '.join(counts)}.")
        print_line("To compute the rest and publish the results, repeat the command without --touch.")
    return 0 if done.summary.has_succeeded else EXIT_RUN_FAILED


def _is_accepted(task: TaskView) -> bool:
    return task.state is TaskState.SUCCEEDED and (task.message or "").startswith(TOUCHED_PREFIX)


def _describe(task: TaskView) -> str:
    origin = (task.message or "").removeprefix(TOUCHED_PREFIX)
    return origin if task.cache_miss in (None, NO_RESULT_REASON) else f"{origin}, although {task.cache_miss}"
