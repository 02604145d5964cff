"""The `ui` benchmark: how fast pages appear and update in Chromium, and what viewers cost the server.

Each part has an installation of its own, in other processes than the browser and the viewers. Its data is written
before the services start.
"""

from __future__ import annotations

import asyncio
import math
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import product
from pathlib import Path
from random import Random
from statistics import mean, median, stdev
from typing import Any, NamedTuple, TypeVar
from urllib.parse import urlencode, urlsplit

from playwright.async_api import Page, expect

from benchmarks.installation import SLOTS
from benchmarks.metrics import get_cpu_s, percentile
from tests.support.browser import BrowserProblems, launch_browser, log_in, open_page
from tests.support.sample_data.enormous import (
    OWNERS,
    RARE,
    WORKFLOWS,
    Outcome,
    Shape,
    write_large_run,
    write_run_history,
)
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import ManagedProcess, find_free_port
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer, build_ui_settings, connect_to_ui_server, post_login_code
from warrener.api.links import API_PREFIX
from warrener.api.runs import RunDetailView
from warrener.config.settings import Settings
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.store import open_store

Metrics = Mapping[str, object]
T = TypeVar("T")

_ROOT = Path(__file__).parents[1]
_SMALL_RUN_TASKS = 1_000
_VIEWS = ("graph", "timeline", "tasks")
_REPEATS = 5
_VIEWERS = 50
_STEADY_TASKS_PER_S = 200
_MAX_STATE_CHANGES = 50
"""All tasks must be on the first page of the task table."""

_READ_PAINT = """async () => {
    const paint = await new Promise((resolve) => {
        new PerformanceObserver((list) => list.getEntriesByName("first-contentful-paint").forEach(resolve))
            .observe({type: "paint", buffered: true});
    });
    // The timeline of a large run arrives with the first live update.
    const isLoading = () => document.querySelector("#run-view [aria-busy]");
    const loadedMs = !isLoading() ? 0 : await new Promise((resolve) => {
        new MutationObserver(() => isLoading() || resolve(performance.now()))
            .observe(document.body, {subtree: true, childList: true, attributes: true});
    });
    const [navigation] = performance.getEntriesByType("navigation");
    // A browser may paint the top of a page before it has parsed the rest.
    const paintMs = Math.max(paint.startTime, navigation.domInteractive);
    return {
        paintMs,
        completeMs: Math.max(paintMs, loadedMs),
        originMs: performance.timeOrigin,
        serverMs: navigation.responseStart - navigation.requestStart,
        bytes: navigation.encodedBodySize,
    };
}"""

_RECORD_APPEARANCES = """([selector, pattern]) => {
    window.appearances = {};
    new MutationObserver(() => {
        for (const element of document.querySelectorAll(selector)) {
            const key = element.textContent.match(pattern)?.[1];
            if (key) window.appearances[key] ??= Date.now();
        }
    }).observe(document.body, {subtree: true, childList: true, attributes: true, characterData: true});
}"""


@dataclass(frozen=True, slots=True)
class UiOptions:
    """The sizes of the benchmark.

    Attributes:
        mode: `embedded` or `fleet`.
        tasks: The number of tasks of the large runs.
        runs: The number of runs in the history.
        seconds: About how long each latency, and the CPU time of viewers, is sampled in one round.
        rounds: How often the run is measured without, with, again with, and again without viewers.
    """

    mode: str
    tasks: int
    runs: int
    seconds: float
    rounds: int


