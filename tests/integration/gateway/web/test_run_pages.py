"""The HTML of the pages Runs, Run and Task. `tests/browser/test_run_actions.py` tests their buttons."""

from __future__ import annotations

import asyncio
import gzip
import traceback
from collections.abc import AsyncIterator, Awaitable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import patch
from urllib.parse import urldefrag

import pytest
from bs4 import BeautifulSoup
from sqlalchemy import event
from typer.testing import CliRunner

from tests.support.page_scenarios import (
    GATED,
    MARKUP,
    create_failed_run,
    create_gated_run,
    get_link,
    get_text,
    list_texts,
    wait_for_run,
)
from tests.support.sample_data.enormous import write_large_run
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer, start_ui_server
from warrener.api.links import build_task_path
from warrener.api.runs import RunCommandResponse
from warrener_services.cli.__main__ import app
from warrener_services.control_plane.db.changes import AttemptChanges, ChangeSet
from warrener_services.control_plane.db.queries.run_graphs import RunGraphQueries
from warrener_services.control_plane.db.rows.tasks import PilotRow
from warrener_services.control_plane.db.store import open_store
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.web.pages import run as run_page

VIEWS = ("graph", "timeline", "tasks", "results", "grid", "log", "source", "files", "resources", "details")


async def list_runs(server: UiServer, query: str) -> list[str]:
    page = await server.fetch(f"/runs?{query}")
    return [str(box["value"]) for box in page.select("#runs [data-select-row]")]


