"""The in-memory state of open maps, that is, `for_each` tasks whose items have not all finished."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from warrener.formats.json_utils import Json, dump_json
from warrener.model.ids import RunId, TaskRef
from warrener.scheduling.maps import MapPolicy
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflows.planning.item_builder import Steps
from warrener.workflows.planning.map_items import ItemChunk, MapItem
from warrener.workflows.planning.unresolved_spec import TaskResults
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.map_tasks import MapTaskRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.item_pipelines import PipelineStep
from warrener_services.control_plane.rules.stored_spec import StoredSpec


@dataclass(frozen=True)
class MapItemTemplate:
    """A map's own task row, and the data that all of its items share."""

    task: TaskRow
    policy: TaskPolicy
    unresolved_spec: Mapping[str, Any]
    upstream_results: TaskResults
    followers: int = 0
    """The number of maps that follow this map item by item."""
    may_read_tasks: bool = True
    """Whether a template or an expression of the map may use the results of tasks."""
    pipeline_step: PipelineStep | None = None
    """The map's place in a pipeline, which orders its items."""

    @cached_property
    def _field_texts(self) -> dict[int, str]:
        """The JSON of each field of the map's spec, by the identity of its value."""
        return {id(value): dump_json(value) for name, value in self.unresolved_spec.items() if name != "for_each"}

    def store_spec(self, spec: Mapping[str, Json]) -> StoredSpec:
        """Return the stored form of an item's spec, without encoding again what it shares with that of the map."""
        known = self._field_texts
        fields = [f'"{name}":{known.get(id(value)) or dump_json(value)}' for name, value in spec.items()]
        return StoredSpec(f"{{{','.join(fields)}}}")

    @property
    def is_cached(self) -> bool:
        """Whether the items look up their results in the cache."""
        return "cache" in self.unresolved_spec.get("item_data", ())

    def may_read(self, followed: str) -> bool:
        """Return whether the templates or the cache key of an item may use the result of the item that it follows."""
        return (
            not self.is_cached
            or self.may_read_tasks
            or followed in self.unresolved_spec["item_data"]["cache"].get("after", ())
        )


@dataclass(slots=True)
class ActiveMap:
    """The in-memory state of a map (a `for_each` task) that has started but not finished.

    `items` is the loaded part of its item list, starting at index `items_offset`.
    """

    row: MapTaskRow
    policy: MapPolicy = field(default_factory=MapPolicy)
    template: MapItemTemplate | None = None
    """Loaded from the database when the next items are started."""
    items_offset: int = 0
    items: list[MapItem] = field(default_factory=list)
    builder: Steps[tuple[int, list[ItemChunk]]] | None = None
    """Builds its list, and returns the number of items and their chunks. Another scheduler would start over."""
    notes: list[str] = field(default_factory=list)
    """What the builder has skipped in the map's tables."""
    last_item: TaskRow | None = None
    """The most recently created item."""
    precheck_count: int = 0
    """The number of leading items that have been considered for a precheck (see `lifecycle/reuse/prechecks.py`)."""
    awaited_helpers: set[int] = field(default_factory=set)
    """The tasks that examine the inputs of its next items. No item is added until they have finished."""
    is_cancelling: bool = False
    """Whether the map was cancelled, and will finish when its active items have."""


@dataclass(slots=True)
class ActiveMaps:
    """The open maps in this scheduler's shards, with a queue of the *pending* maps, which may be able to advance."""

    _known: dict[TaskRef, ActiveMap] = field(default_factory=dict)
    _waiting: dict[TaskRef, None] = field(default_factory=dict)
    recent_rows: dict[TaskRef, MapTaskRow] = field(default_factory=dict)
    """The rows that were saved most recently. Each item needs those of its finished upstream maps."""

    def load(self, tx: Transaction, shards: Collection[int]) -> None:
        """Load the open maps of these shards. All of them are pending, because they may be able to advance."""
        for row in tx.maps.list_open(shards):
            self.add(ActiveMap(row))

    def get(self, ref: TaskRef) -> ActiveMap | None:
        return self._known.get(ref)

    def add(self, active_map: ActiveMap) -> None:
        """Add a map, and queue it to be checked for items that can start."""
        self._known[active_map.row.ref] = active_map
        self._waiting[active_map.row.ref] = None

    def mark_pending(self, ref: TaskRef) -> None:
        """Queue a map to be checked, so that it soon starts more items or finishes."""
        if ref in self._known:
            self._waiting[ref] = None

    def mark_pending_first(self, refs: list[TaskRef]) -> None:
        """Move postponed maps to the front of the queue of maps to check."""
        if refs:
            self._waiting = dict.fromkeys(refs) | self._waiting

    def mark_all_pending(self, run: RunId, *, other_than: TaskRef | None = None) -> None:
        """Queue the maps of a run to be checked for items that can start."""
        self._waiting.update((ref, None) for ref in self._known if ref.run == run and ref != other_than)

    def invalidate_templates(self, run: RunId) -> None:
        """Discard the item templates of a run's maps after their priority has changed."""
        for ref, active_map in self._known.items():
            if ref.run == run:
                active_map.template = None
                self._waiting[ref] = None

    def pop_pending(self) -> ActiveMap | None:
        """Remove and return the next map to check for items that can start, or None if there is none."""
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
