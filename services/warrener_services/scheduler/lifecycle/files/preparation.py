"""Holds a task back until its worker can get the outputs of its upstream tasks.

Two kinds of helper tasks may have to run first: `T[merge][]` combines manifests (see `layers.py`), and `P[recreate]`
creates missing outputs again (see `recreation.py`).
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.messages.files import FILES_FIELD, Layer
from warrener.model.run_states import COUNTS_AS_FAILED
from warrener.model.task_states import FINAL_TASK_STATES, TaskRole, TaskState, TaskTransition
from warrener.scheduling.wait_state import MergedManifest
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.expansion import add_file_helper, can_add_helpers
from warrener_services.scheduler.lifecycle.files.helper_waits import ENDED_REQUEST, postpone, wait_for_helper
from warrener_services.scheduler.lifecycle.files.layers import PendingMerge, list_layers, reads_upstream_files
from warrener_services.scheduler.lifecycle.files.recreation import (
    apply_recreation,
    parse_task_numbers,
    provide_missing,
    record_missing,
)
from warrener_services.scheduler.tick.tick import Tick


def check_upstream_files(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task can get the files of its upstream tasks. If not, make it wait for them, or fail it."""
    return provide_layers(tick, row) is not None


def provide_layers(tick: Tick, row: TaskRow) -> list[Layer] | None:
    """Return the layers of a task, or else make it wait for the work on files that they need, or fail it."""
    if not reads_upstream_files(row):
        return []
    try:
        if row.wait_state.missing is not None and not provide_missing(tick, row, row.wait_state.missing):
            return None
        layers, merges = list_layers(tick, row)
        if not merges:
            return layers
        if can_add_helpers(tick, row.run):
            helpers = [_start_merge(tick, row, merge) for merge in merges]
            wait_for_helper(tick, row, helpers[-1], f"the list of the outputs of {merges[-1].owner.name}")
        else:
            postpone(tick, row, None)
    except TaskFailedError as error:
        tick.fail(row, error.cause, str(error))
    return None


def apply_helper_result(tick: Tick, helper: TaskRow) -> list[TaskRow]:
    """Apply the result of a finished helper, and return the tasks that were waiting for it. They must be started."""
    waiters = [
        row
        for row in tick.tasks.find_all(helper.run, helper.wait_state.waiters)
        if row.state is TaskState.DEFERRED and row.wait_state.awaited_helper == helper.n
    ]
    for row in waiters:
        tick.update_wait_state(row, awaited_helper=None)
        tick.transition(row, TaskTransition.UNDEFER, message=None)
        if helper.state is TaskState.EXPIRED and row.policy.start_timeout_s == helper.policy.start_timeout_s:
            tick.transition(row, TaskTransition.EXPIRE, message=helper.message)
    waiters = [row for row in waiters if row.state is TaskState.WAITING]
    tick.tasks.ancestors.clear()
    if helper.role is TaskRole.MERGE:
        _apply_merge(tick, helper, waiters)
    elif helper.role is TaskRole.RECREATE and helper.state is TaskState.SUCCEEDED:
        apply_recreation(tick, helper)
    return [row for row in waiters if row.state is TaskState.WAITING]


def _start_merge(tick: Tick, row: TaskRow, merge: PendingMerge) -> TaskRow:
    owner = tick.tasks.get_current(merge.owner)
    merged = getattr(owner.wait_state, merge.field) or MergedManifest()
    helper = tick.tasks.find(row.run, merged.helper)
    if helper is None or helper.state in FINAL_TASK_STATES:
        spec = {FILES_FIELD: {"merge": {"layers": merge.layers}}, "result": [owner.n, merge.field, merge.end]}
        helper = add_file_helper(tick, row, TaskRole.MERGE, spec)
        tick.update_wait_state(owner, **{merge.field: MergedManifest(merged.count, merged.manifest, helper.n)})
    return helper


def _apply_merge(tick: Tick, helper: TaskRow, waiters: Sequence[TaskRow]) -> None:
    n, field, end = helper.spec.fields.get("result", (None, "", 0))
    owner = tick.tasks.find(helper.run, n)
    output = json.loads(helper.output or "null")
    tick.tasks.replace_spec(helper, ENDED_REQUEST, templated=False)
    if isinstance(output, str) and re.fullmatch(r"[0-9a-f]{64}", output):
        if owner is not None and (getattr(owner.wait_state, field) or MergedManifest()).helper == helper.n:
            tick.update_wait_state(owner, **{field: MergedManifest(end, output)})
        return
    for row in waiters:
        if missing := parse_task_numbers(output):
            record_missing(tick, row, helper, missing, "")
        elif helper.state is TaskState.SUCCEEDED or helper.state in COUNTS_AS_FAILED:
            message = f"the outputs of its upstream tasks cannot be listed: {helper.message or 'the worker has failed'}"
            tick.fail(row, FailureCause.ERROR, message)
