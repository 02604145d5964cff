"""Share the renders of a live page among its viewers, and pace them. `web/live.py` has the HTTP side.

All viewers of one URL who are the same caller share a `LivePage`. It has no task of its own: the viewer that gets its
lock waits until a render is due and does it for everyone, and another viewer takes over if that one leaves. A page
keeps only its latest snapshot, and nothing is queued for a viewer. One that has the previous snapshot gets a patch, and
one that is new or has fallen behind gets the whole regions.

A new viewer waits for a render that began after it arrived. It therefore neither misses a change that was made after
its first HTML, nor sees an older state than that HTML has.

The interval of a page follows from the CPU time of its recent renders. The first render does not count, because it may
import modules, compile templates and fill caches. Time spent waiting adds at most `_MAX_REST_S`, because it is often a
wait for a core that is running jobs.

The events are `update` (see `Snapshot`), `heartbeat`, and `stopped`, which follows the final state at shutdown.
"""

from __future__ import annotations

import asyncio
import json
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Hashable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cached_property

from warrener_services.gateway.state.long_polling import ANY_RUN, RunChangeWaiter, RunChangeWaiterRegistry

MIN_INTERVAL_S = 0.4
"""The minimum time between the starts of two renders of a page."""
MAX_INTERVAL_S = 5.0
"""The longest time for which the shares delay a render, unless that would take more than `MAX_TOTAL_SHARE`."""
MAX_PAGE_SHARE = 0.05
"""The fraction of a core for the renders of one page."""
MAX_RUN_SHARE = 0.07
"""The same limit for all pages of one run together, such as its views and its tasks."""
MAX_TOTAL_SHARE = 0.25
"""The same limit for all pages together."""
IDLE_SHARE = 0.005
"""The fraction for a run's page while it gets no events. Events can be lost."""
MIN_IDLE_INTERVAL_S = 0.7
"""The interval of the other pages without events. They also show workers, alerts and schedules, which have none."""
MAX_IDLE_INTERVAL_S = 10.0
MAX_LIVE_AGE_S = MAX_IDLE_INTERVAL_S + 2
"""The age of a snapshot from which heartbeats say `is_delayed`, so that the browser does not call the page live."""
HEARTBEAT_INTERVAL_S = 5.0

_MAX_CONCURRENT_RENDERS = 2
_COST_SAMPLES = 5
_REST_FACTOR = 3
_MAX_REST_S = 1.0
"""After a render, a page rests for a multiple of the time that it took, because the database may have been working."""
_MIN_SEARCHED_PIECE_CHARS = 24

Patch = list[str | list[int]]
"""The pieces of an HTML text between its `<` characters. `[start, count]` stands for pieces of the previous text."""


def build_patch(old: str, new: str) -> Patch:
    """Describe a text in terms of its previous version, in linear time. The result is small, but not minimal."""
    old_pieces = old.split("<")
    # A short piece, such as `/td>`, occurs too often to tell where the texts match again.
    positions = {piece: index for index, piece in enumerate(old_pieces) if len(piece) >= _MIN_SEARCHED_PIECE_CHARS}
    patch: Patch = []
    expected = 0
    for piece in new.split("<"):
        is_expected = expected < len(old_pieces) and old_pieces[expected] == piece
        index = expected if is_expected else positions.get(piece)
        if index is None:
            patch.append(piece)
        elif patch and isinstance(last := patch[-1], list) and sum(last) == index:
            last[1] += 1
        else:
            patch.append([index, 1])
        expected = (expected if index is None else index) + 1
    return patch


@dataclass(frozen=True)
class Snapshot:
    """The result of rendering a page. Its fields are also those of the `update` event.

    Attributes:
        status: The HTTP status of the page. The other fields are empty unless it is 200.
        title: The title of the document.
        static_hash: The hash in the URLs of the static files. The browser reloads the page if it has changed.
        regions: The HTML of each region. In an event, this can be a `Patch`, and unchanged regions can be missing.
    """

    status: int
    title: str = ""
    static_hash: str = ""
    regions: Mapping[str, str] = field(default_factory=dict)

    @cached_property
    def full_update(self) -> bytes:
        """The JSON for a viewer that has no earlier snapshot."""
        return self._encode(self.regions)

    def encode_changes(self, previous: Snapshot) -> bytes:
        """Return the JSON for a viewer that has the previous snapshot."""
        return self._encode(
            {
                name: text if name not in previous.regions else build_patch(previous.regions[name], text)
                for name, text in self.regions.items()
                if text != previous.regions.get(name)
            }
        )

    def _encode(self, regions: Mapping[str, str | Patch]) -> bytes:
        fields = {"status": self.status, "title": self.title, "static_hash": self.static_hash, "regions": regions}
        return json.dumps(fields, separators=(",", ":")).encode()


