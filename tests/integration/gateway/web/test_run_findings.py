"""What a user can find in a run: what ran again, calls made in a loop, values, and lines of its log."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.page_scenarios import create_failed_run, get_link, get_text, list_texts, wait_for_run
from tests.support.web_ui import UiServer

pytestmark = pytest.mark.slow

LOOP = """
from warrener import task, workflow

@task
def load():
    return 1

@task
def score(n):
    metrics = {f"m{i}": i for i in range(30)}
    return {"secreted": "IL6", "sum_tokens": 12345678901, "mass": 123456789.25, "api_token": "abc", **metrics}

@workflow
def flow():
    load()
    for n in range(3):
        score(n)
    score.map([7, 8])
"""
SKIPPING_LOOP = """
from warrener import task, workflow

@task
def trim(sample):
    return 1

@task
def align(sample):
    return 2

@task
def count(sample):
    return 3

@workflow
def finish(sample):
    count(sample)

@workflow
def flow():
    for sample in ["A", "B", "C"]:
        if sample == "B":
            trim(sample)
        else:
            align(f"{sample}.fq")
    count([count.submit(sample) for sample in ["C"]])
    for sample in ["B"]:
        finish(sample)
    for row in [{"id": 1}, {"id": 2}]:
        (trim if row["id"] == 1 else align)(row)
    for phrase in ["never passed on"]:
        count(len(phrase))
