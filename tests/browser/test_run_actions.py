"""The buttons, the keyboard shortcuts and the preferences of the pages Runs, Run and Task."""

from __future__ import annotations

import re
from pathlib import Path

from playwright.async_api import Browser, Page, expect

from tests.support.browser import BrowserProblems, log_in, open_page
from tests.support.page_scenarios import GATED, create_failed_run, create_gated_run, wait_for_run
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer


async def open_dialog(page: Page, label: str) -> None:
    await page.get_by_role("button", name=f"{label}…").click()


async def confirm(page: Page, label: str, reason: str = "") -> None:
    dialog = page.get_by_role("dialog")
    await dialog.get_by_label("Reason").fill(reason)
    await dialog.get_by_role("button", name=label, exact=True).click()
    await expect(dialog).to_have_count(0)


async def follow_linked_run(page: Page, ui_server: UiServer, run: str) -> str:
    """Wait until the browser shows the linked run that continues a run, and return its ID."""
    earlier = await wait_until(lambda: ui_server.client.get_status(run), lambda view: view.latest_run is not None)
    await page.wait_for_url(f"**/runs/{earlier.latest_run}")
    return str(earlier.latest_run)


async def expect_state(page: Page, label: str) -> None:
    await expect(page.locator(".page-title .state")).to_have_text(label)


async def test_pause_resume_cancel_and_rerun_a_run(page: Page, ui_server: UiServer):
    run = await create_gated_run(ui_server.client)
    await page.goto(f"runs/{run}")
    for button, submit, state in (
        ("Pause", "Pause", "Paused"),
        ("Resume", "Resume", "Waiting"),
        ("Cancel", "Cancel the run", "Cancelled"),
        ("Rerun", "Rerun", "Waiting"),
    ):
        await open_dialog(page, button)
        await confirm(page, submit, f"Testing {button}")
        await expect_state(page, state)
    log = (await ui_server.client.get_status(await follow_linked_run(page, ui_server, run))).audit_log
    assert [entry.reason for entry in log] == [f"Testing {name}" for name in ("Pause", "Resume", "Cancel", "Rerun")]


FLOW = """
from warrener import task, workflow

@task
def invert(n: int) -> float:
    return 1 / n

@workflow
def inverses(last: int) -> float:
    return invert(1) + invert(last)
"""


async def test_rerun_of_a_python_workflow_opens_its_linked_run(page: Page, ui_server: UiServer, tmp_path: Path):
    (file := tmp_path / "inverses.py").write_text(FLOW)
    run = (await (await ui_server.client.submit(file, {"last": 0})).wait(60)).id
    for path in ("", "/tasks/invert"):
        await page.goto(f"runs/{run}{path}")
        await open_dialog(page, "Rerun")
        await page.get_by_role("dialog").get_by_role("button", name="Rerun", exact=True).click()
        run = await follow_linked_run(page, ui_server, run)
        await wait_for_run(ui_server.client, run, "failed")
    await page.goto(f"runs/{run}")
    await page.get_by_role("link", name="New run like this…").click()
    await page.get_by_label("last").fill("2")
    await page.get_by_role("button", name="Start the run").click()
    await page.wait_for_url(re.compile(r"/runs/\w+$"))
    assert await (await ui_server.client.get_run(page.url.rpartition("/")[2])).result(60) == 1.5


async def test_reject_then_approve_with_typed_answers(page: Page, ui_server: UiServer):
    run = await create_gated_run(ui_server.client)
    await page.goto(f"runs/{run}/tasks/review")
    await open_dialog(page, "Reject")
    await confirm(page, "Reject")
    await expect_state(page, "Failed")
    await open_dialog(page, "Rerun")
    await confirm(page, "Rerun")
    run = await follow_linked_run(page, ui_server, run)

    await open_dialog(page, "Approve")
    await page.get_by_label("audience").select_option("public")
    await page.get_by_label("copies").fill("3")
    await confirm(page, "Approve")
    await expect_state(page, "Succeeded")
    assert (await ui_server.client.get_task(run, "review")).output == {"audience": "public", "copies": 3}