Renderer = Callable[[], Awaitable[Snapshot]]


def compute_page_share(costs_s: Collection[float], total_share: float) -> float:
    """Return the fraction of a core that each of some pages may use, given the cost of their renders.

    This is max-min fairness: cheap pages get all that they can use, and the expensive ones divide the rest equally.
    """
    remaining = total_share
    for index, cost_s in enumerate(sorted(costs_s)):
        demand = min(cost_s / MIN_INTERVAL_S, MAX_PAGE_SHARE)
        equal_share = remaining / (len(costs_s) - index)
        if demand > equal_share:
            return equal_share
        remaining -= demand
    return MAX_PAGE_SHARE


class LivePage:
    """The latest snapshot of one URL for one caller, and the schedule of its renders.

    Attributes:
        run: The run whose events make the page render early, or `ANY_RUN`.
        viewers: The number of streams and polls that use the page.
        snapshot: The latest snapshot, or `None` if there is none yet.
        version: A number that increases by one whenever the snapshot changes.
        changes: The update that leads from the previous version to this one.
        started_renders: The number of renders that have begun.
        latest_render: The number of the render that produced or confirmed the snapshot.
        is_final: Whether that render began after the gateway was told to stop.
        rendered_s: The event loop time at which that render ended.
        earliest_render_s: The event loop time before which the page is not rendered again.
    """

    def __init__(self, registry: LivePageRegistry, run: str, waiter: RunChangeWaiter) -> None:
        self.run = run
        self.viewers = 0
        self.snapshot: Snapshot | None = None
        self.version = 0
        self.changes = b""
        self.started_renders = 0
        self.latest_render = 0
        self.is_final = False
        self.rendered_s = -math.inf
        self.earliest_render_s = -math.inf
        self._idle_render_s = -math.inf
        self._registry = registry
        self._waiter = waiter
        self._costs_s: deque[float] = deque(maxlen=_COST_SAMPLES)
        self._durations_s: deque[float] = deque(maxlen=_COST_SAMPLES)
        self._is_stale = True
        self._lock = asyncio.Lock()
        self._round = 0

    @property
    def cost_s(self) -> float:
        """The CPU time of a render. The higher of the recent measurements include other work of the process."""
        return min(self._costs_s, default=0.0)

    def request_render(self) -> int:
        """Ask for a render as soon as the pacing allows it, and return the number that it will have."""
        self._is_stale = True
        self._waiter.notify(ANY_RUN)
        return self.started_renders + 1

    async def advance(self, render: Renderer) -> None:
        """Return after the next render, or when a heartbeat is due. Call `render` unless another viewer does."""
        current_round = self._round
        async with self._lock:
            if self._round != current_round or self.is_final:
                return
            if await self._wait_until_due():
                await self._render(render)
            self._round += 1

    async def _wait_until_due(self) -> bool:
        """Wait until the page is to be rendered, and return true, or return false when a heartbeat is due."""
        clock = asyncio.get_running_loop().time
        watchers = self._registry.watchers
        heartbeat_s = clock() + HEARTBEAT_INTERVAL_S
        while not watchers.closed:
            due_s = self.earliest_render_s if self._is_stale else self._idle_render_s
            delay_s = min(due_s, heartbeat_s) - clock()
            if delay_s <= 0:
                return due_s <= heartbeat_s
            if self._is_stale:  # Further events change nothing, so they need not wake this task.
                await watchers.sleep(delay_s)
            elif await self._waiter.wait(delay_s):
                self._is_stale = True
        return True

    async def _render(self, render: Renderer) -> None:
        clock = asyncio.get_running_loop().time
        async with self._registry.render_slots:
            started_s = clock()
            is_final = self._registry.watchers.closed
            started_cpu_s = self._registry.get_cpu_s()
            self.started_renders += 1
            self._is_stale = False
            self._waiter.clear()
            try:
                snapshot = await render()
            except asyncio.CancelledError:
                self._is_stale = True  # The viewer has left. The next one repeats the render.
                raise
        is_first = self.snapshot is None
        if snapshot != self.snapshot:
            self.changes = b"" if self.snapshot is None else snapshot.encode_changes(self.snapshot)
            self.snapshot = snapshot
            self.version += 1
        self.latest_render = self.started_renders
        self.is_final = is_final
        self.rendered_s = clock()
        if not is_first:
            self._durations_s.append(self.rendered_s - started_s)
            self._costs_s.append(min(self._registry.get_cpu_s() - started_cpu_s, self._durations_s[-1]))
        rest_s = min(_REST_FACTOR * min(self._durations_s, default=0.0), _MAX_REST_S)
        idle_interval_s = MIN_IDLE_INTERVAL_S
        if self.run != ANY_RUN:
            idle_interval_s = min(max(idle_interval_s, self.cost_s / IDLE_SHARE), MAX_IDLE_INTERVAL_S)
        self.earliest_render_s = max(started_s + self._registry.compute_interval_s(self), self.rendered_s + rest_s)
        self._idle_render_s = max(self.earliest_render_s, self.rendered_s + idle_interval_s)