"""
ERRORS = [
    "[E::hts_open_format] Failed to open file",
    "samtools sort: failed to read header",
    "Error in library(x) : there is no package called x",
    "Execution halted",
    "AssertionError",
    "KeyboardInterrupt",
    "bash: line 1: bwa: command not found",
]


async def run_to_end(server: UiServer, workflow, state: str = "succeeded") -> str:
    run = (await server.client.submit(workflow)).id
    await wait_for_run(server.client, run, state)
    return run


async def test_grid_shows_which_sample_ran_again(ui_server: UiServer, tmp_path: Path) -> None:
    script = f"test {{{{ item }}}} != C || test -e {tmp_path}/go"
    tasks = {"align": {"for_each": ["A", "B", "C"], "shell": script}}
    failed = await run_to_end(ui_server, {"workflow": "w", "tasks": tasks}, "failed")
    (tmp_path / "go").touch()
    rerun = (await ui_server.client.rerun(failed)).id
    await wait_for_run(ui_server.client, rerun, "succeeded")

    page = await ui_server.fetch(f"/runs/{rerun}?view=grid")

    assert list_texts(page, ".grid tbody th") == ["C", "A", "B"]
    assert ["is-reused" in cell["class"] for cell in page.select(".grid td.step a")] == [False, True, True]


async def test_calls_in_a_loop_have_rows_and_their_values_are_shown(ui_server: UiServer, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(LOOP)
    run = await run_to_end(ui_server, tmp_path / "flow.py")

    grid = await ui_server.fetch(f"/runs/{run}?view=grid")
    results = await ui_server.fetch(f"/runs/{run}?view=results")

    assert list_texts(grid, ".grid tbody th")[:3] == ["n=0", "n=1", "n=2"]
    assert "load" not in list_texts(grid, ".grid thead .step")
    assert {"IL6", "12345678901", "123456789.25", "***"} <= {*list_texts(results, "td.result")}
    assert "10 more columns are not shown." in list_texts(results, ".pager")


async def test_grid_has_a_row_for_each_iteration_of_a_loop_that_skips_calls(
    ui_server: UiServer, tmp_path: Path
) -> None:
    (tmp_path / "flow.py").write_text(SKIPPING_LOOP)
    run = await run_to_end(ui_server, f"{tmp_path}/flow.py:flow")

    grid = await ui_server.fetch(get_link(await ui_server.fetch(f"/runs/{run}"), "#run-tabs a[href$='view=grid']"))

    rows = {
        get_text(row, "th"): [str(cell["href"]).rpartition("/")[2] for cell in row.select(".step a")]
        for row in grid.select(".grid tbody tr")
    }
    assert rows == {
        "A": ["align"],
        "B": ["trim", "finish.count"],
        "C": ["align-2", "count"],
        "iteration 1": ["trim-2"],
        "iteration 2": ["align-3"],
        "iteration 3": ["count-3"],
    }


async def test_log_jumps_to_its_end_and_knows_the_errors_of_common_tools(ui_server: UiServer) -> None:
    script = "seq 450; printf '%s\\n' " + " ".join(f"'{line}'" for line in ERRORS)
    run = await run_to_end(ui_server, {"workflow": "w", "tasks": {"a": {"shell": script}}})
    first = await ui_server.fetch(f"/runs/{run}?view=log")

    last = await ui_server.fetch(get_link(first, "a[href$='#log-end']"))
    earlier = await ui_server.fetch(get_link(last, "a[href*='back=true']"))
    errors = await ui_server.fetch(f"/runs/{run}?view=log&level=error")

    assert list_texts(last, "td.mono") == [*map(str, range(258, 451)), *ERRORS]
    assert list_texts(earlier, "td.mono") == [*map(str, range(58, 258))]
    assert list_texts(errors, "td.mono") == ERRORS


async def test_grid_of_a_schedule_has_the_days_of_its_time_zone(ui_server: UiServer) -> None:
    schedule = {"cron": "30 0 * * *", "zone": "Europe/Berlin"}
    workflow = {"workflow": "daily", "schedule": schedule, "tasks": {"a": {"argv": ["true"]}}}
    await ui_server.client.deploy(workflow)
    run = await ui_server.client.submit(workflow, logical_time=datetime(2026, 12, 1, 23, 30, tzinfo=UTC))
    await wait_for_run(ui_server.client, run.id, "succeeded")

    page = await ui_server.fetch("/workflows/daily?view=grid")

    assert list_texts(page, ".grid tbody th a") == ["Wed 2026-12-02 00:30 Europe/Berlin"]


async def test_results_of_runs_show_how_long_paths_differ_and_sort_by_nested_scores(ui_server: UiServer) -> None:
    script = """echo '{"scores": {"test": {"auc": {{ params.auc }} } } }' > "$WARRENER_OUTPUT" """
    workflow = {"workflow": "w", "params": {"data": "", "auc": 0}, "tasks": {"fit": {"shell": script}}}
    directory = "/data" + "/a-long-directory" * 8
    for batch, auc in (("batch-1", 9), ("batch-2", 10), ("batch-3", 8)):
        run = await ui_server.client.submit(workflow, params={"data": f"{directory}/{batch}/reads.csv", "auc": auc})
        await wait_for_run(ui_server.client, run.id, "succeeded")
    unsorted = await ui_server.fetch("/workflows/w?view=results")

    page = await ui_server.fetch(get_link(unsorted, "[aria-label='Sort by fit.scores.test.auc, descending']"))

    assert list_texts(page, "td.argument[title]") == ["…/batch-2/…", "…/batch-1/…", "…/batch-3/…"]
    assert page.select("td.argument[title]")[0]["title"] == f"{directory}/batch-2/reads.csv"


@pytest.mark.parametrize("is_copy", [True, False], ids=["new run like this", "start a run"])
async def test_failed_day_that_the_form_repeats_turns_green_and_keeps_its_zone(
    ui_server: UiServer, is_copy: bool
) -> None:
    schedule = {"cron": "30 0 1 1 *", "zone": "Europe/Berlin", "params": {"day": "{{ logical | date }}"}}
    params = {"day": {"type": "string"}, "code": 1}
    workflow = {
        "workflow": "w",
        "schedule": schedule,
        "params": params,
        "tasks": {"a": {"shell": "exit {{ params.code }}"}},
    }
    await ui_server.client.deploy(workflow)
    moment = datetime(2025, 12, 31, 23, 30, tzinfo=UTC)
    failed = await ui_server.client.submit(workflow, params={"day": "2026-01-01"}, logical_time=moment)
    await wait_for_run(ui_server.client, failed.id, "failed")

    for day in ("2026-01-01", "2025-01-01"):
        body = {"source_run": failed.id if is_copy else None, "param_texts": {"day": day, "code": "0"}}
        started = (await ui_server.http.post("/api/v1/workflows/w/runs", json=body)).raise_for_status()
        await wait_for_run(ui_server.client, started.json()["id"], "succeeded")
    (await ui_server.http.delete("/api/v1/deployments/w")).raise_for_status()
    page = await ui_server.fetch("/workflows/w?view=grid")

    assert [cell["title"] for cell in page.select(".grid td.step a")] == ["a: succeeded", "a: succeeded"]
    assert list_texts(page, ".grid tbody th a")[1] == "Thu 2026-01-01 00:30 Europe/Berlin"


async def test_rerun_says_how_to_use_a_corrected_file(ui_server: UiServer) -> None:
    run = await create_failed_run(ui_server.client)
    for path in (f"/runs/{run}", f"/runs/{run}/tasks/transform"):
        assert get_text(await ui_server.fetch(path), "#rerun .rerun-hint code") == f"warrener rerun {run} --with FILE"
