"""The HTML of the pages that look across runs. `tests/browser/test_installation_actions.py` tests their buttons."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import timedelta

import pytest
from bs4 import BeautifulSoup

from tests.support.page_scenarios import (
    MARKUP,
    SCHEDULED,
    create_dead_letters,
    create_failed_run,
    create_gated_run,
    get_link,
    get_text,
    list_texts,
    wait_for_run,
)
from tests.support.sample_data.server import SampleServer
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer
from warrener.api.admin import GossipMemberView, ScalingGroupView
from warrener.api.links import build_task_path
from warrener.workflows.yaml_reader import parse_yaml
from warrener_services.gateway.web.pages import overview as overview_page
from warrener_services.gateway.web.pages import queues as queue_pages
from warrener_services.gateway.web.pages import workers as worker_pages
from warrener_services.gateway.web.rendering import NAVIGATION, OPERATOR_NAVIGATION, USER_NAVIGATION


async def click(server: UiServer, page: BeautifulSoup, selector: str) -> BeautifulSoup:
    return await server.fetch(get_link(page, selector))


def has(selector: str) -> Callable[[BeautifulSoup], object]:
    return lambda page: page.select(selector)


async def test_new_installation_explains_itself_and_its_example_runs(ui_server: UiServer):
    fetch = ui_server.fetch
    for item in NAVIGATION:
        assert get_text(await fetch(item.path), ".sidebar [aria-current]") == item.label
    assert list_texts(await fetch("/"), ".sidebar nav a") == ["Overview", "Runs", "Workflows", "Datasets"]
    keys = [item.key for item in NAVIGATION + OPERATOR_NAVIGATION + USER_NAVIGATION]
    assert len(set(keys)) == len(keys)
    for path in ("/workflows", "/datasets", "/datasets/sales", "/alerts", "/dead-letters", "/workers/old", "/queues/x"):
        assert (await fetch(path)).select(".empty p + p"), path
    for view in ("failures", "members", "groups"):
        assert (await fetch(f"/workers?view={view}")).select(".empty p + p"), view
    for path in ("/workflows/x", "/workflows/x/start", "/limits/x", "/alerts/1", "/dead-letters/1"):
        await fetch(path, status=404)

    example, _ = parse_yaml((await fetch("/")).select("#first-steps pre")[0].get_text(), "hello.yaml")
    run = await ui_server.client.submit(example)
    await wait_for_run(ui_server.client, run.id, "succeeded")
    page = await fetch("/")
    assert not page.select("#first-steps")
    assert get_link(page, "#finished .row-aside a") == f"/runs/{run.id}?view=timeline"
    assert get_text(await fetch("/workflows"), "#workflow-hello .state-cell") == "Not deployed"


@pytest.mark.slow
async def test_overview_without_runs_shows_the_deployed_workflows(ui_server: UiServer):
    await ui_server.client.deploy(SCHEDULED, owner="ada")
    page = await ui_server.fetch("/")
    assert not page.select("#first-steps")
    assert re.search(r"\(Asia/Tokyo\) · Next run .* 17:30:00 UTC$", get_text(page, "#workflow-report .row-text"))
    assert (await click(ui_server, page, "#workflow-report .button")).select("[name='param_texts.day']")


@pytest.mark.slow
async def test_overview_leads_to_failures_hosts_alerts_and_limits(ui_server: UiServer, monkeypatch: pytest.MonkeyPatch):
    client, fetch = ui_server.client, ui_server.fetch
    _, failed = await create_failed_run(client), await create_failed_run(client)
    gated = await create_gated_run(client)
    await client.apply({"limits": {"licence": 1}})
    holder = await client.submit(
        {"workflow": "cam", "tasks": {"cut": {"limits": ["licence"], "argv": ["sleep", "600"]}}}
    )
    await wait_for_run(client, holder.id, "running")
    await wait_until(lambda: client.get_task(holder.id, "cut"), lambda task: task.state == "running")
    limited = await client.submit({"workflow": "cad", "tasks": {"draw": {"limits": ["licence"], "argv": ["true"]}}})
    await wait_for_run(client, limited.id, "running")
    # The causes of waits come from the periodic reports of several shards, so they appear one by one.
    causes = [has(f"{part} .wait-cause[href='/limits/licence']") for part in ("#waiting", "#backlog")]
    overview = await wait_until(lambda: fetch("/"), lambda page: all(has_cause(page) for has_cause in causes))

    assert list_texts(overview, ".stat-value")[:3] == ["3", "2", "1"]
    assert get_text(overview, "#failures .badge") == "2 runs"
    assert get_link(overview, "#failures .note-task") == build_task_path(failed, "transform")
    assert [row["id"] for row in overview.select("#waiting li")] == [f"run-{limited.id}", f"run-{gated}"]
    assert list_texts(overview, "#waiting .wait-summary") == ["Limit licence is full", "Needs approval"]
    assert not overview.select("#more-runs")
    assert get_text(await fetch("/workflows"), "#workflow-cad .latest-run .state") == "Waiting"
    with monkeypatch.context() as patch:
        patch.setattr(overview_page, "_EXAMINED_RUNS", 1)
        assert "only the 1 newest of 3 active runs" in get_text(await fetch("/"), "#more-runs")

    assert [get_link(overview, f"{part} .wait-cause") for part in ("#waiting", "#backlog")] == ["/limits/licence"] * 2
    limit = await click(ui_server, overview, "#waiting .chip")
    assert get_link(limit, "#holders [data-row-link]") == build_task_path(holder.id, "cut")
    assert get_link(limit, "#waiters [data-row-link]") == build_task_path(limited.id, "draw")
    assert "cad" in get_text(limit, "#waiters .row-text")
    await wait_until(
        lambda: click(ui_server, overview, "#backlog [data-row-link]"),
        lambda page: "licence" in "".join(list_texts(page, ".status-reason")),
    )
    assert get_text(await fetch("/queues?search=LICEN"), "#limits .capacity") == "1/1"

    hosts = await fetch("/workers?view=failures")
    assert get_text(hosts, "#worker-view .progress") == "2"
    assert (await client.get_task(failed, "extract")).cache_hit  # Only the first run's `extract` was an attempt.
    assert get_text(hosts, ".failure-rate") == "67 % (1 succeeded)"
    assert get_text(hosts, "#causes").startswith("Exit: The command failed")
    worker = await click(ui_server, hosts, "#worker-view [data-row-link]")
    assert get_link(worker, "#failures [data-row-link]") == build_task_path(failed, "transform")

    alerts = await wait_until(lambda: fetch("/alerts?severity=error"), has("#alert-rows tr"))
    assert "transform" in get_text(await click(ui_server, alerts, "#alert-rows [data-row-link]"), "#alert-text")
    assert re.fullmatch(r"\d errors? needs? attention", get_text(await fetch("/"), ".page-title .badge"))
    assert not (await fetch("/alerts?severity=critical")).select("#alert-rows")

    (letter,) = await create_dead_letters(ui_server, 1)
    page = await click(ui_server, await fetch("/dead-letters"), f"#letter-{letter} [data-row-link]")
    assert get_text(page, "pre") == MARKUP


@pytest.mark.slow
async def test_pages_do_not_mistake_the_newest_unfinished_runs_for_all_of_them(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    gated = await create_gated_run(client)
    for _ in range(35):
        run = await client.submit({"workflow": "many", "tasks": {"call": {"call": {"function": "absent.f"}}}})
    await wait_for_run(client, run.id, "running")
    overview = await wait_until(lambda: fetch("/"), lambda page: "20" in get_text(page, ".page-title"))
    assert "At least 20 runs are stuck" in get_text(overview, ".page-title")
    assert get_text(overview, "#waiting .pager") == "And at least 12 other runs"
    assert get_text(overview, "#totals .stat:first-child .stat-value") == "36"
    workflows = await fetch("/workflows")
    assert get_text(workflows, f".latest-run [href$='{gated}']") == "Waiting"
    assert get_text(workflows, "#workflow-many .latest-run").endswith("35 active")


@pytest.mark.slow
async def test_targets_show_their_pauses_but_not_their_configuration(ui_server: UiServer):
    await ui_server.client.apply({"targets": {"hpc": {"max": {"cpus": 8}, "init": ["export KEY=hunter2"]}}})
    (await ui_server.http.post("/api/v1/targets/hpc/pause", json={"by": "ada", "reason": MARKUP})).raise_for_status()
    page = await ui_server.fetch("/queues")
    assert list_texts(page, "#target-hpc :is(.state, .name)") == ["Paused", "hpc", "cpus 8"]
    assert get_text(page, "#pauses") == f"ada has paused the target hpc: {MARKUP}"
    assert "hunter2" not in str(page)


@pytest.mark.slow
async def test_workflow_shows_its_schedule_and_its_start_form(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    await client.deploy(SCHEDULED | {"description": "First"}, owner="ada")
    await client.deploy(SCHEDULED, owner="ada")
    run = await client.trigger("report", {"copies": 7})
    await wait_for_run(client, run.id, "running")
    assert "Asia/Tokyo" in get_text(await fetch("/workflows?search=PORT"), "#workflow-report .fill")
    assert not (await fetch("/workflows?search=other")).select("#workflow-report")

    page = await fetch("/workflows/report")
    assert [text[-8:] for text in list_texts(page, "#next-times li > :first-child")] == ["01 02:30"] * 5
    assert get_link(page, "#run-rows [data-row-link]") == get_link(page, ".run-bars a") == f"/runs/{run.id}"
    page = await fetch("/workflows/report?view=versions")
    assert list_texts(page, "#workflow-view td:first-child") == ["Version 2 Current", "Version 1"]
    assert get_link(await fetch("/workflows/report?view=history"), "#workflow-view a") == f"/runs/{run.id}"
    assert "Asia/Tokyo" in get_text(await fetch("/workflows/report?view=definition"), "pre")

    for query, value in (("", ""), (f"?source_run={run.id}", "7")):
        page = await fetch(f"/workflows/report/start{query}")
        (field,) = page.select("[name='param_texts.copies']")
        assert (field["value"], field["placeholder"]) == (value, "1")
        assert not page.select("x-hostile")


@pytest.mark.slow
async def test_duration_chart_measures_only_runs_that_have_run(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    await client.deploy(SCHEDULED, owner="ada")
    assert not (await fetch("/workflows/report")).select(".duration-chart")
    active = await client.trigger("report")
    await wait_for_run(client, active.id, "running")
    queued = await client.trigger("report")
    await client.cancel(queued.id)
    await wait_for_run(client, queued.id, "cancelled")
    for path, minimum in (("/workflows/report", "5%"), ("/workflows", "20%")):
        page = await fetch(path)
        assert [bar["height"] for bar in page.select(".run-bars a rect")] == [minimum] * 2
        assert list_texts(page, ".run-bars title")[0].startswith("Cancelled before it started")


@pytest.mark.slow
async def test_dataset_shows_what_made_it_and_what_it_was_made_from(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    task = {"awaits": [{"dataset": "raw/monday"}], "argv": ["true"], "produces": ["clean/monday"]}
    run = await client.submit({"workflow": "tidy", "tasks": {"scrub": task}})
    awaited = await click(ui_server, await wait_until(lambda: fetch("/"), has("#waiting .chip")), "#waiting .chip")
    assert get_text(awaited, "h1") == "raw/monday"
    await client.announce("raw/monday", uri="javascript:alert(1)")
    await wait_for_run(client, run.id, "succeeded")

    datasets = await wait_until(lambda: fetch("/datasets"), has("#dataset-clean .plain-link"))
    page = await click(ui_server, datasets, "#dataset-clean [data-row-link]")
    assert get_link(page, "#made-by a") == build_task_path(run.id, "scrub")
    assert list_texts(page, ".graph-name") == ["raw/monday", "tidy", "clean/monday"]
    page = await click(ui_server, page, ".graph-box")
    assert list_texts(page, ".graph-name") == ["raw/monday", "tidy", "clean/monday"]
    assert get_text(page, ".is-current .graph-name") == "raw/monday"
    assert not page.select("[href^=javascript]")


async def test_workers_page_distinguishes_failed_hosts_from_those_that_left(
    ui_server: UiServer, monkeypatch: pytest.MonkeyPatch
):
    real = (await wait_until(ui_server.client.list_workers))[0]
    killed = {"name": "killed", "host": "a", "state": "silent", "gossip": "failed", "slots": 4, "attempts": 4}
    removed = {"name": "removed", "host": "b", "state": "gone", "gossip": "left"}
    since = real.last_heartbeat_at

    async def list_workers(*_: object) -> object:
        return [real.model_copy(update=killed), real.model_copy(update=removed)]

    async def list_members(_: object) -> object:
        return [
            GossipMemberView(name="a", status="failed", since=since, workers=["killed"]),
            GossipMemberView(name="b", status="left", since=since, workers=["removed"]),
            GossipMemberView(name="head", status="alive", since=since, workers=[]),
        ]

    monkeypatch.setattr(worker_pages, "list_workers", list_workers)
    monkeypatch.setattr(worker_pages, "list_members", list_members)
    page = await ui_server.fetch("/workers")
    assert (
        get_text(page, "#worker-killed .capacity"),
        list_texts(page, "#worker-rows .badge.tone-danger"),
        get_text(page, "#totals .stat:-soup-contains(Serf) .stat-value"),
    ) == ("0/4", ["Serf: failed"], "2")


@pytest.mark.slow
async def test_lists_of_a_large_fleet_are_bounded_and_start_with_problems(
    ui_server: UiServer, monkeypatch: pytest.MonkeyPatch
):
    real = (await wait_until(ui_server.client.list_workers))[0]
    fleet = [real.model_copy(update={"name": f"w{n:05}", "host": f"h{n:05}", "state": "up"}) for n in range(10_000)]
    fleet[-1] = fleet[-1].model_copy(update={"state": "silent"})

    async def list_fleet(*_: object) -> object:
        return fleet

    async def list_members(_: object) -> object:
        since = real.last_heartbeat_at
        statuses = ["alive"] * 99 + ["failed"]
        return [
            GossipMemberView(name=f"h{n}", status=status, since=since, workers=["w"])
            for n, status in enumerate(statuses)
        ]

    async def list_scaling_groups(_: object) -> object:
        sizes = {"minimum": 0, "maximum": 9, "desired": 3, "running": 2}
        return [
            ScalingGroupView(
                name="cloud", host="h0", error="no quota", last_heartbeat_at=real.last_heartbeat_at, **sizes
            )
        ]

    for name, route in (
        ("list_workers", list_fleet),
        ("list_members", list_members),
        ("list_scaling_groups", list_scaling_groups),
    ):
        monkeypatch.setattr(worker_pages, name, route)
    monkeypatch.setattr(queue_pages, "list_workers", list_fleet)
    members = list_texts(await ui_server.fetch("/workers?view=members"), "#worker-view .state")
    assert members == ["Failed"] + ["Alive"] * 49
    assert get_text(await ui_server.fetch("/workers?view=groups"), "#worker-view .fill") == "No quota"
    page = await ui_server.fetch("/workers")
    names = list_texts(page, "#worker-rows [data-row-link]")
    assert (len(names), names[:2]) == (50, ["w09999", "w00000"])
    assert list_texts(await click(ui_server, page, "[rel=next]"), "#worker-rows [data-row-link]")[0] == "w00049"
    for query, name in (("search=H01234", "w01234"), ("state=silent", "w09999")):
        assert get_text(await ui_server.fetch(f"/workers?{query}"), "#worker-rows [data-row-link]") == name
    assert len((await ui_server.fetch(f"/queues/{real.task_queues[0]}")).select("#worker-rows tr")) == 50


@pytest.mark.slow
async def test_each_question_is_answered_within_two_clicks(sample: UiServer, sample_server: SampleServer):
    runs, overview = sample_server.runs, await sample.fetch("/")

    async def walk(first: str, second: str = "") -> BeautifulSoup:
        page = await click(sample, overview, first)
        return await click(sample, page, second) if second else page

    # Why does it wait?
    page = await walk("#waiting .wait-task:-soup-contains(predict)")
    assert "GPU" in get_text(page, "#task-notices .notice")
    # What failed last night?
    page = await walk(f"#failure-{runs['failed']} .note-task")
    assert "KeyError" in get_text(page, "#task-notices")
    # Which host fails jobs?
    page = await walk("main [href='/workers']", ".tabs [href$=failures]")
    hosts = (await sample.client.list_host_failures()).hosts
    names = [item.host or f"{item.workers[0]} Worker gone" for item in hosts]
    assert names
    assert list_texts(page, "#worker-view [data-row-link]") == names
    # Who holds this limit?
    page = await walk("main [href='/queues']", "#limit-warehouse-writers a")
    assert {link["href"] for link in page.select("#holders .row-text a")} == {
        f"/runs/{runs[name]}" for name in ("holds-limit", "paused")
    }
    # What made this dataset?
    page = await walk(".sidebar [href='/datasets']", "#dataset-models [data-row-link]")
    assert get_link(page, "#made-by a") == build_task_path(runs["map"], "choose")
    # Where did the time go?
    page = await walk(f"#failure-{runs['failed']} [data-row-link]", ".tabs [href$=timeline]")
    assert page.select(".timeline-summary")


@pytest.mark.slow
async def test_sample_alert_is_as_old_as_its_failure(sample: UiServer, sample_server: SampleServer):
    run = await sample.client.get_status(sample_server.runs["failed"])
    (alert,) = (alert for alert in await sample.client.get("alerts") if alert.subject == f"{run.id}/transform")
    assert run.accepted_at < alert.at < run.finished_at + timedelta(minutes=5)


@pytest.mark.slow
async def test_links_and_actions_stay_in_the_project_of_their_page(ui_server: UiServer):
    client, fetch = ui_server.client, ui_server.fetch
    for project in ("default", "north"):
        await client.deploy({**SCHEDULED, "description": f"Of {project}"}, project=project)
        await client.announce(f"sales/{project}", project=project)
    task = {"awaits": [{"dataset": "sales/late"}], "argv": ["true"]}
    run = await client.submit({"workflow": "report", "tasks": {"wait": task}}, project="north")

    run_page = await wait_until(lambda: fetch(f"/runs/{run.id}"), has("#run-notices a[href^='/datasets']"))
    dataset = await click(ui_server, run_page, "#run-notices a[href^='/datasets']")
    assert "sales/north" in str(dataset)
    assert "sales/default" not in str(dataset)
    workflow = await click(ui_server, run_page, "#run-facts a[href^='/workflows']")
    assert "Of north" in get_text(workflow, "main")
    lists = [await fetch(f"/{name}?project=north") for name in ("workflows", "datasets")]
    for page in (dataset, workflow, *lists, await click(ui_server, workflow, "a[href*='/start']")):
        assert get_text(page, "#project") == "Project north"
        for element in page.select("main a[href], main form[action]"):
            target = str(element.get("href") or element["action"])
            if re.match(r"(/api/v1)?/(workflows|schedules|datasets)", target):
                assert target.endswith("project=north"), target
        for form in page.select("main form[action]:not([data-method])"):
            assert form.select("input[name=project][value=north]")
    for page in (dataset, *lists):
        assert get_text(page, ".page-command code").endswith(" --project north")

    (await ui_server.http.post(str(workflow.select("#pause form")[0]["action"]), json={"by": "ada"})).raise_for_status()
    assert (await fetch("/workflows/report?project=north")).select("form[action*='/resume']")
    default = await fetch("/workflows/report")
    assert not default.select("form[action*='/resume'], #project, [href*='project=']")