class LivePageRegistry:
    """The pages that are open in browsers, in one gateway."""

    def __init__(self, watchers: RunChangeWaiterRegistry, get_cpu_s: Callable[[], float] = time.process_time) -> None:
        """Create the registry. `get_cpu_s` returns the CPU time of the process, as queries run in other threads."""
        self.watchers = watchers
        self.get_cpu_s = get_cpu_s
        self.render_slots = asyncio.Semaphore(_MAX_CONCURRENT_RENDERS)
        self._pages: dict[Hashable, tuple[LivePage, ExitStack]] = {}

    def compute_interval_s(self, page: LivePage) -> float:
        """Return the time from the start of a page's latest render to the start of its next one."""
        now_s = asyncio.get_running_loop().time()
        pages = [other for other, _ in self._pages.values() if other.viewers or other.earliest_render_s > now_s]
        costs_s = [other.cost_s for other in pages]
        share = compute_page_share(costs_s, MAX_TOTAL_SHARE)
        if page.run != ANY_RUN:
            run_costs_s = [other.cost_s for other in pages if other.run == page.run]
            share = min(share, compute_page_share(run_costs_s, MAX_RUN_SHARE))
        max_interval_s = max(MAX_INTERVAL_S, sum(costs_s) / MAX_TOTAL_SHARE)
        return min(max(MIN_INTERVAL_S, page.cost_s / share), max_interval_s)

    @contextmanager
    def view(self, key: Hashable, run: str = ANY_RUN) -> Iterator[LivePage]:
        """Yield the page that viewers with this key share. The events of `run` make it render early."""
        if key not in self._pages:
            resources = ExitStack()
            self._pages[key] = LivePage(self, run, resources.enter_context(self.watchers.watch(run))), resources
        page, _ = self._pages[key]
        page.viewers += 1
        try:
            yield page
        finally:
            page.viewers -= 1
            self._remove_unused_pages()

    def _remove_unused_pages(self) -> None:
        """Remove the pages without viewers, except those whose cost and pacing must still apply to the next poll."""
        now_s = asyncio.get_running_loop().time()
        for key, (page, resources) in list(self._pages.items()):
            if not page.viewers and page.earliest_render_s + MAX_INTERVAL_S <= now_s:
                resources.close()
                del self._pages[key]


def _format_event(name: str, data: bytes = b"{}") -> bytes:
    return b"event: %s\ndata: %s\n\n" % (name.encode(), data)


async def send_events(page: LivePage, render: Renderer, write: Callable[[bytes], Awaitable[None]]) -> None:
    """Write a page's events for one viewer, until the gateway stops."""
    clock = asyncio.get_running_loop().time
    first_render = page.request_render()
    version = None
    heartbeat_s = -math.inf  # The first heartbeat shows the browser at once that no proxy buffers the stream.
    while True:
        is_fresh = page.latest_render >= first_render or page.is_final
        if page.snapshot is not None and is_fresh and page.version != version:
            data = page.changes if version == page.version - 1 else page.snapshot.full_update
            version = page.version
            heartbeat_s = clock() + HEARTBEAT_INTERVAL_S
            await write(_format_event("update", data))
        elif page.is_final:
            await write(_format_event("stopped"))
            return
        elif clock() >= heartbeat_s:
            heartbeat_s = clock() + HEARTBEAT_INTERVAL_S
            is_delayed = page.snapshot is not None and clock() - page.rendered_s > MAX_LIVE_AGE_S
            await write(_format_event("heartbeat", json.dumps({"is_delayed": is_delayed}).encode()))
        else:
            await page.advance(render)