async def test_skip_and_rerun_tasks(page: Page, ui_server: UiServer, problems: BrowserProblems):
    client, run = ui_server.client, await create_failed_run(ui_server.client)
    await page.goto(f"runs/{run}/tasks/transform")
    await open_dialog(page, "Skip")
    dialog = page.get_by_role("dialog")
    await dialog.get_by_role("textbox", name="Output").fill('{"rows": 7}')
    problems.allow("HTTP 409")
    await dialog.get_by_role("button", name="Skip").click()
    await expect(dialog.get_by_role("alert")).to_contain_text("marked as succeeded")
    await dialog.get_by_role("checkbox").check()
    await confirm(page, "Skip")
    run = await follow_linked_run(page, ui_server, run)
    await wait_for_run(client, run, "succeeded")
    await page.goto(f"runs/{run}/tasks/transform")
    await expect(page.locator("#output")).to_contain_text('"rows": 7')

    await page.goto(f"runs/{run}/tasks/extract")
    await open_dialog(page, "Rerun")
    await page.get_by_label("Rerun only this task").check()
    await confirm(page, "Rerun")
    run = await follow_linked_run(page, ui_server, run)
    await wait_for_run(client, run, "succeeded")
    assert (await client.get_task(run, "extract")).attempt == 1
    await page.goto(f"runs/{run}/tasks/extract")
    await expect(page.locator("#task-notices")).to_contain_text("without downstream tasks")

    await page.goto(f"runs/{run}")
    await open_dialog(page, "Rerun")
    await page.get_by_label("Start from").select_option(label="The beginning")
    await confirm(page, "Rerun")
    run = await follow_linked_run(page, ui_server, run)
    await expect_state(page, "Failed")
    await expect(page.locator("#run-chain .state")).to_have_text(["Failed", "Succeeded", "Succeeded", "Failed"])
    assert (await client.get_task(run, "extract")).attempt == 1


async def test_bulk_actions_apply_to_what_the_preview_has_checked(page: Page, ui_server: UiServer):
    client = ui_server.client
    spared, *chosen = [await create_gated_run(client) for _ in range(3)]
    await page.goto("runs?workflow=release")
    boxes = page.locator("[data-select-row]")
    await boxes.first.click()
    await boxes.last.click(modifiers=["Shift"])
    await expect(page.locator("#selection")).to_contain_text("3 selected")
    await page.get_by_role("button", name="Cancel…").click()
    await page.get_by_label(f"Select run {spared}").uncheck()
    await page.get_by_role("button", name="Cancel 2 selected").click()
    await page.wait_for_url("**/runs?workflow=release")
    await expect(page.locator("#bulk-result")).to_have_text("Cancellation requested for 2 runs.")
    await expect(page.locator("#runs .state")).to_have_text(["Cancelled", "Cancelled", "Waiting"])

    await page.get_by_role("link", name="Rerun all matching").click()
    await page.get_by_role("button", name="Rerun 2 selected").click()
    await expect(page.locator("#runs .state")).to_have_text(["Waiting"] * 3)
    assert {run.continues for run in (await client.list_runs()).runs} == {*chosen, None}
    assert not (await client.get_status(spared)).audit_log


async def test_bulk_action_names_a_run_that_finished_during_its_preview(page: Page, ui_server: UiServer):
    client, workflow = ui_server.client, GATED | {"params": {"day": "monday"}}
    finished, _ = [(await client.submit(workflow, {"day": day})).id for day in ("2026-03-04", "2026-03-05")]
    await page.goto("runs/cancel?workflow=release")
    await client.cancel(finished)
    await wait_for_run(client, finished, "cancelled")
    await page.get_by_role("button", name="Cancel 2 selected").click()
    await expect(page.locator("#bulk-result p")).to_have_text("Cancellation requested for 1 of 2 runs.")
    await expect(page.locator("#bulk-result li")).to_contain_text(f"(day 2026-03-04): run {finished} has already")
    await page.reload()
    await expect(page.locator("#bulk-result")).to_be_empty()


async def test_list_of_runs_fits_on_a_phone(page: Page, ui_server: UiServer):
    await create_failed_run(ui_server.client, params={"day": "2026-03-04"})
    await page.set_viewport_size({"width": 420, "height": 800})
    for path in ("runs", "runs/rerun?state=failed"):
        await page.goto(path)
        assert await page.locator(".table-scroll").evaluate("list => list.scrollWidth <= list.clientWidth"), path


