"""One pass through the web UI in a real browser. It is the only browser test of the standard tier."""

from __future__ import annotations

from playwright.async_api import Page, expect

from tests.support.browser import log_in
from tests.support.web_ui import UiServer

WORKFLOW = {
    "workflow": "greeting",
    "tasks": {"greet": {"approve": {"timeout": "1h"}, "shell": "echo 'Hello from <the warren>'"}},
}


async def test_user_logs_in_and_follows_run_to_its_log(anonymous_page: Page, ui_server: UiServer) -> None:
    page, client = anonymous_page, ui_server.client
    run = await client.submit(WORKFLOW)

    await log_in(page, client, "/runs")
    await page.locator(f'main a[href$="/runs/{run.id}"]').first.click()
    await page.locator('main a[href$="/tasks/greet"]').first.click()
    await expect(page.locator("#connection")).to_have_attribute("data-state", "live")
    await client.approve(run.id, "greet")

    await expect(page.locator("main .state-succeeded").first).to_be_visible()
    await expect(page.get_by_text("Hello from <the warren>", exact=True)).to_be_visible()
