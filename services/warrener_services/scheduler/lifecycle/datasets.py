"""Publishes the data sets that tasks produce.

A task's expected data sets are registered when the task is created. The actual ones are announced in the same
transaction as its success.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import dump_json
from warrener.core.task_states import FINAL_TASK_STATES, TaskFlag, TaskState, TaskTransition
from warrener.db.rows.events import ANY_KEY, EventProcessorInboxType
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import format_task_key, split_data_path
from warrener.scheduling.wait_state import CacheHit
from warrener.workflows.planning.unresolved_spec import build_context, get_unresolved_spec
from warrener.workflows.templates.compiler import compile_template
from warrener.workflows.templates.filters import TemplateOutputBudget
from warrener_services.scheduler.events.data_templates import render_announcement, render_line
from warrener_services.scheduler.lifecycle.file_requests import set_files
from warrener_services.scheduler.tick.tick import Tick


def announce_expected_datasets(tick: Tick, row: TaskRow) -> None:
    """Tell the event processor which partitions a task will produce.

    `warrener why` can then name its run to the tasks that are waiting for those partitions.
    """
    if not row.policy.uses_events or row.parent is not None or row.state in FINAL_TASK_STATES:
        return
    unresolved_spec = get_unresolved_spec(row)
    partitions = []
    for product in row.spec.produces:
        # Use a wildcard if the path depends on an output, or if the CPU budget does not allow rendering it.
        path = f"{product['dataset'].partition('/')[0]}/{ANY_KEY}"
        if tick.cpu.allows(row):
            with tick.cpu.step(row), suppress(ValueError):
                budget = TemplateOutputBudget()
                path = render_line(
                    compile_template(product["dataset"]), build_context(unresolved_spec, {}), budget, "dataset"
                )
        partitions.append(split_data_path(row.project, path))
    if partitions:
        tick.add_inbox_item(EventProcessorInboxType.PROMISE, format_task_key(row.ref), dump_json(partitions))


def succeed_task(
    tick: Tick, row: TaskRow, transition: TaskTransition, *, is_announced: bool = False, **fields: Any
) -> None:
    """Mark a task as succeeded and publish its results, unless an earlier run of its chain has announced them.

    The task fails instead if a `produces` template fails.
    """
    if row.policy.uses_events and not is_announced:
        try:
            unresolved_spec = get_unresolved_spec(row)
            with tick.cpu.step(row):
                _announce_datasets(tick, row, unresolved_spec, fields.get("output") or "null")
            if row.spec.defer is not None and transition is TaskTransition.SUCCEED:
                fields["message"] = (
                    "note: the task has `defer`, but finished without deferring (see `warrener tasks defer`)"
                )
                tick.tasks.set_flag(row, TaskFlag.HAS_NOTE)
        except TaskFailedError as error:
            transition = TaskTransition.CONFIRM_CANCEL if row.state is TaskState.CANCELLING else TaskTransition.FAIL
            fields |= {
                "cause": FailureCause.TEMPLATE,
                "message": f"task '{row.name}', {error}",
                "output": None,
                "files": None,
            }
    tick.transition(row, transition, **fields)


def succeed_from_cache(tick: Tick, row: TaskRow, hit: CacheHit, *, is_announced: bool = False) -> None:
    """Mark a task as succeeded with a cached result. `is_announced` is that of `succeed_task`."""
    set_files(tick, row, hit.files)
    succeed_task(
        tick, row, TaskTransition.RESOLVE, is_announced=is_announced, output=hit.output, cause=None, message=hit.message
    )
    if row.state is TaskState.SUCCEEDED:
        tick.tasks.set_flag(row, TaskFlag.CACHE_HIT)
        tick.activity.cache_hits += 1
        hit = replace(hit, output="", files=None)  # The row has them.
        tick.update_wait_state(row, cache_hit=hit, inputs=None, first_lookup_at=None)
        row.cache_miss = None


def _announce_datasets(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any], output: str) -> None:
    """Send a task's data sets to the event processor."""
    if products := unresolved_spec.get("data", {}).get("produces"):
        context = {
            **build_context(unresolved_spec, tick.get_upstream_results(row.run, unresolved_spec)),
            "output": json.loads(output),
            "attempt": row.attempt,
        }
        run = tick.runs.read(row.run)
        budget = TemplateOutputBudget()
        producer = {
            "by": f"workflow {run.workflow}",
            "run": row.run,
            "root": run.id,
            "task": row.name,
            "attempt": row.attempt,
        }
        produced = [
            {**producer, **render_announcement(product, context, budget, f"produces[{n}]")}
            for n, product in enumerate(products)
        ]
        tick.add_inbox_item(EventProcessorInboxType.PRODUCED, row.project, dump_json(produced))