async def _measure_paint(options: UiOptions, directory: Path) -> AsyncIterator[Metrics]:
    """Time the first paint of each view of finished and half-finished runs, on the first visit and on later ones.

    The views of a run share a cache, so each view gets newly started services. The first result for a view is the time
    from opening a login link to the paint of a tiny run. It includes loading the UI in the gateway and in the browser.
    """
    runs: dict[tuple[int, Shape, Outcome], str] = {}
    shapes: Sequence[Shape] = ("map", "graph")
    outcomes: Sequence[Outcome] = ("succeeded", "running")

    async def write(store: Store) -> None:
        sizes = sorted({min(_SMALL_RUN_TASKS, options.tasks), options.tasks})
        for key in [(20, shapes[0], outcomes[1]), *product(sizes, shapes, outcomes)]:
            runs[key] = await write_large_run(store, *key)

    async with _create_installation(options.mode, directory, write) as installation:
        (_key, tiny), *measured = runs.items()
        for view in (*_VIEWS, "grid"):
            async with _start_services(installation) as (server, _), _open_page(server) as page:
                started_ms = time.time() * 1000
                await log_in(page, server.client, f"/runs/{tiny}?view={view}")
                load = await page.evaluate(_READ_PAINT)
                yield {"view": view, "login_to_first_page_ms": round(load["originMs"] + load["paintMs"] - started_ms)}
                for (tasks, shape, outcome), run in measured:
                    metrics = await _time_paints(
                        page, f"runs/{run}?view={view}", 300 if tasks <= _SMALL_RUN_TASKS else 500
                    )
                    yield {"tasks": tasks, "shape": shape, "state": outcome, "view": view, **metrics}


async def _time_paints(page: Page, path: str, goal_ms: int) -> Metrics:
    loads = []
    for _ in range(1 + _REPEATS):
        await page.goto("alerts")  # Coming from another origin, Chromium would start a new process.
        await page.goto(path)
        loads.append(await page.evaluate(_READ_PAINT))
    first_ms, again_ms = round(loads[0]["paintMs"]), round(median(load["paintMs"] for load in loads[1:]))
    size_bytes = max(load["bytes"] for load in loads)
    return {
        "first_ms": first_ms, "again_ms": again_ms, "first_server_ms": round(loads[0]["serverMs"]),
        "first_complete_ms": round(loads[0]["completeMs"]), "compressed_bytes": size_bytes,
        "goal": f"first_ms and again_ms <= {goal_ms}, compressed_bytes <= 25000",
        "met": max(first_ms, again_ms) <= goal_ms and size_bytes <= 25_000,
    }  # fmt: skip


async def _measure_latency(options: UiOptions, directory: Path) -> AsyncIterator[Metrics]:
    """Time how long a state change, and a line that a job prints, take to appear in an open page."""
    async with _start_server(options.mode, directory) as (server, _), _open_page(server) as page:
        await log_in(page, server.client, "/runs")
        for event, measure, goal_ms in (("state", _time_state_changes, 1000), ("log", _time_log_lines, 500)):
            delays_ms = await measure(server, page, options.seconds)
            p95_ms = round(percentile(delays_ms, 95))
            yield {
                "event": event, "samples": len(delays_ms), "p50_ms": round(percentile(delays_ms, 50)), "p95_ms": p95_ms,
                "goal": f"p95_ms <= {goal_ms}", "met": p95_ms <= goal_ms,
            }  # fmt: skip


async def _time_state_changes(server: UiServer, page: Page, seconds: float) -> list[float]:
    """Return the milliseconds from the end of each task in a chain until the task table shows it as succeeded."""
    rng, count = Random(0), max(2, min(_MAX_STATE_CHANGES - 1, round(seconds / 0.7)))
    tasks: dict[str, Any] = {"step-0": {"approve": {"timeout": "1h"}, "call": _build_sleep_call(0)}}
    for n in range(1, count + 1):  # The durations vary, so that the changes do not fall into step with the updates.
        tasks[f"step-{n}"] = {"needs": [f"step-{n - 1}"], "call": _build_sleep_call(rng.uniform(0.2, 1.2))}
    run = await server.client.submit({"workflow": "chain", "tasks": tasks})
    await _wait_for_run(server, run.id, lambda status: status.state == "running")
    await _open_live_page(page, f"runs/{run.id}?view=tasks")
    await page.evaluate(_RECORD_APPEARANCES, ['tr:has(.state-succeeded) a[href*="/tasks/"]', r"(step-\d+)"])
    await server.client.approve(run.id, "step-0")
    await _wait_for_run(server, run.id, lambda status: status.is_finished)
    appearances = await _wait_for_appearances(page, lambda found: len(found) > count)
    return [
        appearances[task.name] - 1000 * task.finished_at.timestamp()
        for task in (await server.client.list_tasks(run.id)).tasks
        if task.finished_at
    ]


