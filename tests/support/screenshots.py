"""Take screenshots of the web UI with sample data.

  scripts/screenshots                                  all pages in both themes
  scripts/screenshots --keep runs 'task-*' -t dark     some pages; the server keeps running
  scripts/screenshots --keep '/runs/{failed}?view=tasks' -w 320 -w 1280
  scripts/screenshots --stop
  scripts/screenshots --docs --rebuild                 the pictures in docs/images

The sample data is created on first use. Each later call picks up your edits: it restarts only the gateway after a
change to the gateway's code, templates or static files, and creates the data again only if the schema has changed.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import re
import shutil
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Mapping, Sequence
from fnmatch import fnmatch
from pathlib import Path
from typing import Literal

from playwright.async_api import Page

from tests.support.browser import (
    THEMES,
    BrowserProblems,
    find_axe_violations,
    find_horizontal_overflow,
    launch_browser,
    log_in,
    open_page,
)
from tests.support.sample_data.server import SampleOptions, SampleServer
from tests.support.servers.process import ServerError, install_cleanup_signal_handlers
from tests.support.users import create_user
from tests.support.web_ui import connect_to_ui_server, start_ui_server
from warrener.client.async_client import AsyncClient
from warrener_services.control_plane.db.store import open_store

_DEFAULT_DIRECTORY = Path(__file__).parents[2] / ".warrener"
_RUN_NAME = re.compile(r"\{([\w-]+)\}")

PAGES = {
    "overview": "/",
    "runs": "/runs",
    "run-graph": "/runs/{running}",
    "run-timeline": "/runs/{succeeded}?view=timeline",
    "run-tasks": "/runs/{map}?view=tasks",
    "run-results": "/runs/{map}?view=results",
    "run-grid": "/runs/{map}?view=grid",
    "run-log": "/runs/{failed}?view=log",
    "run-failed": "/runs/{failed}",
    "run-waiting": "/runs/{waits-for-limit}",
    "run-approval": "/runs/{waits-for-approval}",
    "run-deleted": "/runs/{deleted}",
    "task-failed": "/runs/{failed}/tasks/transform",
    "task-retried": "/runs/{succeeded}/tasks/align%5BNA12891%5D",
    "task-running": "/runs/{waits-for-slot}/tasks/train%5Blr0.1-l2%5D",
    "task-waiting": "/runs/{waits-for-worker}/tasks/predict",
    "workflows": "/workflows",
    "workflow": "/workflows/daily-sales",
    "workflow-grid": "/workflows/daily-sales?view=grid",
    "workflow-start": "/workflows/satellite-ingest/start",
    "workers": "/workers",
    "workers-failures": "/workers?view=failures",
    "worker": "/workers/job-node-01",
    "queues": "/queues",
    "queue": "/queues/job",
    "limit": "/limits/warehouse-writers",
    "datasets": "/datasets",
    "dataset": "/datasets/sales",
    "alerts": "/alerts",
    "alert": "/alerts/1",
    "dead-letters": "/dead-letters",
    "dead-letter": "/dead-letters/1",
}
"""The path of each page by name. `{NAME}` stands for the ID of a sample run."""

_DOCS_DIRECTORY = Path(__file__).parents[2] / "docs" / "images"
_DOCS_WIDTH = 1280
_DOCS_PICTURES: dict[str, tuple[Literal["light", "dark"], int]] = {
    "overview": ("light", 961),
    "run-timeline": ("light", 945),
}
"""The pages that the documentation shows, each with its theme and its height in pixels."""
_EXAMPLE_PICTURES = {
    "results": ("variant-calling", "./prepare.py && warrener run variants.yaml", "", 950),
    "grid": ("variant-calling", "sed -i 1,4d data/P1T_L2_2.fq && ! warrener run variants.yaml", "?view=grid", 715),
    "map": ("parameter-sweep", "warrener run sweep.py", "?view=results&sort=-result", 660),
}
"""The pictures of the examples, each with its directory, its command, the view of its run, and its height."""


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/screenshots",
        description=__doc__,
        epilog=textwrap.fill(f"pages: {', '.join(PAGES)}", 110, break_on_hyphens=False),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("pages", nargs="*", metavar="PAGE", help="a page's name, a pattern of names, or a path (default: all pages)")
    add("-t", "--theme", action="append", choices=THEMES, help="repeatable (default: both)")
    add("-w", "--width", action="append", type=int, metavar="PX", help="repeatable (default: 1440)")
    add("--height", type=int, metavar="PX", help="capture only this much of each page (default: the whole page)")
    add("--scale", type=float, default=1, help="device pixels for each CSS pixel (default: 1)")
    add("--click", action="append", default=[], metavar="SELECTOR", help="first click this element; repeatable")
    add("--check", action="store_true", help="also report accessibility violations and sideways scrolling")
    add("--out", type=Path, default=_DEFAULT_DIRECTORY / "screenshots", metavar="DIR", help="(default: %(default)s)")
    add("--data", type=Path, default=_DEFAULT_DIRECTORY / "sample-data", metavar="DIR", help="(default: %(default)s)")
    add("--hostile", action="store_true", help="add hostile text, with the runs {hostile} and {hostile-running}")
    add(
        "--large", action="append", type=int, default=[], metavar="N",
        help="add runs of N tasks: {map-N}, {graph-N}, {map-N-running} and {graph-N-running}; repeatable",
    )  # fmt: skip
    add("--docs", action="store_true", help="write the pictures of the documentation to docs/images instead")
    add("--keep", action="store_true", help="leave the server running")
    add("--serve", action="store_true", help="take no screenshots, print a login link, and leave the server running")
    add("--rebuild", action="store_true", help="create the sample data again")
    add("--stop", action="store_true", help="stop the server, and keep its data")
    return parser.parse_args()


def select_pages(requested: Sequence[str], runs: Mapping[str, str]) -> dict[str, str]:
    """Return the paths of the requested pages, by the start of their file names.

    Raises:
        SystemExit: If a page or a run is unknown.
    """
    paths: dict[str, str] = {}
    for text in requested or ["*"]:
        if text.startswith("/"):
            paths[re.sub(r"\W+", "-", text).strip("-") or "overview"] = text
        elif matches := {name: path for name, path in PAGES.items() if fnmatch(name, text)}:
            paths |= matches
        else:
            sys.exit(f"There is no page {text}. Give a path that starts with /, or one of: {', '.join(PAGES)}")
    if unknown := {name for path in paths.values() for name in _RUN_NAME.findall(path)} - runs.keys():
        sys.exit(f"There is no sample run {min(unknown)}. Choose from: {', '.join(runs)}")
    return {name: _RUN_NAME.sub(lambda found: runs[found[1]], path) for name, path in paths.items()}


async def _capture(page: Page, name: str, arguments: argparse.Namespace) -> None:
    """Write the files of one page. It is loaded only once for all themes and widths."""
    for selector in arguments.click:
        await page.click(selector, timeout=10_000)
    for width in arguments.width or [1440]:
        await page.set_viewport_size({"width": width, "height": arguments.height or 900})
        for theme in arguments.theme or THEMES:
            await page.emulate_media(color_scheme=theme)
            file = arguments.out / f"{name}-{theme}-{width}.png"
            await page.screenshot(path=file, full_page=not arguments.height)
            print(file)
            if arguments.check:
                for fault in [*await find_axe_violations(page), *await find_horizontal_overflow(page)]:
                    print(f"  {fault}")


async def _capture_for_docs(page: Page, name: str) -> None:
    theme, height = _DOCS_PICTURES[name]
    await page.set_viewport_size({"width": _DOCS_WIDTH, "height": height})
    await page.emulate_media(color_scheme=theme)
    file = _DOCS_DIRECTORY / f"ui-{name}.png"
    await page.screenshot(path=file)
    print(file)


async def _capture_examples(directory: Path) -> None:
    """Run the examples in a directory, and write their pictures. This needs bwa, samtools and bcftools."""
    shutil.copytree(_DOCS_DIRECTORY.parents[1] / "examples", directory / "examples")
    async with (
        start_ui_server(directory / "state", trust_workflow_directories=True) as ui,
        launch_browser() as browser,
        open_page(browser, ui.url, BrowserProblems()) as page,
    ):
        await log_in(page, ui.client)
        env = {**os.environ, "WARRENER_GATEWAY": ui.settings.listen_url}
        for name, (example, command, query, height) in _EXAMPLE_PICTURES.items():
            cwd = directory / "examples" / example
            await asyncio.to_thread(subprocess.run, ["bash", "-c", command], cwd=cwd, env=env, check=True)
            await page.set_viewport_size({"width": _DOCS_WIDTH, "height": height})
            await page.goto(f"{ui.url}/runs/last{query}")
            await page.locator('html:not(:has(file-preview:empty, #connection[data-state="connecting"]))').wait_for()
            await page.evaluate("Promise.all([...document.images].map((image) => image.decode()))")
            await page.screenshot(path=_DOCS_DIRECTORY / f"ui-{name}.png")


async def _capture_application(directory: Path) -> None:
    """Start the dose-response example as a launcher, and write the picture of its report."""
    example = _DOCS_DIRECTORY.parents[1] / "examples/dose-response"
    async with (
        start_ui_server(directory / "application-state") as ui,
        launch_browser() as browser,
        open_page(browser, ui.url, BrowserProblems(), width=_DOCS_WIDTH, height=900) as page,
    ):
        async with open_store(ui.settings.store_url) as store:
            token = await create_user(store, "ada", {"screening": "launcher"})
        await ui.client.deploy(example / "dose-response.yaml", project="screening")
        async with AsyncClient(ui.settings.listen_url, token=token) as client:
            await log_in(page, client)
        await page.get_by_label("Compounds").set_input_files(example / "samples/compounds.csv")
        await page.get_by_label("Measurements").last.set_input_files(sorted(example.glob("samples/*")))
        await page.get_by_role("button", name="Start").click()
        await page.frame_locator(".report-frame").get_by_role("heading").wait_for()
        await page.screenshot(path=_DOCS_DIRECTORY / "ui-application.png")


async def _take_screenshots(server: SampleServer, arguments: argparse.Namespace) -> None:
    paths = select_pages([*_DOCS_PICTURES] if arguments.docs else arguments.pages, server.runs)
    problems = BrowserProblems()
    async with (
        connect_to_ui_server(server.settings) as ui,
        launch_browser() as browser,
        open_page(browser, ui.url, problems, device_scale_factor=arguments.scale) as page,
    ):
        await log_in(page, ui.client, next(iter(paths.values())))
        for name, path in paths.items():
            if page.url != ui.url + path:
                await page.goto(ui.url + path)
            # Wait until a live page has connected, so that the screenshot does not show it connecting.
            await page.locator('#connection[data-state="connecting"]').wait_for(state="detached")
            await (_capture_for_docs(page, name) if arguments.docs else _capture(page, name, arguments))
            while problems.seen:
                print(f"  {problems.seen.pop(0)}")


async def _print_login_url(server: SampleServer) -> None:
    async with connect_to_ui_server(server.settings) as ui:
        for name, run in server.runs.items():
            print(f"{name:<22} {ui.url}/runs/{run}")
        print(f"\nLog in at {(await ui.client.create_login_url()).url}")


def main() -> None:
    arguments = _parse_arguments()
    server, keep = SampleServer(arguments.data), arguments.keep or arguments.serve
    if arguments.stop:
        server.stop()
        return
    install_cleanup_signal_handlers()
    if arguments.docs:
        with tempfile.TemporaryDirectory() as directory:
            asyncio.run(_capture_examples(Path(directory)))
            asyncio.run(_capture_application(Path(directory)))
    options = SampleOptions(hostile=arguments.hostile, large_runs=tuple(arguments.large))
    try:
        if arguments.rebuild:
            server.delete()
        print(f"{server.directory}: {server.start(options, detach=keep)}")
        asyncio.run(_print_login_url(server) if arguments.serve else _take_screenshots(server, arguments))
    except ServerError as error:
        sys.exit(str(error))
    finally:
        if not keep:
            server.stop()


if __name__ == "__main__":
    main()
