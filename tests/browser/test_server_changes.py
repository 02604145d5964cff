"""One open page while `warrener ui` keeps the server on which `warrener run` starts and stops the scheduler."""

from __future__ import annotations

import asyncio
import re
from contextlib import ExitStack
from pathlib import Path

from playwright.async_api import Browser, expect

from tests.support.browser import RECORD_CONNECTION_STATES, BrowserProblems, open_page
from tests.support.terminal import Terminal

WORKFLOW = """\
workflow: gated
params: {gate: first}
tasks:
  wait:
    shell: echo begun; until [ -e "$PROJECT"/{{ params.gate }} ]; do sleep 0.1; done; echo ended
"""


async def test_page_stays_live_while_commands_come_and_go(
    tmp_path: Path, browser: Browser, problems: BrowserProblems
) -> None:
    (project := tmp_path / "project").mkdir()
    (project / "gated.yaml").write_text(WORKFLOW)
    terminal = Terminal.create(project, HOME=str(tmp_path), PROJECT=str(project))
    del terminal.environment["WARRENER_STATE"]

    with ExitStack() as stack:

        async def start(text: str, *args: str) -> str:
            _, screen = await asyncio.to_thread(stack.enter_context, terminal.start_until(text, *args))
            return screen

        for gate in ("first", "second"):
            stack.callback((project / gate).touch)
        await start("wait | begun", "run", "gated.yaml")
        link = re.search(r"(http://\S+)/login\S+", await start("Ctrl-C to stop", "ui", "--no-browser"))
        assert link is not None
        async with open_page(browser, link[1], problems) as page:
            await page.goto(link[0], wait_until="commit")
            await page.wait_for_url(f"{link[1]}/")
            await page.goto("runs")
            states, connection = page.locator("#run-rows .state"), page.locator("#connection")
            await expect(connection).to_have_attribute("data-state", "live")
            await expect(states).to_have_text(["Running"])
            await page.evaluate(RECORD_CONNECTION_STATES)

            (project / "first").touch()
            await expect(states).to_have_text(["Succeeded"])
            await expect(connection).to_have_attribute("data-state", "live")

            await start("wait | begun", "run", "gated.yaml", "-p", "gate=second")
            await expect(states).to_have_text(["Running", "Succeeded"])
            await expect(connection).to_have_attribute("data-state", "live")
            # The page was never reloaded, and never told its user to start a server or to log in.
            assert {*await page.evaluate("connectionStates")} <= {"live", "connecting", "polling", "delayed"}

            await page.locator("#run-rows [data-row-link]").first.click()
            await page.locator('main a[href$="/tasks/wait"]').first.click()
            await expect(page.locator(".log-line")).to_have_count(1)
            (project / "second").touch()
            await expect(page.locator(".log-line").last).to_contain_text("ended")
            await expect(page.locator(".page-title .state")).to_have_text("Succeeded")
            await expect(connection).to_have_attribute("data-state", "live")
