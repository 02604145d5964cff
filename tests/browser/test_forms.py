"""What all forms and dialogs share: their size, their errors, their input, and the loss of the session or network."""

from __future__ import annotations

import asyncio
from pathlib import Path

import httpx
import pytest
from playwright.async_api import Locator, Page, Route, expect

from tests.browser.test_applications import WORKFLOW, log_in_as_launcher
from tests.browser.test_user_pages import confirm
from tests.support.browser import BrowserProblems, log_in
from tests.support.page_scenarios import create_failed_run, wait_for_run
from tests.support.sample_data.server import SampleServer
from tests.support.web_ui import UiServer
from warrener.client.async_client import AsyncClient

WINDOWS = [{"width": 1366, "height": 650}, {"width": 390, "height": 664}]
ADD_ERRORS = """dialog => {
    const add = (parent, className, textContent) =>
        parent.append(Object.assign(document.createElement("p"), {className, textContent}));
    for (const field of dialog.querySelectorAll(".field")) add(field, "field-problem", "This is wrong. ".repeat(8));
    add(dialog.querySelector("[data-result]") ?? dialog.firstElementChild, "action-result", "It failed. ".repeat(80));
}"""
NUMBERS = {
    "workflow": "numbers",
    "params": {"first": {"type": "integer"}, "second": {"type": "integer"}},
    "tasks": {"add": {"argv": ["true"]}},
}


async def check_buttons_are_in_reach(page: Page, dialog: Locator) -> None:
    for button in await dialog.locator(".dialog-actions button").all():
        await expect(button).to_be_in_viewport(ratio=1)
        await button.click(trial=True)
    await dialog.locator(":is(input:not([type=hidden]), select, textarea, button):visible").first.focus()
    last = dialog.locator(".dialog-actions button").last
    for _ in range(40):
        if await last.evaluate("button => button === document.activeElement"):
            break
        await page.keyboard.press("Tab")
    await expect(last).to_be_focused()


@pytest.mark.parametrize("window", WINDOWS, ids=["laptop", "phone"])
async def test_buttons_of_every_dialog_can_be_reached(sample_page: Page, sample_server: SampleServer, window) -> None:
    page = sample_page
    await page.set_viewport_size(window)
    paths = [
        "alerts",
        "queues",
        "workers",
        "secrets",
        "tokens",
        *(f"runs/{run}" for run in sample_server.runs.values()),
    ]
    seen = set()
    for path in paths:
        await page.goto(path)
        for dialog in await page.locator("dialog").all():
            if (label := await dialog.locator(".dialog-actions button").last.text_content()) not in seen:
                seen.add(label)
                await dialog.evaluate("dialog => dialog.showModal()")
                await dialog.evaluate(ADD_ERRORS)
                await check_buttons_are_in_reach(page, dialog)
                await page.keyboard.press("Escape")
    assert {"Approve", "Save", "Close"} <= seen


async def test_actions_in_tables_fit_a_phone(sample_page: Page, sample_server: SampleServer) -> None:
    await sample_page.set_viewport_size(WINDOWS[1])
    checked = set()
    for path in ("alerts", *(f"runs/{run}?view=files" for run in sample_server.runs.values())):
        await sample_page.goto(path)
        for action in (await sample_page.locator("td > :is([data-dialog], .icon-button)").all())[:1]:
            box = await action.bounding_box()
            assert box["x"] + box["width"] <= WINDOWS[1]["width"] - 12, path
            checked.add(path.partition("/")[0])
    assert checked == {"alerts", "runs"}


async def test_empty_selection_is_named_plainly(sample_page: Page) -> None:
    await sample_page.goto("runs/rerun")
    for box in await sample_page.locator("[name='runs[]']").all():
        await box.uncheck()

    await sample_page.locator(".form-footer button").evaluate("button => button.form.requestSubmit()")

    await expect(sample_page.get_by_role("alert")).to_have_text("Select at least one item.")


