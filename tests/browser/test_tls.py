"""The web UI over TLS and HTTP/2, behind an nginx with the configuration from the documentation."""

from __future__ import annotations

import ssl

import httpx
import pytest
from playwright.async_api import Browser, expect

from tests.support.browser import BrowserProblems, log_in, log_out, open_page
from tests.support.servers.nginx import TlsNginxServer
from tests.support.servers.process import HOST
from tests.support.web_ui import UiServer

WORKFLOW = {"workflow": "greeting", "tasks": {"greet": {"approve": True, "shell": "echo 'Hello over TLS'"}}}


@pytest.mark.parametrize("nginx", ["tls"], indirect=True)
async def test_user_logs_in_and_follows_a_run_but_other_origins_are_rejected(
    nginx: TlsNginxServer, ui_server: UiServer, browser: Browser, problems: BrowserProblems
) -> None:
    run = await ui_server.client.submit(WORKFLOW)
    async with open_page(browser, nginx.url, problems, ignore_https_errors=True) as page:
        await log_in(page, ui_server.client, f"/runs/{run.id}/tasks/greet")
        assert page.url.startswith(f"{nginx.url}/runs/")
        assert await page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"
        (cookie,) = await page.context.cookies()
        assert (cookie["secure"], cookie["httpOnly"], cookie["path"]) == (True, True, "/warrener")

        await expect(page.locator("#connection")).to_have_attribute("data-state", "live")
        await page.get_by_role("button", name="Approve…").click()
        await page.get_by_role("button", name="Approve", exact=True).click()
        await expect(page.locator(".page-title .state")).to_have_text("Succeeded")
        await expect(page.get_by_text("Hello over TLS", exact=True)).to_be_visible()
        await expect(page.locator("#connection")).to_have_attribute("data-state", "live")

        # A browser that does not send `Sec-Fetch-Site` is judged by its `Origin`.
        host = f"{nginx.host_name}:{nginx.port}"
        headers = {
            "Host": host,
            "Cookie": f"{cookie['name']}={cookie['value']}",
            "X-CSRF-Token": await page.locator("meta[name=csrf-token]").get_attribute("content") or "",
        }
        verify = ssl.create_default_context(cafile=nginx.authority.file)
        async with httpx.AsyncClient(headers=headers, verify=verify, trust_env=False, timeout=60) as http:
            for origin, status in (
                (f"https://{host}", 202),
                (f"http://{host}", 403),
                (f"https://{nginx.host_name}", 403),
                ("https://example.org", 403),
            ):
                response = await http.post(
                    f"https://{HOST}:{nginx.port}/warrener/api/v1/runs",
                    json={"workflow": WORKFLOW},
                    headers={"Origin": origin},
                    extensions={"sni_hostname": nginx.host_name},
                )
                assert response.status_code == status, (origin, response.text)

        await log_out(page, problems)
        await page.wait_for_url(f"{nginx.url}/login")
        assert await page.context.cookies() == []
