"""Defers tasks until the event processor wakes them: for `awaits` conditions, the result cache, or `defer`.

`warrener.scheduling.wait_state` describes the steps, and the state that a task keeps between them.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Mapping, Sequence
from typing import Any

from warrener.cache.cache_keys import (
    CacheKey,
    PickleScope,
    compute_cache_key,
    needs_input_digests,
    render_cached_spec,
)
from warrener.core.errors import TaskFailedError
from warrener.core.ids import RunId, TaskRef, new_token
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_states import DeferredWaitType, TaskFlag, TaskState, TaskTransition
from warrener.db.rows.events import EventProcessorInboxType
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import compute_short_digest, format_task_key, format_wait_name
from warrener.events.wait_conditions import Condition, dump_conditions
from warrener.scheduling.wait_state import CHECKING_CACHE, LastAwaitRecord
from warrener.workflows.planning.unresolved_spec import (
    TaskResults,
    build_context,
)
from warrener_services.scheduler.events.data_templates import describe_conditions, render_conditions
from warrener_services.scheduler.lifecycle.helper_tasks import load_task
from warrener_services.scheduler.lifecycle.upstream_files import get_dependency_graph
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
    message = CHECKING_CACHE if wait_type is DeferredWaitType.CACHE else describe_conditions(conditions)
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


def is_forced(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task must run even if its result is cached, because of `force` or a rerun."""
    return TaskFlag.FORCED in row.flags or bool(tick.runs.read(row.run).force)


def compute_task_key(
    tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any]
) -> tuple[dict[str, Json], CacheKey | None]:
    """Return the rendered spec of a cached task, and its cache key, or None if its inputs must be hashed first.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if a template cannot be rendered.
    """
    results = tick.get_upstream_results(row.run, unresolved_spec)
    state = row.wait_state
    with tick.cpu.step(row):
        body = render_cached_spec(unresolved_spec, results)
        if state.input_digest is None and needs_input_digests(unresolved_spec, body):
            return body, None
        return body, compute_cache_key(
            unresolved_spec,
            body,
            results,
            tick.runs.read(row.run),
            input_digest=state.input_digest or "",
            input_parts=state.input_parts or {},
            upstream=_load_upstream_tickets(tick, row, unresolved_spec),
        )


def _load_upstream_tickets(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the tickets of the results that the tasks in `cache.after` have computed or used, by task name.

    A map has one for each item that was not skipped. If a task follows the map item by item, only its own item counts.
    """
    if not (names := unresolved_spec["data"]["cache"].get("after")):
        return {}
    numbers = ChainMap(unresolved_spec["task_numbers"], get_dependency_graph(tick, row.run).numbers)
    tickets: dict[str, list[str]] = {}
    for name in names:
        if name not in numbers:  # The task is not stored yet, so it cannot have a result that is known elsewhere.
            tickets[name] = [format_task_key(row.ref)]
            continue
        ref = TaskRef(row.run, numbers[name])
        refs = [ref]
        if (map_row := tick.maps.get_row(ref)) is not None:
            refs = [TaskRef(row.run, n) for n in range(map_row.first, map_row.first + map_row.created)]
        rows = tick.tasks.load(refs).values()
        tickets[name] = [
            get_result_ticket(need) for need in rows if need.state is not TaskState.SKIPPED and not need.for_each
        ]
    return tickets


def get_result_ticket(row: TaskRow) -> str:
    """Return the ticket of a task's cache entry, or a value that no other run has if its result is not cached."""
    state = row.wait_state
    ticket = state.cache_hit.ticket if state.cache_hit else state.leader_ticket
    return ticket if ticket and row.state is TaskState.SUCCEEDED else str(row.attempt_ref)


def is_cache_key_unchanged(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any]) -> bool:
    """Return whether a task that has computed a cacheable result still has the cache key that it looked up.

    With `join: any`, another dependency may have finished since the lookup and changed the key.
    """
    if not unresolved_spec["task_numbers"]:
        return True
    try:
        _, key = compute_task_key(tick, row, unresolved_spec)
    except TaskFailedError:
        return False
    if key is None:
        return False
    return row.wait_state.cache_key in (key.digest, get_pickle_scope(tick, row.run).restrict(key).digest)


def get_pickle_scope(tick: Tick, run: RunId) -> PickleScope:
    """Return which pickles a run may load."""
    first = load_task(tick, run, 0)
    pool = first.pool if first is not None and first.policy.is_driver else ""
    return PickleScope(tick.runs.read(run).owner or "", pool)
