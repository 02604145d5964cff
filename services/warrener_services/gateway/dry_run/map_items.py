"""Lists the items that a map would have."""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import Iterable, Mapping, Sequence

from warrener.core.cpu_limit import MAX_LONG_STEP_S, CpuTimeLimit
from warrener.formats.json_utils import Json
from warrener.messages.files import Layer
from warrener.messages.run_files import (
    ListItems,
)
from warrener.workflows.planning.item_builder import build_items
from warrener.workflows.planning.map_items import (
    ITEM_SOURCE_FIELDS,
    ListingPage,
    ListingSpec,
    MapItem,
    build_listing,
    chunk_built_items,
    parse_item_chunk,
)
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.planning.unresolved_spec import TaskResults, build_context
from warrener.workflows.spec.globs import to_star_pattern
from warrener_services.gateway.dry_run.context import DryRunContext
from warrener_services.gateway.dry_run.outcomes import Outcomes
from warrener_services.gateway.dry_run.paths import list_written_paths
from warrener_services.gateway.dry_run.predictions import ANY_FILE, NO_WORKER_REASON, Prediction, predict_failure
from warrener_services.gateway.dry_run.rendering import mentions_task
from warrener_services.gateway.dry_run.upstream_files import UpstreamFiles
from warrener_services.gateway.storage.site_files import NoWorkerError


def predict_unlisted(task: TaskPlan, name: str, reason: str) -> Prediction:
    """Return the prediction for a whole map whose items are not known."""
    writes = list_written_paths(task.kind, task.spec["template"], None)
    return Prediction(name, "unknown", reason, writes=writes)


class ItemLister:
    """Builds the items of maps, as far as their sources are known."""

    def __init__(self, dry_run: DryRunContext, outcomes: Outcomes, upstream: UpstreamFiles) -> None:
        self._dry_run = dry_run
        self._outcomes = outcomes
        self._upstream = upstream

    async def list_items(
        self, task: TaskPlan, name: str, results: TaskResults, pending: Mapping[str, Prediction]
    ) -> Sequence[MapItem] | Prediction:
        """Return the items of a map, or a prediction for the whole map if they are not known."""
        fields = task.spec["for_each"]
        context = build_context(task.spec, results)
        text = json.dumps([fields.get(field) for field in (*ITEM_SOURCE_FIELDS, "source", "key")])
        linked = next(
            (one for need, one in pending.items() if mentions_task(text, need)), self._outcomes.load_linked(fields)
        )
        if isinstance(linked, Prediction):
            return predict_unlisted(task, name, f"its items depend on {linked.name}")
        listed: Iterable[Json] | Prediction | None = None
        if "size" in fields:
            listed = (item for _, chunk in task.items for item in parse_item_chunk(chunk))
        elif "source" in fields:
            with CpuTimeLimit(self._dry_run.gateway.cpu_clock):
                listing = build_listing(task.spec, context, task.scheduling_key.task_queue)
            listed = await self._read_listing(task, name, listing)
        if isinstance(listed, Prediction):
            return listed
        steps = build_items(task.spec, context, linked, listed=listed)

        def build() -> list[MapItem]:
            try:
                while True:  # As in a scheduler, the limit is for each step, so that a long list does not exceed it.
                    with CpuTimeLimit(self._dry_run.gateway.cpu_clock, MAX_LONG_STEP_S):
                        next(steps)
            except StopIteration as stop:
                items: list[MapItem] = stop.value
            deque(chunk_built_items(items), maxlen=0)  # Check their size, as a scheduler will.
            return items

        return await asyncio.to_thread(build)

    async def _read_listing(self, task: TaskPlan, name: str, listing: ListingSpec) -> Sequence[Json] | Prediction:
        """Let a worker list the matches of a map's glob, or read its files."""
        source = listing.source
        files = self._dry_run.files
        layers: list[Layer] | Prediction = []
        if source.in_run and source.files:
            layers = self._upstream.list_layers(task, None, source.files)
        elif source.in_run:
            layers = self._upstream.list_layers_for_glob(task, to_star_pattern(source.pattern))
        if isinstance(layers, Prediction):
            return predict_unlisted(task, name, f"its items depend on {layers.name}")
        if self._upstream.may_files_appear(task) or isinstance(
            self._upstream.list_layers(task, None, [ANY_FILE]), Prediction
        ):
            listing = listing.model_copy(update={"table_map": None})
        entries = list[Json]()
        page = ListingPage(items=[], next=listing.cursor)
        while page.next is not None and len(entries) <= listing.max_items:
            try:
                action = ListItems(listing=listing.model_copy(update={"cursor": page.next}).to_payload())
                response = await files.request(
                    self._dry_run.near, task.scheduling_key.task_queue, action, layers=layers,
                    code_address=await files.sign_upload(source.code),
                )  # fmt: skip
            except NoWorkerError:
                return predict_unlisted(task, name, NO_WORKER_REASON)
            if response.page is None:
                if response.is_unreachable or self._upstream.may_files_appear(task):
                    return predict_unlisted(task, name, response.error)
                return predict_failure(name, response.error)
            page = ListingPage(**response.page)
            entries += page.items
        return listing.join_pages(entries)
