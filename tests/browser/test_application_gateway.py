"""An application as an institute offers it: behind nginx with HTTPS, with single sign-on, and with mail over TLS."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest
import pytest_asyncio
from playwright.async_api import Browser, expect

from tests.browser.test_applications import WORKFLOW
from tests.support.browser import BrowserProblems, open_page
from tests.support.mail_server import MailServer, run_mail_server
from tests.support.servers.nginx import TlsNginxServer
from tests.support.servers.oidc import PASSWORD, GlewlwydServer
from tests.support.web_ui import UiServer
from warrener_services.gossip.__main__ import run as run_gossip

pytestmark = pytest.mark.parametrize("nginx", ["tls"], indirect=True)


@pytest.fixture
def ui_options(glewlwyd: GlewlwydServer, public_url: str) -> dict[str, Any]:
    return glewlwyd.register_client(public_url)


@pytest_asyncio.fixture(loop_scope="session")
async def mail(nginx: TlsNginxServer, ui_server: UiServer) -> AsyncIterator[MailServer]:
    """Send the installation's mail to a server that requires STARTTLS."""
    async with run_mail_server(tls=nginx.authority.make_server_context("127.0.0.1")) as server:
        settings = {"mail_servers": (f"smtp://127.0.0.1:{server.port}",), "mail_ca": nginx.authority.file}
        alerts = asyncio.create_task(run_gossip(ui_server.settings.model_copy(update=settings), ui_url=nginx.url))
        try:
            yield server
        finally:
            alerts.cancel()
            await asyncio.gather(alerts, return_exceptions=True)


@pytest_asyncio.fixture(loop_scope="session")
async def files(ui_server: UiServer, glewlwyd: GlewlwydServer, tmp_path: Path) -> Path:
    """Offer the application to the group of the user `rosalind`, and provide the directory of her files."""
    texts = {
        "count.yaml": WORKFLOW.replace("publish: report.html", "publish: [report.html, '*.count']"),
        "sheet.csv": "sample,file\na,a.txt\nb,b.txt\n",
        "a.txt": "1\n",
        "b.txt": "1\n2\n",
    }
    for name, text in texts.items():
        (tmp_path / name).write_text(text)
    glewlwyd.set_user("rosalind", groups=["biology"])
    await ui_server.client.deploy(tmp_path / "count.yaml")
    for method, path, body in (
        ("PUT", "projects/default/members/group/biology", {"role": "launcher"}),
        ("POST", "email-addresses", {"owner": "rosalind", "address": "rosalind@example.org"}),
    ):
        (await ui_server.http.request(method, f"/api/v1/{path}", json=body)).raise_for_status()
    return tmp_path


async def test_user_gets_from_the_login_to_the_downloaded_results(
    *,
    nginx: TlsNginxServer,
    glewlwyd: GlewlwydServer,
    mail: MailServer,
    files: Path,
    browser: Browser,
    problems: BrowserProblems,
) -> None:
    problems.allow(glewlwyd.url)
    async with open_page(browser, nginx.url, problems, ignore_https_errors=True) as page:
        await page.goto("")
        await expect(page.get_by_label("paste your token")).to_be_visible()
        await expect(page.locator("code")).to_have_count(0)
        await page.get_by_role("link", name="Log in with single sign-on").click()
        await page.locator("#username").fill("rosalind")
        await page.locator("#password").fill(PASSWORD)
        await page.keyboard.press("Enter")
        await page.get_by_role("button", name="Continue").click()

        await page.get_by_label("Sample sheet").set_input_files(files / "sheet.csv")
        await page.get_by_label("Files that the sheet names").set_input_files(files / "a.txt")
        await page.get_by_role("button", name="Start").click()
        await expect(page.locator("#error")).to_contain_text("b.txt was not uploaded")
        await page.get_by_role("link", name="Change and run again").click()
        await page.get_by_label("Files that the sheet names").set_input_files(files / "b.txt")
        await page.get_by_role("button", name="Start").click()

        _, success = await mail.wait_for_mails(2)
        (link,) = (word for word in success.get_content().split() if word.startswith(nginx.url))
        await page.goto(link)
        await expect(page.frame_locator(".report-frame").get_by_role("heading")).to_have_text("Lines 1 2")
        async with page.expect_download() as download:
            await page.get_by_role("link", name="Download all").click()
        with ZipFile(await (await download.value).path()) as archive:
            results = {name.partition("/")[2]: archive.read(name) for name in archive.namelist()}
    assert results == {"a.count": b"1\n", "b.count": b"2\n", "report.html": b"<h1> Lines\n1\n2\n"}
    assert mail.recipients == ["rosalind@example.org"] * 2
