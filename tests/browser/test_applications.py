"""A launcher's way from logging in to the report of an application."""

from __future__ import annotations

from pathlib import Path

from playwright.async_api import Page, expect

from tests.browser.test_user_pages import check_layout, confirm
from tests.support.browser import BrowserProblems, log_in
from tests.support.users import create_user
from tests.support.web_ui import UiServer
from warrener.client.async_client import AsyncClient
from warrener_services.control_plane.db.store import open_store

WORKFLOW = """
workflow: count
description: Counts the lines of the files that a sample sheet names, and writes a report.
application: {title: Count lines, params: [sample_sheet, heading, wait], attachments: Files that the sheet names}
params:
  sample_sheet: {type: file, description: A CSV file with the columns sample and file.}
  heading: {type: string, default: Lines}
  wait: false
publish: report.html
tasks:
  count:
    for_each: {table: "{{ params.sample_sheet }}"}
    inputs: "{{ file }}"
    outputs: "{{ sample }}.count"
    shell: wc -l < {{ inputs }} > {{ outputs }}
  gate: {when: params.wait, approve: true, argv: ["true"]}
  report:
    inputs: "{{ sample }}.count"
    outputs: report.html
    shell: (echo '<h1>' {{ params.heading }}; cat {{ inputs }}) > {{ outputs }}
"""


async def log_in_as_launcher(page: Page, ui_server: UiServer, directory: Path, *, has_choice: bool = False) -> str:
    """Deploy the application, open its form, choose its files, and return the launcher's token."""
    attachments = {"Plate 1 (copy).txt": "1\n", "Mu\N{COMBINING DIAERESIS}ller.txt": "1\n2\n"}
    sheet = "sample,file\na,C:\\data\\Plate 1 (copy).txt\nb,Müller.txt\n"
    files = {"count.yaml": WORKFLOW, "sheet.csv": sheet, **attachments}
    for name, text in files.items():
        (directory / name).write_text(text)
    async with open_store(ui_server.settings.store_url) as store:
        token = await create_user(store, "ada", {"lab": "launcher"})
    await ui_server.client.deploy(directory / "count.yaml", project="lab")
    if has_choice:
        (directory / "other.yaml").write_text(
            WORKFLOW.replace("workflow: count", "workflow: other").replace("Count l", "L")
        )
        await ui_server.client.deploy(directory / "other.yaml", project="lab")
    async with AsyncClient(ui_server.settings.listen_url, token=token) as client:
        await log_in(page, client)
    await expect(page.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(["Applications"])
    await check_layout(page)
    if has_choice:
        await page.get_by_role("link", name="Count lines").click()
    await page.get_by_label("Sample sheet").set_input_files(directory / "sheet.csv")
    await page.get_by_label("Files that the sheet names").set_input_files([directory / name for name in attachments])
    return token


async def test_start_an_application_and_return_to_its_report(
    anonymous_page: Page, ui_server: UiServer, tmp_path: Path
) -> None:
    page = anonymous_page
    token = await log_in_as_launcher(page, ui_server, tmp_path)
    await check_layout(page)
    await page.get_by_role("button", name="Start").click()
    report = page.frame_locator(".report-frame").get_by_role("heading")
    await expect(report).to_have_text("Lines 1 2")
    link = page.url
    await page.get_by_role("link", name="Applications").first.click()
    await expect(page.locator("#own-runs tbody tr")).to_contain_text("sheet.csv")

    await page.goto("projects")
    await expect(page.locator("#projects a")).to_have_text(["lab"])

    # The link in the email is kept while its user logs in.
    await page.context.clear_cookies()
    await page.goto(link)
    async with AsyncClient(ui_server.settings.listen_url, token=token) as client:
        code = (await client.create_login_url()).url.partition("#")[2]
    await page.goto(f"{page.url}#{code}")
    await expect(report).to_have_text("Lines 1 2")


async def test_workflow_page_leads_to_the_form(page: Page, ui_server: UiServer, tmp_path: Path) -> None:
    (tmp_path / "count.yaml").write_text(WORKFLOW)
    await ui_server.client.deploy(tmp_path / "count.yaml")
    await page.goto("workflows/count")
    await page.get_by_role("link", name="Open the application").click()
    await expect(page.get_by_label("Sample sheet")).to_be_visible()


async def test_cancel_a_run(anonymous_page: Page, ui_server: UiServer, tmp_path: Path) -> None:
    page = anonymous_page
    await log_in_as_launcher(page, ui_server, tmp_path, has_choice=True)
    await page.get_by_label("Wait").select_option("Yes")
    await page.get_by_role("button", name="Start").click()
    await expect(page.get_by_text("steps done")).to_be_visible()
    await check_layout(page)
    await page.get_by_role("button", name="Cancel the run").click()
    await confirm(page, "Cancel the run")
    await expect(page.locator("#application-run .badge")).to_have_text("Cancelled")


async def test_one_wrong_file_of_five_is_corrected_with_three_clicks(
    anonymous_page: Page, ui_server: UiServer, tmp_path: Path
) -> None:
    page = anonymous_page
    await log_in_as_launcher(page, ui_server, tmp_path)
    (tmp_path / "count.yaml").write_text(WORKFLOW.replace("wc -l <", "grep -c 1 <"))
    await ui_server.client.deploy(tmp_path / "count.yaml", project="lab")
    await page.reload()
    texts = {"a.txt": "1\n", "b.txt": "1\n", "c.txt": "wrong\n", "d.txt": "1\n"}
    sheet = "sample,file\n" + "".join(f"{name[0]},{name}\n" for name in texts)
    for name, text in {**texts, "sheet.csv": sheet}.items():
        (tmp_path / name).write_text(text)
    await page.get_by_label("Sample sheet").set_input_files(tmp_path / "sheet.csv")
    await page.get_by_label("Files that the sheet names").set_input_files([tmp_path / name for name in texts])
    await page.get_by_label("Heading").fill("Plates")
    await page.get_by_role("button", name="Start").click()
    await expect(page.locator("#error")).to_contain_text("count (c)")
    await check_layout(page)

    (tmp_path / "c.txt").write_text("1\n1\n")
    await page.get_by_role("link", name="Change and run again").click()
    await expect(page.get_by_role("checkbox", name="Keep", checked=True)).to_have_count(5)
    await check_layout(page)
    async with page.expect_file_chooser() as chooser:
        await page.get_by_label("Files that the sheet names").click()
    await (await chooser.value).set_files(tmp_path / "c.txt")
    await page.get_by_role("button", name="Start").click()
    await expect(page.frame_locator(".report-frame").get_by_role("heading")).to_have_text("Plates 1 1 2 1")


async def test_launcher_is_told_of_a_new_version_and_an_ended_session(
    anonymous_page: Page, ui_server: UiServer, tmp_path: Path, problems: BrowserProblems
) -> None:
    problems.allow("^HTTP (401|409)")
    page = anonymous_page
    await log_in_as_launcher(page, ui_server, tmp_path)
    (tmp_path / "count.yaml").write_text(WORKFLOW.replace("default: Lines", "default: Rows"))
    await ui_server.client.deploy(tmp_path / "count.yaml", project="lab")
    await page.get_by_role("button", name="Start").click()
    await expect(page.locator(".action-result")).to_contain_text("replaced by version 2, so nothing was started")
    await page.context.clear_cookies()
    await page.evaluate("dispatchEvent(new Event('online'))")
    await expect(page.locator("#connection")).to_contain_text("To log in again, reload this page.")
