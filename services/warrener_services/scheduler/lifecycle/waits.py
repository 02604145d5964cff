"""Defers tasks until the event processor wakes them: for `awaits` conditions, or for `defer`.

`warrener.scheduling.wait_state` describes the steps, and the state that a task keeps between them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from warrener.core.ids import TaskRef, new_token
from warrener.core.json_utils import dump_json
from warrener.core.task_states import DeferredWaitType, TaskTransition
from warrener.db.rows.events import EventProcessorInboxType
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import compute_short_digest, format_wait_name
from warrener.events.wait_conditions import Condition, dump_conditions
from warrener.scheduling.wait_state import LastAwaitRecord
from warrener.workflows.planning.unresolved_spec import (
    TaskResults,
    build_context,
)
from warrener_services.scheduler.events.data_templates import describe_conditions, render_conditions
from warrener_services.scheduler.tick.tick import Tick

_MAX_DEFER_TOKENS = 20


def is_blocked(row: TaskRow) -> bool:
    """Return whether an unstarted task is waiting for its `awaits` conditions, the cache or upstream files."""
    return row.wait_type in (DeferredWaitType.AWAITS, DeferredWaitType.CACHE, DeferredWaitType.FILES)


def start_wait(
    tick: Tick, row: TaskRow, wait_type: DeferredWaitType, conditions: Sequence[Condition], *, ticket: str | None = None
) -> None:
    """Defer a task, and send its conditions to the event processor. Pass `ticket` to resume or share a wait."""
    ticket = ticket or new_token(tick.config.rng)
    fields = {
        "run": row.run,
        "n": row.n,
        "project": row.project,
        "ticket": ticket,
        "conditions": dump_conditions(conditions),
        "owner": row.owner,
    }
    if wait_type is DeferredWaitType.AWAITS and row.wait_state.last_await is not None:
        fields["at"] = row.wait_state.last_await.started_at.isoformat()
    tick.update_wait_state(row, ticket=ticket)
    message = describe_conditions(conditions)
    tick.transition(
        row, TaskTransition.DEFER, wait_type=wait_type, cause=None, message=message, due_at=None, instance_id=None
    )
    tick.add_inbox_item(EventProcessorInboxType.WAIT, format_wait_name(row.ref, wait_type), dump_json(fields))


def check_awaits(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any], results: TaskResults) -> bool:
    """Return whether a task's `awaits` conditions are met, and defer the task if they are not.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if a condition cannot be rendered.
    """
    if "awaits" not in unresolved_spec.get("data", ()) or row.wait_state.conditions_met:
        return True
    run = tick.runs.read(row.run)
    awaits = unresolved_spec["data"]["awaits"]
    conditions = render_conditions(awaits, build_context(unresolved_spec, results), run)
    last = row.wait_state.last_await
    digest = compute_short_digest(dump_conditions(conditions))
    if last is None or last.digest != digest:
        last = LastAwaitRecord(digest, tick.now)
        tick.update_wait_state(row, last_await=last)
    elif last.is_met:
        tick.update_wait_state(row, conditions_met=True)
        return True
    ticket = tick.tasks.await_tickets.setdefault((row.run, last), new_token(tick.config.rng))
    start_wait(tick, row, DeferredWaitType.AWAITS, conditions, ticket=ticket)
    if row.parent is not None:  # A waiting item occupies no slot, and the conditions of later items may already be met.
        tick.state.maps.mark_pending(TaskRef(row.run, row.parent))
        tick.state.schedule_poll(tick.now)
    return False


def assign_defer_token(tick: Tick, row: TaskRow) -> None:
    """Create the callback token with which a `defer` task can be completed later, if its current try has none yet.

    Each try gets its own token. An attempt that replaces a lost one reuses the token.
    """
    state = row.wait_state
    if row.policy.uses_events and state.token_tries != row.tries and row.spec.defer is not None:
        token = f"{row.run}.{row.n}.{tick.config.rng.getrandbits(128):032x}"
        tokens = (*state.defer_tokens, token)[-_MAX_DEFER_TOKENS:]
        tick.update_wait_state(row, token_tries=row.tries, defer_tokens=tokens)
