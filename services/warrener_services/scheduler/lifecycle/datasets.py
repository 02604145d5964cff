"""The products of tasks: promised when a task is made, and announced in the transaction of its success."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import compact
from warrener.core.task_states import FINAL, Move, State
from warrener.db.rows.events import ANY, About
from warrener.db.rows.tasks import TaskRow
from warrener.events.rendering import product_of, text_of
from warrener.events.topics import place_of, task_name
from warrener.workflow.planning.unresolved_spec import context_of
from warrener.workflow.templates.compiler import compile_template
from warrener.workflow.templates.filters import Budget
from warrener_services.scheduler.lifecycle.waits import has_kept_key, packed_of, runs_around
from warrener_services.scheduler.tick.tick import Tick


def promise(tick: Tick, row: TaskRow) -> None:
    """Tell the dispatcher which partitions a task will make, so that their waiters lend its run their urgency."""
    if "dispatched" not in row.policy or row.parent is not None or row.state in FINAL:
        return
    packed, places = packed_of(row), []
    for one in (*packed["data"].get("produces", ()), *packed.get("item_data", {}).get("produces", ())):
        path = f"{one['dataset'].partition('/')[0]}/{ANY}"  # if it depends on an output, or there is no time for it
        if tick.cpu.allows(row):
            with tick.cpu.step(row), suppress(ValueError):
                budget = Budget(work=tick.effort())
                path = text_of(compile_template(one["dataset"]), context_of(packed, {}), budget, "dataset")
        places.append(place_of(row.project, path))
    if places:
        tick.memo(About.PROMISE, task_name(row.ref), compact(places))


def succeed(tick: Tick, row: TaskRow, how: Move, **fields: Any) -> None:
    """Let a task succeed by its work. It fails instead if its products cannot be named."""
    if "dispatched" in row.policy:
        try:
            packed = packed_of(row)
            notes = _hand_over(tick, row, packed, fields.get("output") or "null")
            if "defer" in packed["data"] and how is Move.SUCCEED and "errand" not in packed["passed"]:
                notes.append("it has not asked to be deferred, as `warrener defer` does")
            if notes:
                fields["message"] = f"note: {notes[0]}"
        except TaskFailed as error:
            how = Move.CONFIRM_CANCEL if row.state is State.CANCELLING else Move.FAIL
            fields |= {"cause": Cause.TEMPLATE, "message": f"task '{row.name}', {error}", "output": None}
    tick.move(row, how, **fields)


def _hand_over(tick: Tick, row: TaskRow, packed: Mapping[str, Any], output: str) -> list[str]:
    """Tell the dispatcher of products and results; return a sentence for each check that has not passed."""
    made = []
    if products := packed["data"].get("produces"):
        context = {
            **context_of(packed, tick.ends_of(row.run, packed)),
            "output": json.loads(output),
            "attempt": row.attempt,
        }
        root, budget = runs_around(tick, row.run)[-1], Budget(work=tick.effort())
        maker = {
            "by": f"workflow {root.workflow}",
            "run": row.run,
            "root": root.id,
            "task": row.name,
            "attempt": row.attempt,
        }
        made = [{**maker, **product_of(one, context, budget, f"produces[{n}]")} for n, one in enumerate(products)]
        tick.memo(About.PRODUCED, row.project, compact(made))
    if "leads" in packed["passed"] and has_kept_key(tick, row, packed):
        tick.memo(About.MADE, task_name(row.ref), compact({"output": output, "attempt": row.attempt}))
    checks = sorted((result, one["dataset"], name) for one in made for name, result in one["checks"].items())
    return [
        f"the check {name} {'blocks' if result == 'failed' else 'warns of'} {path}"
        for result, path, name in checks
        if result != "passed"
    ]