async def test_all_errors_appear_beside_their_fields(
    page: Page, ui_server: UiServer, problems: BrowserProblems
) -> None:
    problems.allow("4(00|22)")
    await ui_server.client.deploy(NUMBERS)
    await page.goto("workflows/numbers/start")
    errors = page.locator("label.field .field-problem")

    await page.get_by_role("button", name="Start the run").click()
    await expect(errors).to_have_text(["Please fill out this field."] * 2)

    await page.get_by_label("first").fill("one")
    await page.get_by_label("second").fill("two")
    await page.get_by_role("button", name="Start the run").click()
    await expect(errors).to_contain_text(["one", "two"])
    await expect(page.get_by_label("second")).to_have_value("two")


async def test_form_does_not_start_a_version_that_it_has_not_shown(
    page: Page, ui_server: UiServer, problems: BrowserProblems
) -> None:
    problems.allow("409")
    await ui_server.client.deploy(NUMBERS | {"params": {"first": 1}})
    await page.goto("workflows/numbers/start")
    await ui_server.client.deploy(NUMBERS | {"params": {"first": 2}})

    await page.get_by_role("button", name="Start the run").click()

    await expect(page.get_by_role("alert")).to_contain_text("version 1 of numbers has been replaced by version 2")
    assert (await ui_server.client.list_runs()).runs == []


async def test_dialog_forgets_a_secret_and_asks_before_it_replaces_one(page: Page) -> None:
    async def fill(value: str) -> None:
        await page.get_by_role("button", name="Set a secret…").click()
        await expect(page.get_by_label("Value")).to_have_value("")
        await page.get_by_label("Name", exact=True).fill("db")
        await page.get_by_label("Value").fill(value)

    await page.goto("secrets")
    await fill("abandoned")
    await page.keyboard.press("Escape")
    await fill("first")
    await confirm(page, "Save")
    await expect(page.locator("#secret-db")).to_be_visible()
    await fill("second")
    await page.get_by_role("button", name="Save").click()
    await expect(page.get_by_role("alertdialog")).to_contain_text("Replace the secret db?")


async def test_second_press_after_a_lost_reply_starts_no_second_run(
    anonymous_page: Page, ui_server: UiServer, tmp_path: Path, problems: BrowserProblems
) -> None:
    async def lose_reply(route: Route) -> None:
        await route.fetch()
        await route.abort()

    problems.allow("^request failed", "ERR_FAILED")
    page = anonymous_page
    await log_in_as_launcher(page, ui_server, tmp_path)
    await page.route("**/applications/count/runs*", lose_reply, times=1)

    await page.get_by_role("button", name="Start").dblclick(delay=50)
    await expect(page.get_by_role("alert")).to_contain_text("The server did not respond")
    (tmp_path / "count.yaml").write_text(WORKFLOW.replace("default: Lines", "default: Rows"))
    await ui_server.client.deploy(tmp_path / "count.yaml", project="lab")
    await page.get_by_role("button", name="Start").click()

    await page.wait_for_url("**/application-runs/*")
    assert len((await ui_server.client.list_runs(project="lab")).runs) == 1


async def test_files_stay_chosen_while_the_user_logs_in_again(
    anonymous_page: Page, ui_server: UiServer, tmp_path: Path, problems: BrowserProblems
) -> None:
    problems.allow("401")
    page = anonymous_page
    token = await log_in_as_launcher(page, ui_server, tmp_path)
    await page.context.clear_cookies()

    await page.get_by_role("button", name="Start").click()
    await expect(page.get_by_role("alert")).to_contain_text("Your session has ended")
    async with AsyncClient(ui_server.settings.listen_url, token=token) as client:
        await log_in(await page.context.new_page(), client)
    await page.get_by_role("button", name="Start").click()

    await expect(page.frame_locator(".report-frame").get_by_role("heading")).to_have_text("Lines 1 2")


async def test_login_in_another_tab_does_not_block_a_filled_form(
    anonymous_page: Page, ui_server: UiServer, tmp_path: Path
) -> None:
    page = anonymous_page
    token = await log_in_as_launcher(page, ui_server, tmp_path)
    await page.context.clear_cookies()
    async with AsyncClient(ui_server.settings.listen_url, token=token) as client:
        await log_in(await page.context.new_page(), client)

    await page.get_by_role("button", name="Start").click()

    await expect(page.frame_locator(".report-frame").get_by_role("heading")).to_have_text("Lines 1 2")


