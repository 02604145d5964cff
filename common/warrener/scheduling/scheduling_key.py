"""The profile of a ready task: all that could block it besides its limits and its own site.

The profile is a part of the task's line. So if the first task of a line is blocked, the others are as well, and no
blocked task hides one that could start. A plain task has the empty profile: its lane has one line until more are
needed.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, NamedTuple

from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.scheduling.placement.resources import ONE_SLOT, Amounts

_LETTERS = "pcnasrowjmd"


class Profile(NamedTuple):
    """A profile. The names of owner, workflow and project are there only while the deployment tells them apart."""

    priority: int = DEFAULT_PRIORITY
    task_class: str = ""
    need: Amounts = ONE_SLOT
    asks: str = ""
    """A digest of its requirements."""
    run_site: str = ""
    run: str = ""
    """Its run, if its place depends on those of the run's other tasks."""
    owner: str = ""
    workflow: str = ""
    project: str = ""
    marks: str = ""
    """A letter for each further circumstance, such as limits that it keeps already."""
    has_deadline: bool = False

    @property
    def tier(self) -> int:
        """The priority as the floor sees it: tasks with a deadline go before the others of their priority."""
        return 2 * self.priority + self.has_deadline


PLAIN = Profile()


@lru_cache(maxsize=32_768)
def profile_text(profile: Profile) -> str:
    """Write a profile as one word: `p9;curgent;n4.0.0.1`."""
    return ";".join(
        letter + _written(value)
        for letter, value, usual in zip(_LETTERS, profile, PLAIN, strict=True)
        if value != usual
    )


def _written(value: object) -> str:
    if isinstance(value, tuple):
        return ".".join(map(str, value))
    return "" if value is True else str(value)


@lru_cache(maxsize=32_768)
def read_profile(text: str) -> Profile:
    """Read a profile. A damaged one is plain: the scheduler makes it anew when the task has its turn."""
    try:
        said: dict[str, Any] = {Profile._fields[_LETTERS.index(part[0])]: part[1:] for part in text.split(";") if part}
        need = Amounts(*map(int, said.pop("need", "1").split(".")))
        said["has_deadline"] = "has_deadline" in said
        return Profile(priority=int(said.pop("priority", DEFAULT_PRIORITY)), need=need, **said)
    except (ValueError, TypeError):
        return PLAIN