@pytest.mark.slow
async def test_list_of_runs_filters_pages_and_previews(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    assert get_text(await fetch("/runs"), ".empty-title") == "No runs yet"
    failed = await create_failed_run(client, owner="ada", tags=[MARKUP], params={"day": "friday"})
    gated = await create_gated_run(client, owner="grace")

    page = await fetch("/runs")
    assert "exit" in get_text(page, f"#run-rows-{failed} .fill")
    assert get_link(page, f"#run-rows-{failed} .note-task") == build_task_path(failed, "transform")
    assert get_text(page, f"#run-rows-{failed} .progress") == "1/3, 1 failed"
    assert get_text(page, f"#run-rows-{gated} .wait-summary") == "Needs approval"
    assert get_text(page, f"#run-rows-{gated} .state") == "Waiting"

    assert await list_runs(ui_server, "workflow=&since=24h") == [gated, failed]
    for query in ("state=failed", "owner=ada", "workflow=etl", f"tag={MARKUP}", "param=day=friday", f"before={gated}"):
        assert await list_runs(ui_server, query) == [failed], query
    assert await list_runs(ui_server, "until=1h") == []
    page = await fetch(f"/runs?owner=ada&state=failed&tag={MARKUP}")
    assert get_text(page, ".page-command code") == f"warrener runs --state failed --tag '{MARKUP}' --owner ada"

    page = await fetch(f"/runs?param={MARKUP}&owner=ada", status=422)
    assert "NAME=VALUE" in get_text(page, ".notice")
    assert [page.select(f"input[name={name}]")[0]["value"] for name in ("param", "owner")] == [MARKUP, "ada"]
    assert not page.select("x-hostile")

    for action, affected, other in (("cancel", gated, failed), ("rerun", failed, gated)):
        for query in (f"run={failed}&run={gated}", "since=1h"):
            page = await fetch(f"/runs/{action}?{query}")
            assert [box["value"] for box in page.select("[data-select-row]")] == [affected]
        assert other in get_text(await fetch(f"/runs/{action}?run={other}"), "#unaffected")
    assert get_text(await fetch("/runs/cancel?state=failed"), "h1") == "Nothing to cancel"
    assert [(await client.get_status(run)).audit_log for run in (failed, gated)] == [[], []]


@pytest.mark.slow
async def test_lists_and_previews_say_what_each_run_is_for(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    older, failed = [await create_failed_run(client, params={"day": day}) for day in ("2026-03-03", "2026-03-04")]
    params = {"api_token": "hunter2", "b": MARKUP, "c": ["x" * 100] * 500, "when": "2026-03-05"}
    gated = (await client.submit(GATED | {"params": params | {"when": ""}}, params)).id
    dated = await create_gated_run(client, logical_time=datetime(2026, 3, 6, tzinfo=UTC))
    await wait_until(lambda: client.list_tasks(gated, state=["deferred"]), lambda page: page.tasks)
    subjects = {
        dated: "For 2026-03-06 00:00:00 UTC",
        gated: f"when 2026-03-05 api_token *** b {MARKUP} …",
        failed: "day 2026-03-04",
        older: "day 2026-03-03",
    }
    for path, selector, runs in (
        ("/runs", "#runs", [*subjects]),
        ("/workflows/etl", "#run-rows", [failed, older]),
        ("/", "#failures", [failed, older]),
        ("/", "#waiting", [dated, gated]),
        ("/", "#finished", [failed, older]),
        ("/runs/cancel?since=1h", "#bulk", [dated, gated]),
        ("/runs/rerun?since=1h", "#bulk", [failed, older]),
        (f"/runs/cancel?run={failed}", "#unaffected", [failed]),
    ):
        page = await fetch(path)
        assert list_texts(page, f"{selector} .run-subject") == [subjects[run] for run in runs], (path, selector)
        assert not [text for text in ("hunter2", "x" * 200) if text in str(page)], path
        assert not page.select("x-hostile"), path

    cells = ":is(.state-cell, .progress-cell)"
    previews = [await fetch(f"/runs/{action}?since=1h") for action in ("cancel", "rerun")]
    assert [text for page in previews for text in list_texts(page, cells)] == list_texts(await fetch("/runs"), cells)
    assert list_texts(previews[0], ".state-cell") == ["Waiting", "Waiting"]
    assert list_texts(previews[0], ".fill")[0] == "Cancels the tasks that are still waiting"
    assert list_texts(previews[1], ".fill")[0] == "Reruns its failed and cancelled tasks, and keeps 1 succeeded task"


@pytest.mark.slow
async def test_list_counts_the_task_that_publishes_files(ui_server: UiServer, tmp_path: Path):
    tasks = {"write": {"shell": "echo rows > rows.csv", "outputs": ["rows.csv"], "needs": ["review"]}}
    workflow = GATED | {"tasks": GATED["tasks"] | tasks, "publish": ["rows.csv"], "directory": str(tmp_path)}
    run = await ui_server.client.submit(workflow)
    await wait_for_run(ui_server.client, run.id, "running")
    assert get_text(await ui_server.fetch("/runs"), ".progress") == "0/3"
    assert get_text(await ui_server.fetch(f"/runs/{run.id}"), "[href$='view=tasks'] .tab-count") == "3"


@pytest.mark.slow
async def test_preview_does_not_cancel_the_cleanup_of_a_cancelled_run(ui_server: UiServer):
    client, gated = ui_server.client, {"approve": True, "argv": ["true"]}
    run = await client.submit({"workflow": "tidy", "tasks": {"work": gated, "unlock": gated}, "finally": ["unlock"]})
    await wait_for_run(client, run.id, "running")
    await client.cancel(run.id)
    await wait_for_run(client, run.id, "cancelling")
    page = await ui_server.fetch(f"/runs/cancel?run={run.id}")
    assert not page.select("[data-select-row]")
    assert "already being cancelled" in get_text(page, "#unaffected")


@pytest.mark.slow
@pytest.mark.parametrize(("path", "selector"), [("/runs/{}", "#cancel form"), ("/runs/cancel?run={}", "#bulk")])
async def test_outdated_cancel_form_does_not_stop_cleanup(ui_server: UiServer, path: str, selector: str):
    client, gated = ui_server.client, {"approve": True, "argv": ["true"]}
    run = await client.submit({"workflow": "tidy", "tasks": {"work": gated, "unlock": gated}, "finally": ["unlock"]})
    await wait_for_run(client, run.id, "running")
    [form] = (await ui_server.fetch(path.format(run.id))).select(selector)
    await client.cancel(run.id)
    await wait_until(lambda: client.get_task(run.id, "unlock"), lambda task: task.state == "deferred")

    query = {field["name"]: field["value"] for field in form.select("[type=hidden][data-in=query]")}
    await client._post(Any, str(form["action"]).removeprefix("/api/v1"), {"runs": [run.id]}, **query)
    await wait_until(lambda: client.get_status(run.id), lambda view: len(view.audit_log) == 2)
    assert (await client.get_task(run.id, "unlock")).state == "deferred"

    await client.cancel(run.id)
    await wait_for_run(client, run.id, "cancelled")
    assert (await client.get_task(run.id, "unlock")).state == "cancelled"


@pytest.mark.slow
async def test_pages_say_that_a_map_has_no_items(ui_server: UiServer):
    empty = {"for_each": "{{ params.days }}", "argv": ["true"]}
    params = {"days": {"type": "list", "default": []}}
    run = await ui_server.client.submit({"workflow": "idle", "params": params, "tasks": {"a": empty, "b": empty}})
    await wait_for_run(ui_server.client, run.id, "succeeded")
    assert get_text(await ui_server.fetch(f"/runs/{run.id}"), "#empty-maps") == "2 maps succeeded with no items to run."

    page = await ui_server.fetch(build_task_path(run.id, "a"))
    assert "Map of the run" in get_text(page, ".page-header")
    assert "This map has no items" in list_texts(page, ".empty-title")
    assert not page.select(".task-log")


async def test_failed_run_leads_to_its_error_its_tasks_and_its_files(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    run = await create_failed_run(client, params={"day": MARKUP}, note=MARKUP)

    page = await fetch(f"/runs/{run}")
    assert get_text(page, "#run-notices .code") == f"no column {MARKUP}"
    assert list_texts(page, ".state-counts li") == ["1 succeeded", "1 failed", "1 upstream failed"]
    assert list_texts(page, ".page-header .actions button") == ["Rerun…"]

    task = await fetch(get_link(page, "#run-notices .button"))
    assert (get_text(task, "h1"), get_text(task, ".page-title .state")) == ("transform", "Failed")
    assert "Exit code3" in list_texts(task, "#task-facts div")
    assert get_text(task, "#command .code").endswith("exit 3")
    assert MARKUP in get_text(task, "#log-lines")
    assert [list_texts(task, f"#{side} a") for side in ("upstream", "downstream")] == [["extract"], ["load"]]

    for query, names in (
        ("", ["transform", "extract", "load"]),
        ("sort=number&offset=1", ["transform", "load"]),
        ("state=succeeded", ["extract"]),
        ("search=OA", ["load"]),
        ("group=load&state=", ["load"]),
    ):
        found = list_texts(await fetch(f"/runs/{run}?view=tasks&{query}"), "[data-row-link]")
        assert (found[:1], {*found}) == (names[:1], {*names}), query
    page = await fetch(f"/runs/{run}?view=tasks&state=broken&search=kept", status=422)
    assert page.select("input[name=search]")[0]["value"] == "kept"

    files = await fetch(f"/runs/{run}?view=files")
    assert (await ui_server.http.get(get_link(files, "a[aria-label=Download][href$='rows.csv']"))).text == "rows\n"
    await fetch(f"/runs/{run}?view=files&path=../..", status=422)

    links = set()
    for path in (*(f"/runs/{run}?view={view}" for view in VIEWS), build_task_path(run, "transform")):
        page = await fetch(path)
        assert not page.select("x-hostile, [style], script:not([src])"), path
        ids = [element["id"] for element in page.select("[id]")]
        assert len(ids) == len({*ids}), path
        links |= {urldefrag(str(link["href"])).url for link in page.select("[href]")}
    for link in links:
        if link.startswith(("/runs", "/api/", "/static/")):
            assert (await ui_server.http.get(link)).status_code == 200, link

    run = (await client.skip(run, "transform", succeeded=True, reason="The column is optional.")).id
    await wait_for_run(client, run, "succeeded")
    for path in (f"/runs/{run}", build_task_path(run, "transform")):
        assert "Skip transform as succeeded" in get_text(await fetch(path), ".notice")
    assert "The column is optional." in get_text(await fetch(f"/runs/{run}?view=details"), "#audit-log")


@pytest.mark.slow
async def test_returned_files_and_dates_are_readable(ui_server: UiServer):
    client, fetch, stored = ui_server.client, ui_server.fetch, f".values/{'d' * 64}"
    file = {"$type": "file", "value": {"$type": "stored", "value": "d" * 64, "format": "file", "name": "a.txt"}}
    tasks = {"file": {"argv": ["false"]}, "day": {"argv": ["false"]}}
    tasks["writer"] = {"shell": f"mkdir -p {stored}; echo rows > {stored}/a.txt"}
    run = (await client.submit({"workflow": "w", "tasks": tasks})).id
    for name, output in (("file", file), ("day", {"$type": "date", "value": "2026-12-30"})):
        await wait_for_run(client, run, "failed")
        run = (await client.skip(run, name, succeeded=True, output=output)).id
    await wait_for_run(client, run, "succeeded")

    page = await fetch(f"/runs/{run}?view=results")
    assert {"a.txt", "2026-12-30"} < {*list_texts(page, "#result-rows .result")}
    link = get_link(await fetch(build_task_path(run, "file")), "#output h3 a")
    assert (await ui_server.http.get(get_link(await fetch(link), "#files a.button[href*='/files/']"))).text == "rows\n"


@pytest.mark.slow
async def test_rerun_is_explained_on_the_page_and_in_the_report(ui_server: UiServer, tmp_path: Path):
    client, fetch = ui_server.client, ui_server.fetch
    tasks = {
        "check": {"for_each": ["a", "b"], "shell": f"test {{{{ item }}}} = a || test -e {tmp_path}/fixed || exit 7"},
        "load": {"needs": ["check"], "argv": ["true"]},
    }
    workflow = {"workflow": "w", "params": {"day": "monday", "rows": 200}, "tasks": tasks}
    run = (await client.submit(workflow, {"day": "friday"})).id
    await wait_for_run(client, run, "failed")
    page = await fetch(f"/runs/{run}")
    assert list_texts(page, "#rerun-tasks p") == ["Failed or cancelled: check (1 of 2)", "Blocked by a failure: load"]
    assert "Logical time" not in list_texts(page, "#run-facts dt")
    assert page.select("#run-chain") == []
    details = await fetch(get_link(page, "#run-facts a.chip"))
    assert list_texts(details, "#default-params :is(dt, dd)") == ["rows", "200"]
    error = (await client.get_task(run, "check[b]")).message

    (tmp_path / "fixed").touch()
    first = run
    run = (await client.rerun(first, reason="Fixed the data.")).id
    await wait_for_run(client, run, "succeeded")
    assert list_texts(await fetch(f"/runs/{run}"), "#run-chain .state") == ["Failed", "Succeeded"]
    for path in (f"/runs/{first}", build_task_path(first, "check[b]")):
        page = await fetch(path)
        assert get_link(page, "#continued-notice a").startswith(f"/runs/{run}")
        assert list_texts(page, ".page-header .actions button") == []
    env = {"WARRENER_GATEWAY": ui_server.settings.listen_url, "WARRENER_STATE": str(ui_server.settings.state)}
    result = await asyncio.to_thread(
        CliRunner(env=env).invoke, app, ["runs", "report", run, "-o", "-"], catch_exceptions=False
    )
    report = BeautifulSoup(result.stdout, "html.parser")
    assert get_text(report, ".notice-title") == "This run continues 1 earlier run"
    assert "Fixed the data." in get_text(report, ".notice")
    assert "check[b]" in get_text(report, ".report-failure h3")
    assert get_text(report, ".report-failure p") == error


@pytest.fixture
async def trusting_server(tmp_path: Path) -> AsyncIterator[UiServer]:
    """Provide an installation whose workers publish into the directories of workflows."""
    async with start_ui_server(tmp_path / "state", trust_workflow_directories=True) as server:
        yield server


@pytest.mark.slow
async def test_page_of_a_linked_run_says_why_it_was_started(trusting_server: UiServer, tmp_path: Path):
    client = trusting_server.client
    tasks = {
        "a": {"outputs": "out", "shell": "echo {{ params.x }} > out"},
        "b": {"needs": ["a"], "shell": f"test -e {tmp_path}/fixed"},
    }
    (tmp_path / "project").mkdir()
    directory = str(tmp_path / "project")
    workflow = {"workflow": "w", "directory": directory, "params": {"x": 1}, "publish": ["out"], "tasks": tasks}
    first = (await client.submit(workflow)).id
    await wait_for_run(client, first, "failed")
    (tmp_path / "fixed").touch()
    await wait_for_run(client, (await client.submit(workflow, {"x": 2})).id, "succeeded")

    async def show(command: Awaitable[RunCommandResponse]) -> BeautifulSoup:
        run = (await command).id
        await wait_for_run(client, run, "succeeded")
        return await trusting_server.fetch(f"/runs/{run}")

    await show(client.skip(first, "b"))
    page = await show(client.rerun(first, ["a"], skip_downstream=True))
    assert "Skip b" in get_text(page, "#run-notices")
    assert "Rerun a without downstream tasks" in get_text(page, "#run-notices")
    page = await show(client.rerun(first, params={"x": 3}))
    assert list_texts(page, "#run-chain .started-by") == ["skip b", "only a", "other parameters"]
    assert "overridden" not in get_text(page, "#run-notices")
    assert get_text(page, "#publish-warning").startswith("Warning: did not publish out, because the newer run")


@pytest.mark.slow
async def test_waiting_runs_and_maps(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    tasks = {**GATED["tasks"], "each": {"for_each": ["a/b", "c?d"], "argv": ["true"]}}
    run = (await client.submit({"workflow": "release", "tasks": tasks})).id
    await wait_for_run(client, run, "running")
    await wait_until(lambda: client.get_task(run, "each"), lambda task: task.state == "succeeded")
    review = await fetch(get_link(await fetch(f"/runs/{run}"), "#run-notices .notice-title a"))
    assert get_text(review, ".page-title .state") == "Needs approval"
    assert list_texts(review, "select[name='answer.audience'] option") == ["Choose…", "internal", "public"]
    items = await fetch(build_task_path(run, "each"))
    assert len(items.select("#task-rows tr")) == 2
    assert get_text(await fetch(get_link(items, "#task-rows [data-row-link]")), "h1").startswith("each[")
    await client.cancel(run, reason="Wrong branch.")
    await wait_for_run(client, run, "cancelled")
    assert "Wrong branch." in get_text(await fetch(f"/runs/{run}"), "#run-notices")


@pytest.mark.slow
async def test_unfinished_run_shows_a_failed_item_but_not_a_tolerated_failure(ui_server: UiServer):
    tasks = {
        "optional": {"argv": ["false"], "allow_failure": True},
        "each": {"for_each": ["a"], "argv": ["false"]},
    }
    run = (await ui_server.client.submit(GATED | {"tasks": GATED["tasks"] | tasks})).id
    await wait_until(
        lambda: ui_server.client.list_tasks(run, state=["failed"]),
        lambda page: {"optional", "each[a]"} <= {task.name for task in page.tasks},
    )
    page = await ui_server.fetch(f"/runs/{run}?view=tasks")
    assert get_text(page, ".notice.tone-danger .notice-title") == "each[a] failed"
    assert list_texts(page, "#task-rows tr:has(.badge) [data-row-link]") == ["optional"]
    assert get_text(page, "#task-rows .wait-summary") == "Needs approval"


async def test_pages_display_no_credentials_but_their_forms_use_the_true_values(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    signed = "https://example.org/a?X-Amz-Signature=hunter2"
    params = {"db": "postgresql://ada:hunter2@db/x", "urls": [signed], "api_token": "hunter2", "day": "friday"}
    task = {"for_each": {"over": "params.urls", "key": "item"}, "argv": ["false", "{{ item }}", "{{ params.db }}"]}
    workflow = {"workflow": "fetch", "params": params | {"day": "monday"}, "tasks": {"get": task}}
    run = (await client.submit(workflow, params, note=signed)).id
    await client.announce("raw", uri=signed)
    await wait_for_run(client, run, "failed")
    item, form_path = f"get[{signed}]", f"/workflows/fetch/start?source_run={run}"

    run_paths = [*(f"/runs/{run}?view={view}" for view in VIEWS), *(build_task_path(run, n) for n in ("get", item))]
    for path in ("/", "/runs", "/datasets/raw", "/workflows/fetch/start", form_path, *run_paths):
        page = await fetch(path)
        fields = page.select("[title], [placeholder], input:not([type=hidden])")
        texts = [str(field.get(name)) for field in fields for name in ("title", "placeholder", "value")]
        assert "hunter2" not in page.get_text() + "".join(texts), path
    page = await fetch(build_task_path(run, item))
    assert get_text(page, "h1") == "get[https://example.org/a?***]"
    assert page.select("[name='tasks[]']")[0]["value"] == item
    assert page.select(".page-command [data-copy]")[0]["data-copy"] == f"warrener status '{run}/{item}'"

    form = await fetch(form_path)
    assert "hunter2" not in str(form)
    assert form.select("[name='param_texts.db']")[0]["placeholder"] == "postgresql://ada:***@db/x"
    copied = [field["value"] for field in form.select("[name='copied_params[]']")]
    assert {*copied} == {"db", "urls", "api_token"}
    body = {"source_run": run, "copied_params": copied, "param_texts": {"api_token": "new"}}
    response = await ui_server.http.post("/api/v1/workflows/fetch/runs", json=body)
    started = await client.get_status(response.raise_for_status().json()["id"])
    assert started.params == {"db": params["db"], "urls": [signed], "api_token": "new"}
    response = await ui_server.http.post("/api/v1/workflows/fetch/runs", json={"copied_params": ["day"]})
    assert (response.status_code, response.json()["problems"][0].partition(":")[0]) == (422, "params.day")


@pytest.mark.slow
async def test_new_run_copies_values_that_a_form_field_would_change(ui_server: UiServer):
    params = {"prefix": "", "newline": "\r\n", "day": "friday"}
    run = await ui_server.client.submit({**GATED, "params": dict.fromkeys(params, "default")}, params)
    form = await ui_server.fetch(f"/workflows/release/start?source_run={run.id}")
    copied = [field["value"] for field in form.select("[name='copied_params[]']")]
    body = {"source_run": run.id, "copied_params": copied}
    response = await ui_server.http.post("/api/v1/workflows/release/runs", json=body)
    started = await ui_server.client.get_status(response.raise_for_status().json()["id"])
    assert started.params == {"prefix": "", "newline": "\r\n"}


@pytest.mark.slow
async def test_attempts_and_cache_hits(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    flaky = {"shell": "echo try {{ attempt }}; test {{ attempt }} = 2", "retries": {"count": 1, "delay": "0s"}}
    workflow = {"workflow": "flaky", "tasks": {"flaky": flaky, "stable": {"argv": ["true"], "cache": True}}}
    first = (await client.submit(workflow)).id
    await wait_for_run(client, first, "succeeded")

    page = await fetch(build_task_path(first, "flaky"))
    assert list_texts(page, "#task-attempts .state") == ["Failed", "Succeeded"]
    assert get_text(page, "#log-lines") == "try 2"
    page = await fetch(get_link(page, "#attempt-1 a"))
    assert (get_text(page, "#log-lines"), get_text(page, "a[aria-current=true]")) == ("try 1", "Attempt 1")
    await fetch(build_task_path(first, "flaky", 3), status=404)

    second = (await client.submit(workflow)).id
    await wait_for_run(client, second, "succeeded")
    page = await fetch(build_task_path(second, "stable"))
    assert (get_text(page, ".page-title .state"), get_link(page, "#task-facts a")) == ("Cached", f"/runs/{first}")


@pytest.mark.slow
async def test_pages_say_that_no_scheduler_is_running(ui_server: UiServer, monkeypatch: pytest.MonkeyPatch):
    with monkeypatch.context() as patch:
        patch.setattr(GatewayContext, "has_scheduler", False)
        assert (await ui_server.fetch("/")).select("#problems .notice") == []
    run = await create_gated_run(ui_server.client)
    paths = ("/runs", f"/runs/{run}", build_task_path(run, "review"))
    for has_scheduler in (True, False):
        monkeypatch.setattr(GatewayContext, "has_scheduler", has_scheduler)
        for path in paths:
            notices = (await ui_server.fetch(path)).select("#interruption, #scheduler-notice .notice")
            assert len(notices) == (not has_scheduler), path
    assert "No scheduler is running" in get_text(await ui_server.fetch("/"), "#problems .notice")


@pytest.mark.slow
async def test_deleted_run_shows_its_workflow_and_state(sample: UiServer, sample_server):
    run = sample_server.runs["deleted"]
    for path in (f"/runs/{run}", build_task_path(run, "load")):
        page = await sample.fetch(path)
        assert (get_text(page, "h1"), get_text(page, ".page-title .state")) == ("daily-sales", "Failed")


@pytest.mark.slow
async def test_errors_are_pages_and_short_ids_redirect(ui_server: UiServer):
    run = await create_gated_run(ui_server.client)
    for path, status, text in (
        ("/no-such-page", 404, "no page at this address"),
        ("/runs/0000000000000000", 404, "no run 0000000000000000"),
        (f"/runs/{run}/tasks/reviw", 404, "review"),
        (f"/runs/{run}?view={MARKUP}", 422, "graph"),
        ("/runs/cancel?run=!", 422, "runs[0]"),
    ):
        page = await ui_server.fetch(path, status=status)
        assert text in get_text(page, ".error-page").lower(), path
        assert not page.select("x-hostile")
    for path, location in (
        ("/runs/last?view=tasks", f"/runs/{run}?view=tasks"),
        (f"/runs/{run[:6]}/tasks/review", build_task_path(run, "review")),
    ):
        assert (await ui_server.http.get(path)).headers["location"] == location


@pytest.fixture
def page_queries(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Provide the SQL statements that pages execute, without those of the scheduler and of background tasks."""
    statements: list[str] = []
    read = GatewayContext.read

    def record(*args):
        statements.append(args[2])

    def read_and_record(self, work):
        if not any("/web/pages/" in frame.f_code.co_filename for frame, _ in traceback.walk_stack(None)):
            return read(self, work)

        def recorded_work(tx):
            connection = tx.runs._connection
            event.listen(connection, "before_cursor_execute", record)
            try:
                return work(tx)
            finally:
                event.remove(connection, "before_cursor_execute", record)

        return read(self, recorded_work)

    monkeypatch.setattr(GatewayContext, "read", read_and_record)
    return statements


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "size"),
    [("map", 3_000), *(pytest.param(shape, 100_000, marks=pytest.mark.slow) for shape in ("map", "graph"))],
)
async def test_pages_do_not_grow_with_the_run(ui_server: UiServer, page_queries: list[str], shape, size):
    async with open_store(ui_server.settings.store_url) as store:
        small, large = [await write_large_run(store, count, shape, "failed") for count in (600, size)]

    async def measure(run: str, view: str) -> tuple[int, int]:
        failure = (await ui_server.client.get_status(run, max_tasks=0)).failure
        path = build_task_path(run, failure.task) if view == "task" else f"/runs/{run}?view={view}"
        page_queries.clear()
        response = await ui_server.http.get(path)
        assert response.status_code == 200
        return len(gzip.compress(response.content)), len(page_queries)

    for run in (small, large):
        await measure(run, "graph")  # This fills the cache of the run's graph.
        (await ui_server.http.get(f"/api/v1/runs/{run}/timeline")).raise_for_status()  # The page must contain it.
    for view in ("graph", "timeline", "tasks", "results", "grid", "log", "details", "task"):
        (_, small_queries), (large_bytes, large_queries) = await measure(small, view), await measure(large, view)
        assert large_bytes <= 25_000, view
        assert 0 < large_queries <= small_queries + 2, view


@pytest.mark.slow
async def test_page_of_a_large_run_does_not_wait_for_its_first_timeline(
    ui_server: UiServer, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(run_page, "MAX_AWAITED_TIMELINE_TASKS", 50)
    async with open_store(ui_server.settings.store_url) as store:
        path = f"/runs/{await write_large_run(store, 100)}?view=timeline"
    with patch.object(
        RunGraphQueries, "list_attempt_times", autospec=True, side_effect=RunGraphQueries.list_attempt_times
    ) as read:
        assert get_text(await ui_server.fetch(path), "#run-view .empty-title") == "Loading the timeline"
        await ui_server.fetch(f"{path}&group=unknown", status=404)
        assert read.call_count == 0
        update = (await ui_server.http.get("/live", params={"page": path})).json()
        assert "Critical path" in update["regions"]["run-view"]
        assert "Critical path" in get_text(await ui_server.fetch(path), "#run-view")
        assert read.call_count == 1


@pytest.mark.slow
async def test_task_of_a_driver_offers_neither_rerun_nor_skip(ui_server: UiServer):
    client = ui_server.client
    run = (await client.submit({"workflow": "w", "tasks": {"program": {"driver": {}, "lease": "10m"}}})).id
    await wait_for_run(client, run, "running")
    await client.drive(run, {"a": {"shell": "false"}})
    await client.drive(run, result="failed")
    await wait_for_run(client, run, "failed")
    for name in ("program", "a"):
        assert list_texts(await ui_server.fetch(build_task_path(run, name)), ".page-header .actions button") == []
        assert "by starting program again" in (await client.explain_task(run, name)).explanation


@pytest.mark.slow
async def test_run_page_shows_its_pilots(ui_server: UiServer):
    run = await create_failed_run(ui_server.client)
    pilots = [PilotRow(run, "w", "8_0", MARKUP, 4, 1, 20, 80), PilotRow(run, "w", "7_10", "n1", 4, 9, 20, 40)]
    async with open_store(ui_server.settings.store_url) as store:
        await store.transact(lambda tx: tx.write(ChangeSet(attempts=AttemptChanges(pilots=pilots))))
    page = await ui_server.fetch(f"/runs/{run}?view=resources")
    assert "2 batch jobs, 10 tasks, cores 75 % busy" in get_text(page, "#run-facts")
    assert list_texts(page, "#pilots td")[:8] == ["7_10", "n1", "4", "9", "20 s", "50 %", "8_0", MARKUP]


@pytest.mark.slow
async def test_grid_of_thousands_of_samples_has_small_pages_with_failures_first(ui_server: UiServer):
    async with open_store(ui_server.settings.store_url) as store:
        run = await write_large_run(store, 2_100, "map", "failed")
    first = await ui_server.fetch(f"/runs/{run}?view=grid")
    second = await ui_server.fetch(get_link(first, "[rel=next]"))
    assert len({*list_texts(first, ".grid tbody th"), *list_texts(second, ".grid tbody th")}) == 100
    assert [bool(page.select(".grid tr:first-child .state-failed")) for page in (first, second)] == [True, False]
    assert len(gzip.compress(first.encode())) < 25_000


async def test_failure_shows_the_users_frame_above_a_deep_library(ui_server: UiServer):
    log = '  File "etl.py", line 3\n' + '  File "/env/site-packages/a.py", line 1\n    f()\n' * 20 + "KeyError"
    task = {"argv": ["sh", "-c", 'echo "$0"; exit 1', log]}
    run = (await ui_server.client.submit({"workflow": "w", "tasks": {"t": task}})).id
    await wait_for_run(ui_server.client, run, "failed")
    (box,) = (await ui_server.fetch(f"/runs/{run}")).select("#run-notices pre")
    assert box.text.splitlines() == ['  File "etl.py", line 3', "  … frames in libraries …", "KeyError"]


@pytest.mark.parametrize("view", ["grid", "results"])
async def test_failed_item_shows_its_last_line_of_stderr(ui_server: UiServer, view: str):
    lint = {"for_each": ["lung"], "shell": "printf '%01500d\\ntruncated record\\n' 0 >&2; exit 1"}
    run = await ui_server.client.submit({"workflow": "qc", "tasks": {"lint": lint}})
    await wait_for_run(ui_server.client, run.id, "failed")
    page = await ui_server.fetch(f"/runs/{run.id}?view={view}")
    assert list_texts(page, "td.fill") == ["truncated record (exit code 1)"]


NESTED = """\
from warrener import task, workflow

@task
def fit(region: str) -> None:
    assert region != "south"

@workflow
def study(region: str) -> None:
    fit.map(["a", "b"])
    fit(region)

@workflow
def regions() -> None:
    study.map(["north", "south"])
"""


@pytest.mark.slow
async def test_grid_has_a_row_for_each_call_of_a_mapped_workflow(ui_server: UiServer, tmp_path: Path):
    (tmp_path / "regions.py").write_text(NESTED)
    run = (await ui_server.client.submit(f"{tmp_path}/regions.py:regions")).id
    await wait_for_run(ui_server.client, run, "failed")
    page = await ui_server.fetch(get_link(await ui_server.fetch(f"/runs/{run}"), "a[href$='view=grid']"))
    assert list_texts(page, ".grid tbody th") == ["south", "north"]
    assert list_texts(page, ".grid thead .step") == ["study.fit", "study.fit-2"]
    assert get_link(page, ".grid .state-failed") == build_task_path(run, "study[south].fit-2")
    listed = await ui_server.fetch(get_link(page, ".grid tr:last-child a"))
    assert "study[north].fit[b]" in listed.text
    assert "study[south].fit[b]" not in listed.text


async def test_form_and_api_merge_nested_values_with_their_defaults(ui_server: UiServer):
    workflow = {**GATED, "params": {"trim": {"fields": {"length": 20, "quality": 30, "tag": "x"}}}, "config": {"n": 1}}
    run = await ui_server.client.submit(workflow, {"trim": {"length": 5}})
    assert await ui_server.client.get_params(run.id) == {"trim": {"length": 5, "quality": 30, "tag": "x"}, "n": 1}
    form = await ui_server.fetch(f"/workflows/release/start?source_run={run.id}")
    fields = [
        (field["data-problem-key"], field["value"], field["placeholder"]) for field in form.select(".param input")
    ]
    assert fields[:2] == [("params.trim.length", "5", "20"), ("params.trim.quality", "", "30")]
    body = {"source_run": run.id, "copied_params": ["trim.length"], "param_texts": {"trim.tag": "1.10"}}
    response = await ui_server.http.post("/api/v1/workflows/release/runs", json=body)
    started = await ui_server.client.get_params(response.raise_for_status().json()["id"])
    assert started["trim"] == {"length": 5, "quality": 30, "tag": "1.10"}
