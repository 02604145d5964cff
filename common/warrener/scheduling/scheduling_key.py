"""The scheduling key of a ready task, which holds everything that could block it except its limits and its own site.

The key is part of the name of the task's ready queue. If the first task in a ready queue is blocked, the others are
therefore blocked too, and a blocked task never hides one that could start. An ordinary task has the default key, so a
task queue has a single ready queue until more are needed.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, NamedTuple

from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.scheduling.placement.resources import ONE_SLOT, ResourceVector

_FIELD_CODES = "pcnasrowjmd"


class SchedulingKey(NamedTuple):
    """The properties that select a task's ready queue.

    `owner`, `workflow` and `project` are set only while a fair share, a dedicated worker or a pause depends on them.
    """

    priority: int = DEFAULT_PRIORITY
    task_class: str = ""
    need: ResourceVector = ONE_SLOT
    requirements_digest: str = ""
    """A digest of the task's placement constraints."""
    run_site: str = ""
    run: str = ""
    """The task's run, if its placement depends on where the run's other tasks are."""
    owner: str = ""
    workflow: str = ""
    project: str = ""
    flags: str = ""
    """One character for each additional property, such as a limit that the task already retains."""
    has_deadline: bool = False

    @property
    def tier(self) -> int:
        """The priority for the starvation guard, in which tasks with a deadline rank above their peers."""
        return 2 * self.priority + self.has_deadline


DEFAULT_SCHEDULING_KEY = SchedulingKey()


@lru_cache(maxsize=32_768)
def format_scheduling_key(key: SchedulingKey) -> str:
    """Serialize a scheduling key to one string, such as `p9;curgent;n4.0.0.1`."""
    return ";".join(
        code + _format_value(value)
        for code, value, default in zip(_FIELD_CODES, key, DEFAULT_SCHEDULING_KEY, strict=True)
        if value != default
    )


def _format_value(value: object) -> str:
    if isinstance(value, tuple):
        return ".".join(map(str, value))
    return "" if value is True else str(value)


@lru_cache(maxsize=32_768)
def parse_scheduling_key(text: str) -> SchedulingKey:
    """Parse a serialized scheduling key.

    A corrupt key is parsed as the default key. The scheduler recomputes it when the task reaches the front of its
    queue.
    """
    try:
        values: dict[str, Any] = {
            SchedulingKey._fields[_FIELD_CODES.index(part[0])]: part[1:] for part in text.split(";") if part
        }
        need = ResourceVector(*map(int, values.pop("need", "1").split(".")))
        values["has_deadline"] = "has_deadline" in values
        return SchedulingKey(priority=int(values.pop("priority", DEFAULT_PRIORITY)), need=need, **values)
    except (ValueError, TypeError):
        return DEFAULT_SCHEDULING_KEY
