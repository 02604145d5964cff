"""Open maps: tasks that run once for each item, while their items go on."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json
from warrener.db.rows.maps import MapRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.maps import Bounds
from warrener.workflow.planning.unresolved_spec import Ends


@dataclass(frozen=True, slots=True)
class Pattern:
    """The map's own task, and what its items have in common."""

    task: TaskRow
    policy: str
    packed: dict[str, Any]
    ends: Ends
    followers: int = 0
    """How many maps follow its items, each by itself."""


@dataclass(slots=True)
class OpenMap:
    """A map, and the items at hand: those from `begins` on."""

    row: MapRow
    bounds: Bounds = field(default_factory=Bounds)
    pattern: Pattern | None = None
    """Read from the store when the next items are begun."""
    begins: int = 0
    items: list[Json] = field(default_factory=list)
    last: TaskRow | None = None
    """The item that was made last."""
    stops: bool = False
    """Whether it was cancelled, and ends with the items that are still at work."""
    ended_by_items: bool = False
    """Whether its items decided its end, as opposed to its dependencies. It then keeps them."""


@dataclass(slots=True)
class OpenMaps:
    """The open maps of our shards, and those that may begin further items."""

    _known: dict[TaskRef, OpenMap] = field(default_factory=dict)
    _waiting: dict[TaskRef, None] = field(default_factory=dict)

    def get(self, ref: TaskRef) -> OpenMap | None:
        return self._known.get(ref)

    def add(self, one: OpenMap) -> None:
        """Add a map, whose items can begin."""
        self._known[one.row.ref] = one
        self._waiting[one.row.ref] = None

    def look_at(self, ref: TaskRef) -> None:
        """Let a map begin further items soon, or end."""
        if ref in self._known:
            self._waiting[ref] = None

    def look_at_first(self, refs: list[TaskRef]) -> None:
        """Queue maps that have missed their turn before all others."""
        if refs:
            self._waiting = dict.fromkeys(refs) | self._waiting

    def look_at_all(self, run: RunId | None = None) -> None:
        """Let all maps begin further items, or those of one run."""
        self._waiting.update((ref, None) for ref in self._known if run in (None, ref.run))

    def read_anew(self, run: RunId) -> None:
        """Forget what the items of a run's maps have in common: the run was revised."""
        for ref, one in self._known.items():
            if ref.run == run:
                one.pattern = None
                self._waiting[ref] = None

    def to_look_at(self) -> OpenMap | None:
        """Take out the next map that may begin further items; None if there is none."""
        while self._waiting:
            ref = next(iter(self._waiting))
            del self._waiting[ref]
            if (one := self._known.get(ref)) is not None:
                return one
        return None

    def remove(self, ref: TaskRef) -> OpenMap | None:
        return self._known.pop(ref, None)

    def __bool__(self) -> bool:
        return bool(self._waiting)
