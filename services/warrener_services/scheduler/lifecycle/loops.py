"""Repeating: a task begins again, with its last output, until its condition holds."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json, compact
from warrener.core.task_states import Move, State
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.planning.unresolved_spec import is_done
from warrener.workflow.spec.control_flow import FIRST
from warrener.workflow.spec.policy import is_said, policy_of
from warrener_services.scheduler.lifecycle.map_readers import is_reader, keep_page
from warrener_services.scheduler.lifecycle.waits import as_approved
from warrener_services.scheduler.tick.tick import Tick

_SOON = timedelta(seconds=1)
"""When a job that asks to be continued begins again: one that does so at once must not keep a scheduler busy."""


def begins_again(tick: Tick, row: TaskRow, output: str) -> bool:
    """Let a task that worked once more begin again, or fail, if it has `repeat`; return False if it is done."""
    if not is_said(row.policy, "repeats"):
        return False
    if is_reader(row):
        keep_page(tick, row, output)
        return True
    packed, problem = json.loads(row.section), None
    last = packed["item"]["iteration"] >= packed["repeat"]["max"]
    done = last and packed["repeat"]["until"] is None
    try:
        ends = tick.ends_of(row.run, packed)
        done = done or is_done(packed, ends, json.loads(output), work=tick.effort())
    except TaskFailed as error:
        problem = str(error)
    if done:
        return False
    if row.state is State.CANCELLING:
        tick.move(row, Move.CONFIRM_CANCEL, cause=Cause.CANCELLED)
    elif problem is not None:
        tick.move(row, Move.FAIL, cause=Cause.TEMPLATE, message=problem)
    elif last:
        says = f"after {packed['repeat']['max']:,} iterations this does not hold: {packed['repeat']['until']}"
        tick.move(row, Move.FAIL, cause=Cause.ERROR, message=says, output=None)
    else:
        _begin_next(tick, row, packed, json.loads(output))
    return True


def asks_to_go_on(tick: Tick, row: TaskRow, exit_code: int | None) -> bool:
    """Let a job that has saved its state go on with another attempt, if its exit code asks for that."""
    if exit_code is None or not is_said(row.policy, "continue_exit") or row.state is State.CANCELLING:
        return False
    if exit_code != policy_of(row.policy).continue_exit:
        return False
    tick.end_attempt(row, Move.REPEAT, None, "it has saved its state, and goes on", exit_code)
    tick.move(
        row, Move.REPEAT, due_at=tick.now + _SOON, worker=None, boot=None, ordered_at=None, started_at=None,
        cause=as_approved(row), message=None, exit_code=None,
    )  # fmt: skip
    return True


def begin_anew(tick: Tick, row: TaskRow) -> None:
    """Let a task with `repeat` that a person runs again begin with its first iteration."""
    packed = json.loads(row.section)
    tick.rewrite(row, compact({**packed, "item": {**packed["item"], **FIRST}}), templated=True)
    tick.start_over(row)


def _begin_next(tick: Tick, row: TaskRow, packed: dict[str, Any], output: Json) -> None:
    iteration = packed["item"]["iteration"]
    packed = {**packed, "item": {**packed["item"], "iteration": iteration + 1, "former": output}}
    packed.get("passed", {}).pop("met", None)  # its conditions may name the iteration
    tick.end_attempt(row, Move.REPEAT, None, f"iteration {iteration:,}", row.exit_code)
    tick.move(
        row, Move.REPEAT, due_at=tick.now + timedelta(seconds=packed["repeat"]["delay_s"]), tries=0, worker=None,
        boot=None, ordered_at=None, started_at=None, cause=as_approved(row), message=None, exit_code=None,
    )  # fmt: skip
    tick.rewrite(row, compact(packed), templated=True)
    tick.start_over(row)
