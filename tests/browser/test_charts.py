"""The charts of a run in a real browser, as a report and the Run page show them."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page

from tests.support.browser import THEMES, BrowserProblems, find_axe_violations, find_horizontal_overflow, open_page
from tests.support.databases import NOW
from tests.support.page_scenarios import wait_for_run
from tests.support.run_shapes import Shape, make_chain, make_independent, make_mosaic, simulate_run
from tests.support.scheduler_harness import memory_store
from tests.support.web_ui import UiServer
from warrener_services.gateway.queries.runs import build_run_detail
from warrener_services.gateway.run_graphs.reader import RunGraphReader
from warrener_services.gateway.web.report import RunReport, render_report

_LONG_NAMES = {f"{letter * 40}_{n}": [] for letter in "Wi" for n in range(40)} | {"M" * 128: []}
_FIND_UNREADABLE_TEXT = """() => [...document.querySelectorAll(".graph-box")].flatMap((box) => {
    const frame = box.querySelector(".graph-frame").getBoundingClientRect();
    const texts = [...box.querySelectorAll("text")].filter((text) => text.textContent);
    const overlap = (a, b) => a.left < b.right && b.left < a.right && Math.abs(a.top - b.top) < 4;
    return texts.filter((text) => {
        const own = text.getBoundingClientRect();
        const collides = texts.some((other) => other !== text && overlap(own, other.getBoundingClientRect()));
        return collides || own.left < frame.left || own.right > frame.right || own.height < 12;
    }).map((text) => text.textContent);
})"""


@pytest.mark.parametrize(
    "shape",
    [make_mosaic(100), make_chain(50), make_independent(40), _LONG_NAMES],
    ids=["mosaic", "chain", "independent", "long names"],
)
async def test_report_is_readable_and_accessible_without_a_network(
    browser: Browser, problems: BrowserProblems, tmp_path: Path, shape: Shape
) -> None:
    changes, now = simulate_run(shape, failure_rate=0.1, until_s=60), NOW + timedelta(seconds=60)
    (run,) = changes.runs.new
    with memory_store(shards=16) as store:
        await store.transact(lambda tx: tx.write(changes))
        reader, detail = RunGraphReader(store), await store.read(lambda tx: build_run_detail(tx, run, 0))
        views = await reader.get_graph(run), await reader.get_timeline(run, now), await reader.get_resources(run)
    (file := tmp_path / "report.html").write_text(render_report(RunReport(detail, *views, [], now)))
    async with open_page(browser, "http://127.0.0.1", problems, width=1210, offline=True) as page:
        await page.goto(file.as_uri())
        assert await page.evaluate(_FIND_UNREADABLE_TEXT) == []
        assert await page.locator(".graph").evaluate("(graph) => graph.scrollWidth <= graph.clientWidth")
        for theme in THEMES:
            await page.emulate_media(color_scheme=theme)
            assert await find_axe_violations(page) == []
        await page.set_viewport_size({"width": 390, "height": 800})
        assert await find_horizontal_overflow(page) == []


async def test_graph_fits_the_run_page_on_a_laptop(page: Page, ui_server: UiServer) -> None:
    tasks = {f"t{n}": {"argv": ["true"], "needs": [f"t{n - 1}"] if n else []} for n in range(5)}
    run = await ui_server.client.submit({"workflow": "w", "tasks": tasks})
    await wait_for_run(ui_server.client, run.id, "succeeded")
    await page.set_viewport_size({"width": 1366 - 15, "height": 800})  # A headless browser has no scroll bar.
    await page.goto(f"runs/{run.id}")
    assert await page.locator("#graph").evaluate("(graph) => graph.scrollWidth <= graph.clientWidth")
