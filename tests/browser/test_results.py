"""What a user sees of a run's results, and the start of a run with an uploaded file."""

from __future__ import annotations

import gzip
import hashlib
from pathlib import Path

import pytest
from playwright.async_api import Page, expect

from tests.support.browser import BrowserProblems, find_axe_violations
from tests.support.page_scenarios import get_link, get_text, list_texts, wait_for_run
from tests.support.users import bearer, create_user
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer, write_report
from warrener_services.control_plane.db.store import open_store

SWEEP = """\
import logging
from dataclasses import dataclass
from pathlib import Path

from warrener import task, workflow

@dataclass
class Search:
    count: int
    label: str = "x"

@task
def score(rate: int) -> dict:
    logging.log(logging.WARNING if rate == 2 else logging.INFO, "rate %d", rate)
    return {"loss": (rate - 51) ** 2}

@task
def read(sheet: Path):
    import pandas

    return pandas.read_csv(sheet)

@workflow
def sweep(search: Search, sheet: Path):
    score.map(range(search.count))
    return read(sheet)
"""
PIPELINE = """\
workflow: samples
params: {sheet: {type: file}}
tasks:
  align:
    for_each: {table: "{{ params.sheet }}"}
    outputs: lanes/{{ sample }}_{{ lane }}.txt
    shell: test {{ lane }} != bad && cat genome.txt {{ params.sheet }} > {{ outputs }}
  merge:
    inputs: lanes/{{ sample }}_{{ lane }}.txt
    outputs: merged/{{ sample }}.txt
    shell: cat {{ inputs }} > {{ outputs }}
"""


async def start_with_file(page: Page, content: bytes) -> str:
    """Submit the open form with a file, and return the ID of the new run."""
    await page.set_input_files("[type=file]", {"name": "my sheet.csv", "mimeType": "text/csv", "buffer": content})
    await page.get_by_role("button", name="Start the run").click()
    await page.wait_for_url("**/runs/*")
    return page.url.rpartition("/")[2]


@pytest.mark.parametrize("ui_options", [{"trust_workflow_directories": True}])
async def test_python_run_shows_its_result_scores_log_and_source(page: Page, ui_server: UiServer, tmp_path: Path):
    (tmp_path / "ui_sweep.py").write_text(SWEEP)
    await ui_server.client.deploy(tmp_path / "ui_sweep.py")
    await page.goto(f"{ui_server.url}/workflows/sweep/start")
    await page.get_by_label("search.count").fill("53")
    run = await start_with_file(page, b"city,size\n" + b"Oslo,7\n" * 100_000)
    await wait_for_run(ui_server.client, run, "succeeded")
    await expect(page.locator("#run-result h3")).to_have_text("DataFrame of 100,000 \N{MULTIPLICATION SIGN} 2")
    await expect(page.locator("#run-result tr:first-child td")).to_have_text(["Oslo", "7"])
    await expect(page.locator(".tab-count")).to_have_text("54")
    assert get_text(await ui_server.fetch("/runs"), ".progress") == "54/54"

    await write_report(ui_server, run, tmp_path / "report.html")
    assert "<td>Oslo</td>" in (tmp_path / "report.html").read_text()

    await page.get_by_role("link", name="Results").click()
    await page.get_by_label("Sort by loss, ascending").click()
    await expect(page.locator("#result-rows tr:first-child .mono")).to_have_text(["51", "0"])
    assert await find_axe_violations(page) == []

    log = await ui_server.fetch(f"/runs/{run}?view=log&level=warning")
    assert (list_texts(log, ".run-log a"), len(log.select(".run-log time"))) == (["score[2]"], 1)

    async with open_store(ui_server.settings.store_url) as store:
        users = [bearer(await create_user(store, role, {"default": role})) for role in ("viewer", "submitter")]
    for path in (f"/runs/{run}", "/workflows/sweep"):
        pages = [await ui_server.http.get(f"{path}?view=source", headers=user) for user in users]
        assert ["def score(" in one.raise_for_status().text for one in pages] == [False, True]