async def _time_log_lines(server: UiServer, page: Page, seconds: float) -> list[float]:
    """Return the milliseconds from each line that a job prints until the log viewer shows it."""
    script = "while true; do date +printed=%s%3N.; sleep $((50 + RANDOM % 500))e-3; done"
    run = await server.client.submit({"workflow": "logger", "tasks": {"print": {"shell": script}}})
    await _wait_for_run(server, run.id, lambda status: bool(status.progress and status.progress.running))
    await _open_live_page(page, f"runs/{run.id}/tasks/print")
    await page.evaluate(_RECORD_APPEARANCES, [".log-line", r"printed=(\d+)\."])
    start_ms = time.time() * 1000
    end_ms = start_ms + seconds * 1000
    await asyncio.sleep(seconds)
    appearances = await _wait_for_appearances(page, lambda found: any(int(key) > end_ms for key in found))
    await run.cancel()
    await _wait_for_run(server, run.id, lambda status: status.is_finished)
    return [shown_ms - int(key) for key, shown_ms in appearances.items() if int(key) > start_ms]


async def _measure_list(options: UiOptions, directory: Path) -> AsyncIterator[Metrics]:
    """Time the page of runs with many filters, including those that match almost nothing."""
    started = _start_server(options.mode, directory, lambda store: write_run_history(store, options.runs))
    async with started as (server, _):
        await server.fetch("/runs")
        queries = _build_filters()
        middle = await server.client.list_runs(until=timedelta(days=180), limit=1)
        queries += [f"before={run.id}" for run in middle.runs]
        times_ms = {query: [await _time_page(server, f"/runs?{query}") for _ in range(_REPEATS)] for query in queries}
    medians_ms = {query: round(median(values)) for query, values in times_ms.items()}
    firsts_ms = {query: round(values[0]) for query, values in times_ms.items()}
    slowest, slowest_first = (max(found, key=found.__getitem__) for found in (medians_ms, firsts_ms))
    yield {
        "runs": options.runs,
        "filters": len(queries),
        "slowest_filter": slowest,
        "slowest_ms": medians_ms[slowest],
        "slowest_first_filter": slowest_first,
        "slowest_first_ms": firsts_ms[slowest_first],
        "ms": medians_ms,
        "goal": "slowest_ms and slowest_first_ms <= 100",
        "met": max(medians_ms[slowest], firsts_ms[slowest_first]) <= 100,
    }


def _build_filters() -> list[str]:
    old = f"{datetime.now(UTC) - timedelta(days=300):%Y-%m-%dT%H:%M:%SZ}"
    owners = [f"owner={name}" for name in (OWNERS[0], RARE, "nobody")]
    workflows = [f"workflow={name}" for name in (WORKFLOWS[0], RARE, "nothing")]
    states = ["state=succeeded", "state=failed", "state=cancelled", "state=running", "state=failed&state=cancelled"]
    searches = ["tag=nightly", f"tag={RARE}", "param=region=north", f"param=region={RARE}", "output=exit_code=7"]
    periods = ["since=1d", f"since={old}", f"until={old}"]
    pairs = [
        *product(states[:3], [owners[1], workflows[0], searches[0], periods[2]]),
        *product(owners[:2], workflows[:2]),
        *product([owners[1], workflows[1], searches[1], searches[3]], periods[1:]),
        (states[1], owners[0], workflows[0], searches[0], searches[2], periods[1]),
        # Each of these has thousands of candidates, and a last condition that none of them meets.
        (owners[0], workflows[0], searches[0], searches[3]),
        (owners[0], workflows[0], searches[3], periods[2]),
        (states[1], searches[3]),
        (states[2], searches[0], searches[4]),
    ]
    return ["", *owners, *workflows, *states, *searches, *periods, *map("&".join, pairs)]


