"""The timeline of a large run arrives after the rest of its page."""

from __future__ import annotations

import pytest
from playwright.async_api import Page, expect

from tests.support.web_ui import UiServer
from warrener_services.gateway.web.pages import run as run_page


async def test_timeline_replaces_its_placeholder(page: Page, ui_server: UiServer, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(run_page, "MAX_AWAITED_TIMELINE_TASKS", -1)
    run = await ui_server.client.submit({"workflow": "w", "tasks": {"only": {"shell": "true"}}})
    await run.wait()
    response = await page.goto(f"runs/{run.id}?view=timeline")
    assert response is not None
    assert "Loading the timeline" in await response.text()
    await expect(page.locator("#run-view")).to_contain_text("only")
    await expect(page.locator("#run-view [aria-busy]")).to_have_count(0)
