"""The profile of a ready task: all that could block it besides its limits and its own site.

The profile is a part of the task's line. So if the first task of a line is blocked, the others are as well, and no
blocked task hides one that could start. A plain task has the empty profile: its lane has one line until more are
needed.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, NamedTuple

from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.scheduling.placement.resources import ONE_SLOT, ResourceVector

_FIELD_CODES = "pcnasrowjmd"


class SchedulingKey(NamedTuple):
    """A profile. The names of owner, workflow and project are there only while the deployment tells them apart."""

    priority: int = DEFAULT_PRIORITY
    task_class: str = ""
    need: ResourceVector = ONE_SLOT
    requirements_digest: str = ""
    """A digest of its requirements."""
    run_site: str = ""
    run: str = ""
    """Its run, if its place depends on those of the run's other tasks."""
    owner: str = ""
    workflow: str = ""
    project: str = ""
    flags: str = ""
    """A letter for each further circumstance, such as limits that it keeps already."""
    has_deadline: bool = False

    @property
    def tier(self) -> int:
        """The priority as the floor sees it: tasks with a deadline go before the others of their priority."""
        return 2 * self.priority + self.has_deadline


DEFAULT_SCHEDULING_KEY = SchedulingKey()


@lru_cache(maxsize=32_768)
def format_scheduling_key(key: SchedulingKey) -> str:
    """Write a profile as one word: `p9;curgent;n4.0.0.1`."""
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
    """Read a profile. A damaged one is plain: the scheduler makes it anew when the task has its turn."""
    try:
        values: dict[str, Any] = {
            SchedulingKey._fields[_FIELD_CODES.index(part[0])]: part[1:] for part in text.split(";") if part
        }
        need = ResourceVector(*map(int, values.pop("need", "1").split(".")))
        values["has_deadline"] = "has_deadline" in values
        return SchedulingKey(priority=int(values.pop("priority", DEFAULT_PRIORITY)), need=need, **values)
    except (ValueError, TypeError):
        return DEFAULT_SCHEDULING_KEY
