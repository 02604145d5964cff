"""Bodies: what the orders of a task's attempts say, where they differ from one another.

A further try may have more time, or more memory, than the last one, which had too little, or other parameters.
Templates with `attempt` are filled in for each attempt. Nothing of it is stored: the attempts in the store say how the
tries have failed, and the templates stay in the task's row. So every attempt can be explained afterwards, and other
tasks pay nothing.

Sections whose templates are filled in late: once for all attempts of a task, or anew for each.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from types import MappingProxyType

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json, compact
from warrener.core.sizes import binary_size_text
from warrener.db.rows.tasks import TaskRow, failed_tries
from warrener.messages.heartbeats import resources_of
from warrener.scheduling.placement.resources import MIB
from warrener.scheduling.retries import GROWS, Failure, Grown, names_of
from warrener.workflow.planning.plan import too_long
from warrener.workflow.planning.unresolved_spec import memory_bytes, rendered, with_memory
from warrener.workflow.spec.policy import policy_of
from warrener_services.scheduler.tick.tick import Tick


def section_for(tick: Tick, row: TaskRow, attempt: int, changed: Mapping[str, Json] = MappingProxyType({})) -> str:
    """Fill in a section's templates for an attempt; raises TaskFailed(TEMPLATE).

    `changed` are parameters that the attempt has instead of the run's.
    """
    packed = json.loads(row.section)
    ends = tick.ends_of(row.run, packed)
    return written(row, rendered(packed, ends, attempt=attempt, changed=changed, work=tick.effort()))


def written(row: TaskRow, body: dict[str, Json]) -> str:
    """Write a section that was filled in late; raises TaskFailed if it is too long for an order."""
    section = compact(body)
    if refusal := too_long(section):
        raise TaskFailed(Cause.TEMPLATE, f"task '{row.name}', with everything filled in: {refusal}")
    return section


def body_of(tick: Tick, row: TaskRow, attempt: int) -> str:
    """Return the section of a task's present or next attempt; raises TaskFailed if its templates are at fault."""
    section = _rendered(tick, row, attempt)
    if not row.tries or not _grows(row, "memory"):
        return section
    return compact(with_memory(json.loads(section), policy_of(row.policy).retry, _failed(tick, row)))


def policy_for(tick: Tick, row: TaskRow) -> str:
    """Return the policy of a task with the timeout of its present try."""
    policy = policy_of(row.policy)
    if not row.tries or policy.timeout_s is None or not _grows(row, "timeout"):
        return row.policy
    timeout_s = policy.retry.amount("timeout", policy.timeout_s, _failed(tick, row)) or policy.timeout_s
    return policy.model_copy(update={"timeout_s": timeout_s}).model_dump_json(exclude_defaults=True)


def next_body(tick: Tick, row: TaskRow) -> str:
    """Return the section of a task's next attempt; raises TaskFailed if its templates cannot be filled in."""
    return _rendered(tick, row, tick.terms.next_attempt(row))


def fault_of_next(tick: Tick, row: TaskRow) -> str | None:
    """Return why the templates of a ready task cannot be filled in for its next attempt; None if they can."""
    try:
        next_body(tick, row)
    except TaskFailed as error:
        return str(error)
    return None


def outgrown(tick: Tick, row: TaskRow, cause: str) -> str | None:
    """Return why another try is useless, as it could have no more than the last one; None if it can."""
    what, policy = GROWS.get(cause), policy_of(row.policy)
    if what is None or not _grows(row, what):
        return None
    first = policy.timeout_s if what == "timeout" else memory_bytes(json.loads(_rendered(tick, row, row.attempt)))
    if first is None:
        return None
    grown = policy.retry.amount(what, first, (*_failed(tick, row), names_of(cause)))
    if grown is None:
        return f"it is not tried again, because its {what} cannot grow any more"
    sizes = [resources_of(one.has, is_elsewhere=one.outlives).memory_mib for one in tick.book.fleet.known_of(row.lane)]
    if what == "memory" and sizes and grown > max(sizes) * MIB:
        return f"it is not tried again, because no worker has {binary_size_text(int(grown))} of memory"
    return None


def _rendered(tick: Tick, row: TaskRow, attempt: int) -> str:
    """Return the section of an attempt; within a tick, its templates are filled in once."""
    if not row.templated:
        return row.section
    key = (row.ref, attempt)
    if key not in tick.bodies:
        retry = policy_of(row.policy).retry
        changed = retry.changed(_failed(tick, row)) if retry.change and row.tries else {}
        with tick.cpu.step(row):
            tick.bodies[key] = section_for(tick, row, attempt, changed)
    return tick.bodies[key]


def _grows(row: TaskRow, what: Grown) -> bool:
    grow = policy_of(row.policy).retry.grow
    return grow is not None and (grow.memory if what == "memory" else grow.timeout) is not None


def _failed(tick: Tick, row: TaskRow) -> Sequence[Failure]:
    fresh = tick.retried.get(row.ref)  # the store does not know it yet
    return failed_tries(row, [*tick.tx.tasks.attempts(row.ref), *([] if fresh is None else [fresh])])
