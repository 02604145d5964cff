"""The state of the events that flow through one gateway: in from sources, and out to watchers."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field


@dataclass(slots=True)
class Inflow:
    """The intake of one source. It has one turn at a time, so it cannot crowd out another one."""

    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    waiting: int = 0
    free_s: float = 0.0
    """When its rate has made up for the events so far, on the loop's clock."""


@dataclass(slots=True)
class Flows:
    """`changed`: sources or subscriptions have changed. `listeners`: the requests that wait for events."""

    inflows: dict[str, Inflow] = field(default_factory=lambda: defaultdict(Inflow))
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    listeners: int = 0
    are_closed: bool = False