async def test_new_run_does_not_move_the_row_under_the_pointer(page: Page, ui_server: UiServer):
    first = await create_gated_run(ui_server.client)
    await page.goto("runs")
    await page.locator("#connection[data-state=live]").wait_for()
    row = page.locator(f"#run-rows-{first}")
    await row.hover()
    before = await row.bounding_box()
    await create_gated_run(ui_server.client)
    button = page.get_by_role("button", name="1 new run")
    await expect(button).to_be_visible()
    assert await row.bounding_box() == before
    await page.mouse.move(0, 0)
    await expect(page.locator("#run-rows tr")).to_have_count(2)


async def test_keyboard(page: Page, ui_server: UiServer):
    older, newer = [await create_gated_run(ui_server.client, owner=owner) for owner in ("ada", "grace")]

    async def press(*keys: str) -> None:
        await page.wait_for_load_state()
        for key in keys:
            await page.keyboard.press(key)

    await page.goto("runs")
    await press("j", "j", "k", "x")
    await expect(page.get_by_label(f"Select run {newer}")).to_be_checked()
    await press("j", "Enter")
    await page.wait_for_url(f"**/runs/{older}")
    await press("]")
    await page.wait_for_url("**view=results")
    await press("u")
    await page.wait_for_url("**/workflows/release")
    await press("g", "r")
    await page.wait_for_url("**/runs")
    await press("/", "Tab", *"grace", "Enter")
    await page.wait_for_url("**/runs?owner=grace")

    await press("?")
    await page.get_by_label("Enable shortcuts").uncheck()
    await page.reload()
    await press("j", "?")
    assert await page.evaluate("document.activeElement === document.body")
    await page.get_by_role("button", name="Shortcuts").click()
    await expect(page.get_by_label("Enable shortcuts")).not_to_be_checked()


async def test_theme_and_time_zone_are_remembered(browser: Browser, ui_server: UiServer, problems: BrowserProblems):
    run = await create_gated_run(ui_server.client)
    accepted_at = (await ui_server.client.get_status(run)).accepted_at
    options = {"timezone_id": "Asia/Tokyo", "permissions": ["clipboard-read", "clipboard-write"]}
    async with open_page(browser, ui_server.url, problems, theme="dark", **options) as page:
        await log_in(page, ui_server.client, f"/runs/{run}")
        submitted = page.locator("#run-facts time").first
        await expect(submitted).to_have_text(re.compile(rf"{(accepted_at.hour + 9) % 24:02}:\d\d:\d\d GMT\+9$"))
        await expect(page.locator("main")).not_to_have_css("background-color", "rgb(255, 255, 255)")
        await page.get_by_role("button", name="Local time (Tokyo)").click()
        await page.get_by_role("button", name="System theme").click()
        await page.reload()
        await expect(submitted).to_contain_text(f"{accepted_at:%H:%M:%S} UTC")
        await expect(page.locator("main")).to_have_css("background-color", "rgb(255, 255, 255)")

        await page.get_by_role("button", name="Copy the run's ID").click()
        await wait_until(lambda: page.evaluate("navigator.clipboard.readText()"), lambda text: text == run)


async def test_rerun_after_a_cleanup_offers_both_choices(page: Page, ui_server: UiServer, problems: BrowserProblems):
    problems.allow("HTTP 409")
    tasks = {"load": {"shell": "true"}, "query": {"needs": ["load"], "shell": "false"}, "drop": {"shell": "true"}}
    run = (await ui_server.client.submit({"workflow": "scratch", "tasks": tasks, "finally": ["drop"]})).id
    await wait_for_run(ui_server.client, run, "failed")
    await page.goto(f"runs/{run}")
    await open_dialog(page, "Rerun")
    dialog = page.get_by_role("dialog")
    await dialog.get_by_role("button", name="Rerun", exact=True).click()
    await expect(dialog.get_by_role("alert")).to_contain_text("the cleanup drop has run after load")
    await expect(dialog.locator(".choice button")).to_have_text(["Keep the finished work", "Repeat the finished work"])
    await dialog.get_by_label("Reason").press("Enter")  # Neither choice is the default.
    await dialog.get_by_role("button", name="Repeat the finished work").click()
    linked = await ui_server.client.get_status(await follow_linked_run(page, ui_server, run))
    assert [entry.detail["choose"] for entry in linked.audit_log] == [["repeat-work"]]