async def _time_page(server: UiServer, path: str) -> float:
    started_s = time.perf_counter()
    (await server.http.get(path)).raise_for_status()
    return (time.perf_counter() - started_s) * 1000


async def _measure_viewers(options: UiOptions, directory: Path) -> AsyncIterator[Metrics]:
    """Compare a busy run with and without 50 viewers, who are spread over its views.

    The throughput is that of a map of calls that do nothing. It varies from run to run by about as much as the goal
    allows, so the result is the mean of several pairs of runs, with its standard error.

    In embedded mode, the gateway shares its process with the other services. Its share of a core is therefore the
    additional CPU time at a fixed rate of about 200 tasks a second. In a fleet, it is the gateway's whole CPU time at
    full speed, if that is more. `client_core_share` is what the simulated viewers themselves take from the machine.
    """
    order = (0, _VIEWERS, _VIEWERS, 0) * options.rounds  # This cancels out a steady drift, as from a growing database.
    async with _start_server(options.mode, directory) as (server, pid):
        cookie = await asyncio.to_thread(post_login_code, await server.client.create_login_url())
        await _run_at_full_speed(server, pid, cookie, max(10, options.tasks // 50), len(_VIEWS))
        results = [await _run_at_full_speed(server, pid, cookie, options.tasks // 2, viewers) for viewers in order]

        duration_s = 2 * options.seconds * options.rounds + 120  # The run must not end early.
        items = max(options.tasks, round(_STEADY_TASKS_PER_S * duration_s))
        run = await _submit_map(server, items, _build_sleep_call(SLOTS / _STEADY_TASKS_PER_S))
        await asyncio.sleep(options.seconds / 8)
        shares = []
        for viewers in order:
            async with _view(server, cookie, run, viewers):
                started_s, cpu_s = time.monotonic(), get_cpu_s(pid)
                await asyncio.sleep(options.seconds / 4)
                shares.append((get_cpu_s(pid) - cpu_s) / (time.monotonic() - started_s))
        if (await _get_run(server, run)).is_finished:
            raise SystemExit("the run ended before the measurement did; raise --tasks")
    pairs = _pair_results(results)
    ratios = [viewed.tasks_per_s / plain.tasks_per_s for plain, viewed in pairs]
    extra_shares = [viewed - plain for plain, viewed in _pair_results(shares)]
    share = mean(extra_shares)
    if options.mode == "fleet":
        share = max(share, mean(viewed.core_share for _, viewed in pairs))
    yield {
        "viewers": _VIEWERS,
        "tasks_per_s": [round(plain.tasks_per_s) for plain, _ in pairs],
        "viewed_tasks_per_s": [round(viewed.tasks_per_s) for _, viewed in pairs],
        "ratio": round(mean(ratios), 3),
        "ratio_standard_error": _compute_standard_error(ratios),
        "core_share": round(share, 3),
        "core_share_standard_error": _compute_standard_error(extra_shares),
        "client_core_share": round(
            mean(viewed.client_core_share - plain.client_core_share for plain, viewed in pairs), 3
        ),
        "goal": "core_share <= 0.1, ratio >= 0.95",
        "met": share <= 0.1 and mean(ratios) >= 0.95,
    }


class _FullSpeedResult(NamedTuple):
    """The throughput of a run, and the shares of a core of the gateway's process and of this one meanwhile."""

    tasks_per_s: float
    core_share: float
    client_core_share: float


async def _run_at_full_speed(server: UiServer, pid: int, cookie: str, tasks: int, viewers: int) -> _FullSpeedResult:
    run = await _submit_map(server, tasks, {"function": "bench.noop"})
    started_s, cpu_s, client_cpu_s = time.monotonic(), get_cpu_s(pid), time.process_time()
    async with _view(server, cookie, run, viewers):
        status = await _wait_for_run(server, run, lambda status: status.is_finished)
        elapsed_s = time.monotonic() - started_s
        shares = (get_cpu_s(pid) - cpu_s) / elapsed_s, (time.process_time() - client_cpu_s) / elapsed_s
    assert status.finished_at is not None
    return _FullSpeedResult(tasks / (status.finished_at - status.accepted_at).total_seconds(), *shares)


def _pair_results(results: Sequence[T]) -> list[tuple[T, T]]:
    """Pair each result without viewers with the adjacent one with viewers."""
    return [
        (results[n], results[n + 1]) if n % 4 == 0 else (results[n + 1], results[n]) for n in range(0, len(results), 2)
    ]


def _compute_standard_error(values: Sequence[float]) -> float:
    return round(stdev(values) / math.sqrt(len(values)), 3)


async def _submit_map(server: UiServer, items: int, call: Mapping[str, Any]) -> str:
    task = {"for_each": {"over": [*range(items)], "max_items": items}, "call": call}
    return (await server.client.submit({"workflow": "busy", "tasks": {"each": task}})).id


@asynccontextmanager
async def _view(server: UiServer, cookie: str, run: str, viewers: int) -> AsyncIterator[None]:
    """Keep event streams of a run's page open. They are read without parsing, to leave the CPU to the server."""
    address = urlsplit(server.url)

    async def follow(view: str, connected: asyncio.Event) -> None:
        reader, writer = await asyncio.open_connection(address.hostname, address.port)
        try:
            request = f"GET /live?{urlencode({'page': f'/runs/{run}?view={view}'})} HTTP/1.1"
            headers = f"Host: {address.netloc}\r\nCookie: {cookie}\r\nAccept: text/event-stream"
            writer.write(f"{request}\r\n{headers}\r\n\r\n".encode())
            if b" 200 " not in (status := await reader.readline()):
                raise RuntimeError(f"the gateway has rejected a viewer: {status.decode()}")
            await reader.readuntil(b"data-live")
            connected.set()
            while await reader.read(1 << 20):
                pass
            raise RuntimeError("the gateway has closed the stream of a viewer")
        finally:
            writer.close()

    async with asyncio.TaskGroup() as group:
        events = [asyncio.Event() for _ in range(viewers)]
        streams = [group.create_task(follow(_VIEWS[n % len(_VIEWS)], event)) for n, event in enumerate(events)]
        for event in events:
            await event.wait()
        yield
        for stream in streams:
            stream.cancel()


PARTS: Mapping[str, Callable[[UiOptions, Path], AsyncIterator[Metrics]]] = {
    "paint": _measure_paint,
    "latency": _measure_latency,
    "list": _measure_list,
    "viewers": _measure_viewers,
}


def _build_sleep_call(seconds: float) -> dict[str, Any]:
    return {"function": "bench.held", "args": {"requested_ns": 0, "starts": os.devnull, "seconds": seconds}}


async def _get_run(server: UiServer, run: str) -> RunDetailView:
    """Return a run without counting its tasks, which would cost the server more than the viewers do."""
    response = await server.http.get(f"{API_PREFIX}/runs/{run}", params={"tasks": False, "progress": True})
    return RunDetailView.model_validate_json(response.raise_for_status().content)


async def _wait_for_run(server: UiServer, run: str, condition: Callable[[RunDetailView], bool]) -> RunDetailView:
    status: RunDetailView = await wait_until(lambda: _get_run(server, run), condition, timeout_s=600, interval_s=0.5)
    if status.state == "failed":
        raise SystemExit(f"the run {run} failed, so the results would be invalid")
    return status


async def _wait_for_appearances(page: Page, condition: Callable[[Mapping[str, float]], bool]) -> Mapping[str, float]:
    found: Mapping[str, float] = await wait_until(lambda: page.evaluate("appearances"), condition, interval_s=0.5)
    return found


async def _open_live_page(page: Page, path: str) -> None:
    await page.goto(path)
    await expect(page.locator("#connection")).to_have_attribute("data-state", "live")


@asynccontextmanager
async def _open_page(server: UiServer) -> AsyncIterator[Page]:
    problems = BrowserProblems()
    async with launch_browser() as browser, open_page(browser, server.url, problems) as page:
        yield page
    if problems.unexpected:
        raise SystemExit("\n".join(["the browser reported problems, so the results are invalid:", *problems.seen]))


@dataclass(frozen=True, slots=True)
class _Installation:
    """A database and, in a fleet, a broker, on which services can be started."""

    directory: Path
    settings: Settings
    variables: Mapping[str, str]
    fleet: LocalInstallation | None


@asynccontextmanager
async def _start_server(
    mode: str, directory: Path, write: Callable[[Store], Awaitable[None]] | None = None
) -> AsyncIterator[tuple[UiServer, int]]:
    async with _create_installation(mode, directory, write) as installation, _start_services(installation) as started:
        yield started


@asynccontextmanager
async def _create_installation(
    mode: str, directory: Path, write: Callable[[Store], Awaitable[None]] | None
) -> AsyncIterator[_Installation]:
    """Start the servers of a fleet if there is one, and let `write` fill a new database."""
    settings = Settings.read(state=directory / "state", **build_ui_settings(find_free_port()))
    variables = {"WARRENER_SLOTS": str(SLOTS), "WARRENER_UI_LISTEN": settings.ui_listen, "PYTHONPATH": str(_ROOT)}
    async with AsyncExitStack() as stack:
        fleet = LocalInstallation(directory, keeps_jobs=False, settings=variables) if mode == "fleet" else None
        if fleet is not None:
            await asyncio.to_thread(stack.enter_context, fleet)
        async with open_store(fleet.store_url if fleet else settings.store_url) as store:
            await store.migrate(shards=settings.shards)
            if write is not None:
                await write(store)
                if fleet is not None:  # PostgreSQL would have done this while the data accumulated.
                    await store.transact(lambda tx: tx._connection.exec_driver_sql("ANALYZE"))  # noqa: SLF001
        yield _Installation(directory, settings, variables, fleet)


@asynccontextmanager
async def _start_services(installation: _Installation) -> AsyncIterator[tuple[UiServer, int]]:
    """Run the services until the context exits. Yield a connection, and the gateway's process ID."""
    directory, settings = installation.directory, installation.settings
    async with AsyncExitStack() as stack:
        if (fleet := installation.fleet) is not None:
            services = "scheduler", "job_submission", "gateway"
            fleet.start(*services)
            fleet.run("bench", [sys.executable, "-m", "warrener_services.cli", "serve", "app", "benchmarks.app"])
            for name in (*services, "bench"):
                stack.callback(fleet.stop, name)
            pid = fleet.pid("gateway")
        else:
            own = {"WARRENER_STATE": str(settings.state), "WARRENER_LOAD_THROTTLE": "false"}
            command = [sys.executable, "-m", "warrener_services.cli", "up", "--app", "benchmarks.app"]
            env = {**installation.variables, **own}
            up = ManagedProcess.start("warrener up", command, log=directory / "up.log", env=env, cwd=directory)
            stack.callback(up.stop)
            pid = up.pid
        server = await stack.enter_async_context(connect_to_ui_server(settings))
        await wait_until(
            server.client.list_workers,
            lambda workers: {worker.kind for worker in workers if worker.state == "up"} >= {"call", "job"},
            timeout_s=120,
            interval_s=0.2,
        )
        yield server, pid
