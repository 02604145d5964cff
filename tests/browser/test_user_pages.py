"""The pages for projects, members, API tokens and the audit log, as a maintainer uses them."""

from __future__ import annotations

from playwright.async_api import Page, expect

from tests.support.browser import find_axe_violations, find_horizontal_overflow, log_in
from tests.support.users import bearer, create_user
from tests.support.web_ui import UiServer
from warrener.client.async_client import AsyncClient
from warrener_services.control_plane.db.store import open_store

GROUP = '/lab/<x-hostile a="{name}">?#'


async def confirm(page: Page, label: str) -> None:
    await page.locator("dialog[open]").get_by_role("button", name=label, exact=True).click()
    await expect(page.locator("dialog[open]")).to_have_count(0)


async def check_layout(page: Page) -> None:
    size = page.viewport_size
    assert await find_axe_violations(page) == []
    await page.set_viewport_size({"width": 320, "height": 700})
    assert await find_horizontal_overflow(page) == []
    await page.set_viewport_size(size)


async def test_manage_members_and_tokens_and_read_the_audit_log(anonymous_page: Page, ui_server: UiServer) -> None:
    page = anonymous_page
    async with open_store(ui_server.settings.store_url) as store:
        token = await create_user(store, "ada", {"genomics": "maintainer", "climate": "viewer"})
    async with AsyncClient(ui_server.settings.listen_url, token=token) as client:
        await client.submit({"workflow": "align", "tasks": {"a": {"argv": ["true"]}}}, project="genomics")
        await log_in(page, client, "/runs")
    await check_layout(page)
    await page.get_by_role("link", name="All projects").click()
    await check_layout(page)
    await page.get_by_role("link", name="genomics").click()
    await expect(page.locator("#user")).to_have_text("ada maintainer")

    await page.get_by_role("link", name="Members").click()
    await page.get_by_role("button", name="Add a member…").click()
    await page.get_by_label("Kind").select_option("group")
    await page.get_by_label("Name", exact=True).fill(GROUP)
    await confirm(page, "Add")
    row = page.locator("#members tr", has_text=GROUP)
    await row.get_by_role("button", name="Change role…").click()
    await row.get_by_label("Submitter").check()
    await confirm(page, "Save")
    await expect(row.locator("td").nth(2)).to_have_text("Submitter")
    await check_layout(page)
    await row.get_by_role("button", name="Remove").click()
    await confirm(page, "Remove")
    await expect(row).to_have_count(0)

    await page.get_by_role("link", name="Secrets").click()
    await page.get_by_role("button", name="Set a secret…").click()
    await page.get_by_label("Name", exact=True).fill("db")
    await page.get_by_label("Value").fill("1234")
    await confirm(page, "Save")
    await expect(page.locator("#secret-db")).to_contain_text("ada")
    await expect(page.locator("[name=value]")).to_have_value("")
    await check_layout(page)
    await page.locator("#secret-db").get_by_role("button", name="Delete").click()
    await confirm(page, "Delete")
    await expect(page.locator("#secret-db")).to_have_count(0)

    await page.get_by_role("link", name="API tokens").click()
    await page.get_by_role("button", name="Create a token…").click()
    await page.get_by_label("Name", exact=True).fill("nightly")
    await page.locator("select[name=project]").select_option("climate")
    await confirm(page, "Create")
    row = page.locator("#tokens tr", has_text="nightly")
    await expect(row).to_be_visible()
    secret = await page.locator("#new-token code").inner_text()
    assert (await ui_server.http.get("/api/v1/me", headers=bearer(secret))).json()["roles"] == {"climate": "viewer"}
    await check_layout(page)
    await page.reload()
    assert secret not in await page.content()
    await row.get_by_role("button", name="Revoke").click()
    await confirm(page, "Revoke")
    await expect(row).to_have_count(0)

    await page.get_by_role("link", name="Audit log").click()
    await expect(page.locator("#audit-events tr", has_text=GROUP)).to_have_count(3)
    await check_layout(page)
    assert ("/login", 204) in [
        (event.path, event.status) for event in await ui_server.client.get("audit-events", user="ada")
    ]
