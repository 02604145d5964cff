"""Sharing and pacing the renders of live pages, counted in renders and bytes on a virtual clock."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from html import escape

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.worker_harness import run_in_virtual_time, virtual_time
from warrener_services.gateway.state import live_pages
from warrener_services.gateway.state.live_pages import (
    LivePageRegistry,
    Patch,
    Snapshot,
    build_patch,
    compute_page_share,
    send_events,
)
from warrener_services.gateway.state.long_polling import ANY_RUN, RunChangeWaiterRegistry
from warrener_services.gateway.web.live import extract_regions


def apply_patch(old: str, patch: Patch) -> str:
    pieces = old.split("<")
    return "<".join(
        piece for item in patch for piece in ([item] if isinstance(item, str) else pieces[item[0] : sum(item)])
    )


def build_table(states: dict[int, int]) -> str:
    row = '<tr id="task-{0}"><td><a href="/runs/0123456789abcdef/tasks/{0}">{0}</a></td><td>{1}</td></tr>'
    return "".join(row.format(*item) for item in states.items())


@dataclass
class Route:
    """A page whose one region shows `value`, which it reads at the start of a render."""

    cost_s: float = 0.01
    value: int = 0
    renders: int = 0

    def build_html(self) -> str:
        return build_table(dict.fromkeys(range(100), 0) | {50: self.value})

    async def __call__(self) -> Snapshot:
        self.renders += 1
        html = self.build_html()
        await asyncio.sleep(self.cost_s)
        return Snapshot(200, regions={"table": html, "constant": "<p>Never changes</p>"})


@dataclass
class Viewer:
    """Applies events as a browser does."""

    regions: dict[str, str] = field(default_factory=dict)
    events: list[str] = field(default_factory=list)
    size_bytes: int = 0
    is_delayed: bool = False
    is_reading: asyncio.Event = field(default_factory=asyncio.Event)

    async def write(self, event: bytes) -> None:
        await self.is_reading.wait()
        name, data = (line.partition(": ")[2] for line in event.decode().strip().split("\n"))
        self.events.append(name)
        self.size_bytes += len(event)
        self.is_delayed = json.loads(data).get("is_delayed", False)
        for key, content in json.loads(data).get("regions", {}).items():
            self.regions[key] = content if isinstance(content, str) else apply_patch(self.regions[key], content)


class Gateway:
    def __init__(self, group: asyncio.TaskGroup) -> None:
        self.watchers = RunChangeWaiterRegistry()
        self.registry = LivePageRegistry(self.watchers, asyncio.get_running_loop().time)
        self.tasks: list[asyncio.Task[None]] = []
        self._group = group

    def open(self, route: Route, run: str = ANY_RUN) -> Viewer:
        async def view() -> None:
            with self.registry.view(id(route), run) as page:
                await send_events(page, route, viewer.write)

        viewer = Viewer()
        viewer.is_reading.set()
        self.tasks.append(self._group.create_task(view()))
        return viewer

    async def keep_changing(self, *routes: Route, duration_s: int) -> None:
        for _ in range(10 * duration_s):
            for route in routes:
                route.value += 1
            self.watchers.notify(["busy"])
            await asyncio.sleep(0.1)


@asynccontextmanager
async def start_gateway() -> AsyncIterator[Gateway]:
    async with asyncio.TaskGroup() as group:
        yield (gateway := Gateway(group))
        for task in gateway.tasks:
            task.cancel()


@pytest.mark.slow
@virtual_time
async def test_viewers_share_renders_and_get_only_patches() -> None:
    async with start_gateway() as gateway:
        route = Route()
        viewers = [gateway.open(route, "busy") for _ in range(50)]
        await gateway.keep_changing(route, duration_s=20)
        await asyncio.sleep(0.5)
        assert 45 <= route.renders <= 53
        for viewer in viewers:
            assert viewer.regions["table"] == route.build_html()
            assert viewer.size_bytes < 1.2 * len(route.build_html()) + 200 * route.renders


@virtual_time
async def test_idle_page_is_rendered_rarely_but_notices_a_change_without_an_event() -> None:
    async with start_gateway() as gateway:
        route = Route(cost_s=0.03)
        viewer = gateway.open(route, "idle")
        await gateway.keep_changing(duration_s=60)
        assert route.renders <= 11
        assert viewer.events.count("update") == 1
        assert viewer.events.count("heartbeat") >= 6
        route.value = 1
        await asyncio.sleep(live_pages.MAX_IDLE_INTERVAL_S)
        assert viewer.regions["table"] == route.build_html()


@virtual_time
async def test_page_across_runs_shows_a_change_without_an_event_within_a_second() -> None:
    async with start_gateway() as gateway:
        viewer = gateway.open(route := Route(cost_s=0.03))
        for _ in range(20):
            route.value += 1
            await asyncio.sleep(0.9)
            assert viewer.regions["table"] == route.build_html()
        assert route.renders * route.cost_s <= 18 * live_pages.MAX_PAGE_SHARE


@pytest.mark.slow
@virtual_time
async def test_expensive_pages_share_a_budget_and_do_not_slow_a_cheap_page_much() -> None:
    async with start_gateway() as gateway:
        cheap, expensive = Route(cost_s=0.002), [Route(cost_s=0.2) for _ in range(30)]
        viewers = [gateway.open(route) for route in (cheap, *expensive)]
        await gateway.keep_changing(cheap, *expensive, duration_s=30)
        for route in (cheap, *expensive):
            route.renders = 0
        await gateway.keep_changing(cheap, *expensive, duration_s=100)
        assert sum(route.renders * route.cost_s for route in expensive) <= 110 * live_pages.MAX_TOTAL_SHARE
        assert min(route.renders for route in expensive) >= 3
        assert cheap.renders >= 200
        assert min(len(viewer.events) for viewer in viewers) >= 13


@virtual_time
async def test_views_of_one_run_share_a_budget() -> None:
    async with start_gateway() as gateway:
        routes = [Route(cost_s=0.03) for _ in range(4)]
        for route in routes:
            gateway.open(route, "busy")
        await gateway.keep_changing(*routes, duration_s=60)
        used_s = sum(route.renders * route.cost_s for route in routes)
        assert used_s == pytest.approx(60 * live_pages.MAX_RUN_SHARE, rel=0.1)


@virtual_time
async def test_waiting_for_the_database_slows_a_page_less_than_using_the_cpu() -> None:
    async with start_gateway() as gateway:
        gateway.registry.get_cpu_s = lambda: 0
        gateway.open(route := Route(cost_s=0.25))
        await gateway.keep_changing(route, duration_s=20)
        assert 19 <= route.renders <= 21


@virtual_time
async def test_slow_first_render_does_not_delay_later_updates() -> None:
    async with start_gateway() as gateway:
        viewer = gateway.open(route := Route(cost_s=8), "busy")
        await asyncio.sleep(8.05)
        route.cost_s = 0.01
        await gateway.keep_changing(route, duration_s=1)
        await asyncio.sleep(0.5)
        assert viewer.regions["table"] == route.build_html()


@virtual_time
async def test_waiting_for_a_core_is_not_multiplied() -> None:
    async with start_gateway() as gateway:
        routes = [Route(cost_s=2) for _ in range(2)]
        gateway.registry.get_cpu_s = lambda: asyncio.get_running_loop().time() / 100
        for route in routes:
            gateway.open(route, "busy")
        await gateway.keep_changing(*routes, duration_s=60)
        assert min(route.renders for route in routes) >= 20


@virtual_time
async def test_expensive_page_is_rendered_within_the_maximum_interval() -> None:
    async with start_gateway() as gateway:
        gateway.open(route := Route(cost_s=1), "busy")
        await gateway.keep_changing(route, duration_s=60)
        assert route.renders == pytest.approx(60 / live_pages.MAX_INTERVAL_S, abs=1)


@virtual_time
async def test_viewer_is_told_when_the_budget_delays_its_page() -> None:
    async with start_gateway() as gateway:
        expensive, idle = gateway.open(Route(cost_s=10)), gateway.open(Route(cost_s=0.06))
        delays = set()
        for _ in range(80):
            await asyncio.sleep(1)
            delays.add(expensive.is_delayed)
            assert not idle.is_delayed
        assert delays == {False, True}


@virtual_time
async def test_slow_viewer_skips_to_the_latest_state_and_delays_nobody() -> None:
    async with start_gateway() as gateway:
        route = Route()
        slow, fast = gateway.open(route), gateway.open(route)
        await asyncio.sleep(1)
        slow.is_reading.clear()
        await gateway.keep_changing(route, duration_s=20)
        await asyncio.sleep(1)
        slow.is_reading.set()
        await asyncio.sleep(1)
        assert slow.regions == fast.regions
        assert slow.events.count("update") == 3
        assert fast.events.count("update") > 40


@pytest.mark.parametrize("arrival_s", [0.05, 3])
def test_new_viewer_never_gets_a_render_that_began_before_it_arrived(arrival_s: float) -> None:
    async def main() -> None:
        async with start_gateway() as gateway:
            route = Route(cost_s=0.1)
            gateway.open(route)
            await asyncio.sleep(arrival_s)
            route.value = 1
            late = gateway.open(route)
            await asyncio.sleep(2.5)
            assert (late.events, late.regions["table"]) == (["heartbeat", "update"], route.build_html())

    run_in_virtual_time(main)


@virtual_time
async def test_other_viewer_takes_over_from_one_that_leaves_during_a_render() -> None:
    async with start_gateway() as gateway:
        route = Route(cost_s=1)
        gateway.open(route)
        staying = gateway.open(route)
        await asyncio.sleep(0.5)
        gateway.tasks[0].cancel()
        await asyncio.sleep(1.1)
        assert staying.regions["table"] == route.build_html()


@pytest.mark.parametrize("stop_s", [0.1, 1])
def test_stopping_gateway_sends_the_final_state_regardless_of_pacing(stop_s: float) -> None:
    async def main() -> None:
        async with start_gateway() as gateway:
            route = Route(cost_s=0.3)
            viewers = [gateway.open(route) for _ in range(3)]
            await asyncio.sleep(stop_s)
            route.value, route.renders = 1, 0
            gateway.watchers.close()
            await asyncio.sleep(0.6)
            assert all(task.done() for task in gateway.tasks)
            assert route.renders == 1
            for viewer in viewers:
                assert (viewer.events[-1], viewer.regions["table"]) == ("stopped", route.build_html())

    run_in_virtual_time(main)


@virtual_time
async def test_page_outlives_its_viewers_only_while_it_is_paced() -> None:
    registry = LivePageRegistry(RunChangeWaiterRegistry())
    with registry.view("a") as first:
        await first.advance(Route())
    with registry.view("a") as second:
        await asyncio.sleep(1 + live_pages.MAX_INTERVAL_S)
    with registry.view("a") as third:
        assert first is second is not third


@given(st.lists(st.floats(0, 10), max_size=60))
def test_pages_together_stay_within_the_total_share(costs_s: list[float]) -> None:
    share = compute_page_share(costs_s, live_pages.MAX_TOTAL_SHARE)
    used = sum(min(cost_s / live_pages.MIN_INTERVAL_S, share) for cost_s in costs_s)
    assert 0 < share <= live_pages.MAX_PAGE_SHARE
    assert used <= live_pages.MAX_TOTAL_SHARE + 1e-9
    assert share == live_pages.MAX_PAGE_SHARE or used == pytest.approx(live_pages.MAX_TOTAL_SHARE)


_TEXTS = st.lists(st.sampled_from(["<", "<p>", "x", "<" + "a" * 30, "<" + "b" * 30])).map("".join)


@given(_TEXTS, _TEXTS)
def test_patch_turns_the_old_text_into_the_new_one(old: str, new: str) -> None:
    assert apply_patch(old, build_patch(old, new)) == new


def test_patch_for_an_inserted_row_is_about_as_large_as_the_row() -> None:
    rows = dict.fromkeys(range(100), 0)
    assert len(json.dumps(build_patch(build_table(rows), build_table({777: 0} | rows)))) < 250


@given(st.lists(st.sampled_from([*"<>\"' =", "data-live", "</div>", '<div id="x" data-live>'])).map("".join))
def test_escaped_text_cannot_create_or_end_a_region(text: str) -> None:
    text = escape(text)
    first = f'<div title="{text}" data-live id="a"><div data-live-ignore>{text}</div><br></div>'
    second = f'<g id="b" data-live data-live-hold="run"><g/><g>{text}</g></g>'
    document = f'<div title="{text}" data-live-hold="x">{text}{first}{text}<svg>{second}</svg></div>'
    assert extract_regions(document) == {"a": first, "b": second}


@pytest.mark.parametrize("document", ["<p data-live></p>", '<p id="a" data-live>'])
def test_malformed_region_is_an_error(document: str) -> None:
    with pytest.raises(ValueError, match="the live region <p"):
        extract_regions(document)