@pytest.mark.parametrize("ui_options", [{}, {"trust_workflow_directories": True}], ids=["uploaded", "in place"])
async def test_grids_show_where_an_uploaded_sample_failed(page: Page, ui_server: UiServer, tmp_path: Path):
    (tmp_path / "samples.yaml").write_text(PIPELINE)
    (tmp_path / "genome.txt").write_text("ACGT\n")
    # The job worker's roots decide whether the directory is uploaded.
    await wait_until(ui_server.client.list_workers, lambda workers: any(one.kind == "job" for one in workers))
    await ui_server.client.deploy(tmp_path / "samples.yaml")
    await page.goto(f"{ui_server.url}/workflows/samples/start")
    run = await start_with_file(page, b"sample,lane\nA,1\nB,1\nB,bad\n")
    await wait_for_run(ui_server.client, run, "failed")

    await page.get_by_role("link", name="Grid").click()
    await expect(page.locator(".grid tbody th")).to_have_text(["B", "A"])
    await page.get_by_title("align: failed").click()
    await expect(page.locator("h1")).to_have_text("align[B,bad]")

    await page.goto(f"{ui_server.url}/workflows/samples/start?source_run={run}")
    run = await start_with_file(page, b"sample,lane\nC,1\n")
    await wait_for_run(ui_server.client, run, "succeeded")
    await page.locator("#run-facts").get_by_role("link", name="samples").click()
    await page.get_by_role("link", name="Grid").click()
    await expect(page.locator(".grid td:nth-child(2) a")).to_have_class(["state-succeeded", "state-failed"])
    await page.goto(f"{ui_server.url}/runs/{run}/tasks/merge[C]")
    await expect(page.locator("file-preview pre")).to_have_text("ACGT sample,lane C,1")


async def test_upload_above_the_quota_is_explained(page: Page, ui_server: UiServer, problems: BrowserProblems):
    tasks = {"count": {"shell": "wc -c < {{ params.sheet }}"}}
    await ui_server.client.deploy({"workflow": "w", "params": {"sheet": {"type": "file"}}, "tasks": tasks})
    await ui_server.client.apply({"projects": {"default": {"quotas": {"storage": "1MB"}}}})
    problems.allow("409")
    await page.goto(f"{ui_server.url}/workflows/w/start")
    await page.set_input_files("[type=file]", {"name": "a", "mimeType": "text/csv", "buffer": b"x" * 2_000_000})
    await page.get_by_role("button", name="Start the run").click()
    await expect(page.locator(".field-problem")).to_contain_text("would exceed the storage quota")
    await wait_for_run(ui_server.client, await start_with_file(page, b""), "succeeded")


async def test_browser_computes_the_digests_of_hashlib(page: Page, ui_server: UiServer):
    sizes = [*range(130), 4 * 1024**2 + 64]
    await page.goto(ui_server.url)
    script = """async (sizes) => {
        const { hashFile } = await import("/static/any/uploads.js");
        const create = (size) => new Blob([new Uint8Array(size).map((_, index) => index % 251)]);
        return Promise.all(sizes.map((size) => hashFile(create(size), () => {})));
    }"""
    content = bytes(range(251)) * 20_000
    assert await page.evaluate(script, sizes) == [hashlib.sha256(content[:size]).hexdigest() for size in sizes]


async def test_hostile_and_huge_files_are_harmless(page: Page, ui_server: UiServer):
    script = """
        echo '<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9" onload="alert(1)"/>' > a.svg
        echo '<p>Report</p>' > b.html
        echo GIF89a > c.gif
        seq 100000 > d.csv && truncate -s 20M d.csv
        seq 450
    """
    task = {"shell": script, "outputs": ["a.svg", "b.html", "c.gif", "d.csv"]}
    run = (await ui_server.client.submit({"workflow": "w", "tasks": {"write": task}})).id
    await wait_for_run(ui_server.client, run, "succeeded")

    await page.goto(f"{ui_server.url}/runs/{run}/tasks/write")
    await expect(page.get_by_alt_text("Preview of a.svg")).to_have_js_property("naturalWidth", 9)
    await expect(page.frame_locator("file-preview iframe").locator("p")).to_have_text("Report")
    await expect(page.locator(".preview-problem")).to_have_text("No preview. The image is damaged or unavailable.")
    image = await ui_server.http.get(f"/runs/{run}/content?path=a.svg")
    assert image.headers["content-security-policy"].startswith("sandbox; default-src 'none'")
    await ui_server.fetch(f"/runs/{run}/content?path=d.csv", status=404)

    huge = await ui_server.fetch(f"/runs/{run}?view=files&path=d.csv")
    assert list_texts(huge, "#preview td") == [*map(str, range(2, 52))]
    assert len(gzip.compress(huge.encode())) < 25_000
    log = await ui_server.fetch(get_link(await ui_server.fetch(f"/runs/{run}?view=log"), "[rel=next]"))
    assert list_texts(log, ".run-log .mono") == [*map(str, range(201, 401))]
