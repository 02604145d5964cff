"""The rows of the dispatcher that ticks go by: circuits and subscriptions, read once a second."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime

from warrener.dispatch.subscriptions import EventFilter
from warrener.ids import AttemptRef
from warrener.rules.data.circuits import Circuit


@dataclass(slots=True)
class DispatchNews:
    """`probed`: the `try_at` of each circuit when we last sent a probe; `asked`: when we last asked for one.

    A subscription has a name and a project.
    """

    circuits: dict[str, Circuit] = field(default_factory=dict)
    probed: dict[str, datetime | None] = field(default_factory=dict)
    asked: dict[str, datetime | None] = field(default_factory=dict)
    knocking: dict[AttemptRef, str] = field(default_factory=dict)
    """Attempts that try an unreachable target by themselves, with its circuit; it needs no other probe."""
    subscriptions: Sequence[tuple[str, str, EventFilter]] = ()
    read_at: datetime | None = None
    is_woken: bool = True
    """Whether the store may have wakeups."""
    is_called: bool = False
    """Whether another program has work for the dispatcher."""
