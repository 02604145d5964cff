"""Single sign-on as a user sees it: in Chromium, through Glewlwyd's login page, and with the real CLI."""

from __future__ import annotations

import asyncio
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Any

import pytest
from playwright.async_api import Page, expect

from tests.support.browser import BrowserProblems, log_out
from tests.support.servers.oidc import PASSWORD, GlewlwydServer
from tests.support.terminal import WARRENER, Terminal
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer
from warrener.client.credentials import load_credential


@pytest.fixture
def public_url(ui_port: int) -> str:
    """Provide another site than the provider's, so that the browser applies its rules for cross-site cookies."""
    return f"http://localhost:{ui_port}/warrener"


@pytest.fixture
def ui_options(glewlwyd: GlewlwydServer, public_url: str) -> dict[str, Any]:
    return glewlwyd.register_client(public_url)


async def run_with_input(terminal: Terminal, *args: str, text: str = "", page: Page | None = None) -> str:
    """Run a command, and return its output. With a page, the input is the code behind the link that it prints."""
    process = await asyncio.create_subprocess_exec(
        WARRENER, *args, cwd=terminal.directory, env=terminal.environment, stdin=PIPE, stdout=PIPE, stderr=STDOUT
    )
    try:
        if page is not None:
            assert process.stdout is not None
            await process.stdout.readuntil(b"computer:\n")
            await page.goto((await process.stdout.readline()).decode())
            await page.get_by_role("button", name="Continue").click()
            text = "a mistake\n" + await page.locator("#login-code").inner_text()
        return (await process.communicate(f"{text}\n".encode()))[0].decode()
    finally:
        if process.returncode is None:
            process.kill()
            await process.communicate()


async def test_existing_user_is_linked_and_logs_in_with_browser_and_cli(
    *,
    anonymous_page: Page,
    ui_server: UiServer,
    glewlwyd: GlewlwydServer,
    problems: BrowserProblems,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    page, url = anonymous_page, ui_server.url
    admin = Terminal.create(tmp_path, WARRENER_GATEWAY=ui_server.settings.listen_url)
    user = Terminal.create(tmp_path, WARRENER_GATEWAY=url)
    problems.allow(f"{glewlwyd.url}|403")
    glewlwyd.set_user("grace", name="Grace.Hopper", groups=["navy"])
    for line in ("admin set user/grace-hopper", "admin projects set-member default navy submitter --group"):
        await asyncio.to_thread(admin.check_output, *line.split())

    await page.goto("runs?state=failed")
    await page.get_by_role("link", name="Log in with single sign-on").click()
    await page.locator("#username").fill("grace")
    await page.locator("#password").fill(PASSWORD)
    await page.keyboard.press("Enter")
    await page.get_by_role("button", name="Continue").click()
    advice = await page.get_by_text("grace-hopper already exists").inner_text()
    issuer, subject = advice.partition("link it: issuer ")[2].split(", subject ")
    link = ("admin", "users", "update", "grace-hopper", "--oidc-issuer", issuer, "--oidc-subject", subject)
    await asyncio.to_thread(admin.check_output, *link)
    await page.get_by_role("link", name="Try again").click()
    await page.get_by_role("button", name="Continue").click()
    await page.wait_for_url(f"{url}/runs?state=failed")
    await log_out(page, problems)
    await expect(page.get_by_role("link", name="Log in with single sign-on")).to_be_visible()

    assert "as grace-hopper." in await run_with_input(user, "auth", "login", "--no-browser", page=page)
    assert "submitter" in await run_with_input(user, "auth", "whoami")
    credential = load_credential(url)
    assert credential is not None

    other_host = Terminal.create(tmp_path, XDG_CONFIG_HOME=str(tmp_path / "other"))
    paste = ("auth", "login", url, "--with-token")
    assert "as grace-hopper." in await run_with_input(other_host, *paste, text=credential.token)
    assert "stays valid" in await run_with_input(other_host, "auth", "logout", url)

    assert await run_with_input(user, "auth", "logout") == f"Logged out of {url}.\n"
    assert load_credential(url) is None
    await wait_until(lambda: run_with_input(other_host, *paste, text=credential.token), lambda text: "invalid" in text)

    events = await ui_server.client.get("audit-events")
    logins = [(event.user, event.status) for event in events if event.path.endswith(("/callback", "/login"))]
    assert sorted(logins) == [("", 403), ("grace-hopper", 200), ("grace-hopper", 201), ("grace-hopper", 303)]
