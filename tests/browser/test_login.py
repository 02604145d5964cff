"""Logging in and out in a real browser: directly, through a tunnel, and behind nginx."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest
from playwright.async_api import Page, expect

from tests.support.browser import THEMES, BrowserProblems, find_axe_violations, log_in, log_out
from tests.support.gateway import TOKEN, WORKFLOW
from tests.support.servers.nginx import NginxServer
from tests.support.servers.proxy import FaultyProxy
from tests.support.users import create_user
from tests.support.web_ui import UiServer
from warrener.client.async_client import AsyncClient
from warrener_services.control_plane.db.store import open_store

PAGE = "/runs?state=failed"


async def test_waiting_tab_continues_to_its_page_when_another_tab_logs_in(
    anonymous_page: Page, ui_server: UiServer
) -> None:
    await anonymous_page.goto(ui_server.url + PAGE)
    await expect(anonymous_page.get_by_text("warrener ui")).to_be_visible()
    for theme in THEMES:
        await anonymous_page.emulate_media(color_scheme=theme)
        assert await find_axe_violations(anonymous_page) == []
    await log_in(await anonymous_page.context.new_page(), ui_server.client, "/runs")
    await expect(anonymous_page).to_have_url(ui_server.url + PAGE)


async def test_used_link_works_only_while_logged_in(
    anonymous_page: Page, ui_server: UiServer, problems: BrowserProblems
) -> None:
    problems.allow("HTTP 403: POST .*/login")
    page, link = anonymous_page, (await ui_server.client.create_login_url(PAGE)).url
    for _ in range(2):
        await page.goto(link, wait_until="commit")
        await expect(page).to_have_url(ui_server.url + PAGE)
    await page.goto("about:blank")  # Otherwise the page may request its live updates without a session.
    await page.context.clear_cookies()
    await page.goto(link)
    await expect(page.get_by_role("alert")).to_contain_text("already been used")
    assert "code" not in page.url


async def test_pasted_link_works_through_tunnel_with_another_port(
    anonymous_page: Page, ui_server: UiServer, problems: BrowserProblems
) -> None:
    async with FaultyProxy(urlsplit(ui_server.url).port) as tunnel:
        page, url = anonymous_page, f"http://localhost:{tunnel.port}"
        await page.goto(url + PAGE)
        await page.get_by_label("Paste your token").fill((await ui_server.client.create_login_url()).url)
        await page.get_by_role("button", name="Log in").click()
        await page.wait_for_url(url + PAGE)
        await log_out(page, problems)
        await page.wait_for_url(f"{url}/login")


async def test_pasted_token_logs_its_user_in(
    anonymous_page: Page, ui_server: UiServer, problems: BrowserProblems
) -> None:
    problems.allow("HTTP 401: POST .*/login-codes")
    async with open_store(ui_server.settings.store_url) as store:
        token = await create_user(store, "ada", {"lab": "viewer"})
    page = anonymous_page
    await page.goto(ui_server.url + PAGE)
    await page.get_by_label("Paste your token").fill(token[:-1])
    await page.get_by_role("button", name="Log in").click()
    await expect(page.get_by_role("alert")).to_contain_text("invalid or has expired")
    await page.get_by_label("Paste your token").fill(token)
    await page.get_by_role("button", name="Log in").click()
    await expect(page).to_have_url(ui_server.url + PAGE)
    await expect(page.get_by_text("ada", exact=True)).to_be_visible()


@pytest.mark.parametrize("ui_options", [{"token": TOKEN}], ids=["token"])
@pytest.mark.parametrize("nginx", ["plain", "rewriting"], indirect=True)
async def test_browser_and_client_work_behind_proxy(
    nginx: NginxServer, anonymous_page: Page, problems: BrowserProblems
) -> None:
    page = anonymous_page
    async with AsyncClient(nginx.url, token=TOKEN) as client:
        run = await client.submit(WORKFLOW)
        assert (await client.get_status(run.id)).id == run.id
        await log_in(page, client, PAGE)
    await page.wait_for_url(nginx.url + PAGE)
    assert [cookie["path"] for cookie in await page.context.cookies()] == [nginx.base_path]
    await log_out(page, problems)
    await page.wait_for_url(f"{nginx.url}/login")
    await page.goto("runs")
    await expect(page).to_have_url(f"{nginx.url}/login?next=/runs")