async def test_correction_shows_which_file_is_replaced(
    anonymous_page: Page, ui_server: UiServer, tmp_path: Path
) -> None:
    page = anonymous_page
    await log_in_as_launcher(page, ui_server, tmp_path)
    await page.get_by_role("button", name="Start").click()
    await page.get_by_role("link", name="Change and run again").click()
    kept = page.get_by_label("Keep Plate 1 (copy).txt")

    await page.get_by_label("Files that the sheet names").set_input_files(tmp_path / "Plate 1 (copy).txt")
    await expect(kept).not_to_be_checked()
    await page.get_by_label("Files that the sheet names").set_input_files(tmp_path / "count.yaml")

    await expect(kept).to_be_checked()
    await expect(page.locator(".added-files")).to_contain_text("none has the same name: count.yaml")


async def test_dialog_waits_for_its_answer_and_reruns_once(
    page: Page, ui_server: UiServer, problems: BrowserProblems
) -> None:
    async def lose_reply_after_escape(route: Route) -> None:
        linked = (await (await route.fetch()).json())["id"]
        await page.keyboard.press("Escape")
        await wait_for_run(ui_server.client, linked, "failed")
        await route.abort()

    problems.allow("^request failed", "ERR_FAILED")
    run = await create_failed_run(ui_server.client)
    await page.goto(f"runs/{run}")
    await page.route("**/rerun", lose_reply_after_escape, times=1)
    await page.get_by_role("button", name="Rerun…").click()
    button = page.locator("dialog[open]").get_by_role("button", name="Rerun", exact=True)

    await button.click()
    await expect(page.locator("dialog[open]").get_by_role("alert")).to_contain_text("The server did not respond")
    await button.click()

    await page.wait_for_url(lambda url: run not in url)
    assert len((await ui_server.client.list_runs(continued=True)).runs) == 2


async def test_upload_locks_the_form_shows_a_stall_and_can_be_stopped(
    anonymous_page: Page, ui_server: UiServer, tmp_path: Path, problems: BrowserProblems
) -> None:
    problems.allow("^request failed", "ERR_INTERNET_DISCONNECTED")
    page = anonymous_page
    await log_in_as_launcher(page, ui_server, tmp_path)
    await page.context.set_offline(True)

    await page.get_by_role("button", name="Start").click()
    await expect(page.locator(".action-result")).to_contain_text("Uploading sheet.csv: 0 %. This has stalled.")
    await expect(page.get_by_label("Sample sheet")).to_be_disabled()
    await page.get_by_role("button", name="Stop").click()
    await expect(page.get_by_role("alert")).to_have_text("The upload was stopped, so this request was not sent.")

    await page.context.set_offline(False)
    await page.get_by_role("button", name="Start").click()
    await expect(page.frame_locator(".report-frame").get_by_role("heading")).to_have_text("Lines 1 2")


async def test_download_after_the_end_of_the_session_leads_to_the_login(
    anonymous_page: Page, ui_server: UiServer, tmp_path: Path, problems: BrowserProblems
) -> None:
    problems.allow("401", "^request failed")
    page = anonymous_page
    await log_in_as_launcher(page, ui_server, tmp_path)
    await page.get_by_role("button", name="Start").click()
    link = page.get_by_role("link", name="Download", exact=True).first
    async with page.expect_download() as download:
        await link.click()
    assert (await download.value).suggested_filename == "report.html"
    await page.context.clear_cookies()

    await link.click()

    await page.wait_for_url(lambda url: "/login?next=" in url)


async def test_logging_out_ends_every_way_to_a_report(
    anonymous_page: Page, ui_server: UiServer, tmp_path: Path, problems: BrowserProblems
) -> None:
    problems.allow("401", "^request failed")
    page = anonymous_page
    await log_in_as_launcher(page, ui_server, tmp_path)
    await page.get_by_role("button", name="Start").click()
    await expect(page.frame_locator(".report-frame").get_by_role("heading")).to_be_visible()
    address = page.frames[1].url
    other = await page.context.new_page()
    await other.goto(page.url)
    assert (await asyncio.to_thread(httpx.get, address, trust_env=False)).status_code == 200

    await page.get_by_role("button", name="Log out").click()

    await other.wait_for_url("**/login")
    assert (await asyncio.to_thread(httpx.get, address, trust_env=False)).status_code == 404
