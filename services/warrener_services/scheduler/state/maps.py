"""Open maps: tasks that run once for each item, while their items go on."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json
from warrener.db.rows.maps import MapRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.maps import MapPolicy
from warrener.workflow.planning.unresolved_spec import TaskResults


@dataclass(frozen=True, slots=True)
class MapItemTemplate:
    """The map's own task, and what its items have in common."""

    task: TaskRow
    policy: str
    unresolved_spec: dict[str, Any]
    upstream_results: TaskResults
    followers: int = 0
    """How many maps follow its items, each by itself."""


@dataclass(slots=True)
class ActiveMap:
    """A map, and the items at hand: those from `begins` on."""

    row: MapRow
    policy: MapPolicy = field(default_factory=MapPolicy)
    template: MapItemTemplate | None = None
    """Read from the store when the next items are begun."""
    items_offset: int = 0
    items: list[Json] = field(default_factory=list)
    last_item: TaskRow | None = None
    """The item that was made last."""
    is_cancelling: bool = False
    """Whether it was cancelled, and ends with the items that are still at work."""
    ended_by_items: bool = False
    """Whether its items decided its end, as opposed to its dependencies. It then keeps them."""


@dataclass(slots=True)
class ActiveMaps:
    """The open maps of our shards, and those that may begin further items."""

    _known: dict[TaskRef, ActiveMap] = field(default_factory=dict)
    _waiting: dict[TaskRef, None] = field(default_factory=dict)

    def get(self, ref: TaskRef) -> ActiveMap | None:
        return self._known.get(ref)

    def add(self, active_map: ActiveMap) -> None:
        """Add a map, whose items can begin."""
        self._known[active_map.row.ref] = active_map
        self._waiting[active_map.row.ref] = None

    def mark_pending(self, ref: TaskRef) -> None:
        """Let a map begin further items soon, or end."""
        if ref in self._known:
            self._waiting[ref] = None

    def mark_pending_first(self, refs: list[TaskRef]) -> None:
        """Queue maps that have missed their turn before all others."""
        if refs:
            self._waiting = dict.fromkeys(refs) | self._waiting

    def mark_all_pending(self, run: RunId | None = None) -> None:
        """Let all maps begin further items, or those of one run."""
        self._waiting.update((ref, None) for ref in self._known if run in (None, ref.run))

    def invalidate_templates(self, run: RunId) -> None:
        """Forget what the items of a run's maps have in common: the run was revised."""
        for ref, active_map in self._known.items():
            if ref.run == run:
                active_map.template = None
                self._waiting[ref] = None

    def pop_pending(self) -> ActiveMap | None:
        """Take out the next map that may begin further items; None if there is none."""
        while self._waiting:
            ref = next(iter(self._waiting))
            del self._waiting[ref]
            if (active_map := self._known.get(ref)) is not None:
                return active_map
        return None

    def remove(self, ref: TaskRef) -> ActiveMap | None:
        return self._known.pop(ref, None)

    def __bool__(self) -> bool:
        return bool(self._waiting)
