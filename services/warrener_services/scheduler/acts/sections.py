"""Sections whose templates are filled in late: once for all attempts of a task, or anew for each."""

from __future__ import annotations

import json
from collections.abc import Mapping
from types import MappingProxyType

from warrener.errors import Cause, TaskFailed
from warrener.store.tasks import TaskRow
from warrener.values.json_text import Json, compact
from warrener.workflows.packed import rendered
from warrener.workflows.planning import too_long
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
