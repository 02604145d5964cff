"""Pages act on what their user has typed and seen, although the installation or the session changes meanwhile."""

from __future__ import annotations

import io
import zipfile

import pytest
from playwright.async_api import expect

from tests.browser.test_applications import log_in_as_launcher
from tests.browser.test_forms import NUMBERS
from tests.browser.test_user_pages import confirm
from tests.support.browser import log_in
from tests.support.page_scenarios import create_gated_run, wait_for_run
from tests.support.users import create_user
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener_services.control_plane.db.store import open_store

PUBLISHING = """
workflow: many
params: {count: 2}
publish: out
tasks:
  make:
    outputs: out/
    shell: mkdir -p out; for n in $(seq {{ params.count }}); do echo $n > out/the-long-name-of-a-result-$n.txt; done
"""


async def publish(ui_server, tmp_path, count, **options):
    (tmp_path / "project").mkdir()
    (tmp_path / "project/w.yaml").write_text(PUBLISHING)
    prepared = await ui_server.client.prepare(tmp_path / "project/w.yaml", **options)
    run = await ui_server.client.submit(prepared, params={"count": count})
    await wait_for_run(ui_server.client, run.id, "succeeded")
    return run.id


async def test_approval_refuses_a_decimal_comma_and_a_wrong_date_at_their_fields(page, ui_server, problems):
    problems.allow("422")
    fields = {"dose": {"type": "number"}, "day": {"type": "date"}}
    run = await ui_server.client.submit({"workflow": "w", "tasks": {"ask": {"approve": {"fields": fields}}}})
    await wait_until(lambda: ui_server.client.list_tasks(run.id, state=["deferred"]), lambda found: found.tasks)
    await page.goto(f"runs/{run.id}")
    await page.get_by_role("button", name="Approve…").click()
    await page.get_by_label("dose").press_sequentially("0,5")
    await page.get_by_label("day").fill("2027-02-30")
    await page.get_by_role("button", name="Approve", exact=True).click()
    await expect(page.locator("label.field .field-problem")).to_contain_text(["0,5", "2027-02-30"])

    await page.get_by_label("dose").fill("0.5")
    await page.get_by_label("day").fill("2027-02-28")
    await confirm(page, "Approve")
    await wait_for_run(ui_server.client, run.id, "succeeded")
    assert (await ui_server.client.get_task(run.id, "ask")).output == {"dose": 0.5, "day": "2027-02-28"}


async def test_going_back_moves_no_selection_to_other_runs(page, ui_server):
    runs = [await create_gated_run(ui_server.client) for _ in range(2)]
    await page.goto("runs")
    await page.locator(f"[data-select-row][value='{runs[1]}']").check()
    await page.goto(f"runs/{runs[0]}")
    await create_gated_run(ui_server.client)
    await page.go_back()
    await expect(page.locator("[data-select-row]")).to_have_count(3)
    await expect(page.locator(f"[data-select-row]:checked:not([value='{runs[1]}'])")).to_have_count(0)


async def test_saving_a_role_does_not_bring_a_removed_member_back(anonymous_page, ui_server, problems):
    problems.allow("409")
    page = anonymous_page
    async with open_store(ui_server.settings.store_url) as store:
        token = await create_user(store, "ada", {"lab": "maintainer"})
        await create_user(store, "vera", {"lab": "viewer"})
    async with AsyncClient(ui_server.settings.listen_url, token=token) as client:
        await log_in(page, client, "/members")
    row = page.locator("#members tr", has_text="vera")
    await row.get_by_role("button", name="Change role…").click()
    await row.get_by_label("Submitter").check()
    (await ui_server.http.delete("/api/v1/projects/lab/members/user/Vera")).raise_for_status()
    await row.get_by_role("button", name="Save").click()
    await expect(row.get_by_role("alert")).to_contain_text("vera has been removed meanwhile")
    assert [member["name"] for member in (await ui_server.http.get("/api/v1/projects/lab/members")).json()] == ["ada"]


async def test_token_is_created_once_after_a_lost_reply_and_hidden_when_revoked(page, ui_server, problems):
    async def lose_reply(route):
        await route.fetch()
        await route.abort()

    problems.allow("^request failed", "ERR_FAILED")
    async with open_store(ui_server.settings.store_url) as store:
        await create_user(store, "ada", {"lab": "viewer"})
    await page.goto("tokens?user=ada")
    await page.route("**/api/v1/tokens", lose_reply, times=1)
    await page.get_by_role("button", name="Create a token…").click()
    await page.get_by_label("Name", exact=True).fill("nightly")
    await page.get_by_role("button", name="Create", exact=True).click()
    await expect(page.get_by_role("alert")).to_contain_text("did not respond")
    await confirm(page, "Create")
    await expect(page.locator("#new-token")).to_be_visible()
    assert [token.name for token in await ui_server.client.get("tokens", user="ada")].count("nightly") == 1

    await page.locator("#tokens tr", has_text="nightly").get_by_role("button", name="Revoke").click()
    await confirm(page, "Revoke")
    await expect(page.locator("#new-token")).to_be_hidden()


async def test_form_keeps_its_values_for_a_new_version(page, ui_server, problems):
    problems.allow("409")
    await ui_server.client.deploy(NUMBERS | {"params": {"first": 1, "second": 1, "gone": 1}})
    await page.goto("workflows/numbers/start")
    await page.get_by_label("first").fill("7")
    await page.get_by_label("gone").fill("8")
    await ui_server.client.deploy(NUMBERS | {"params": {"first": 1, "second": 2}})
    await page.get_by_role("button", name="Start the run").click()
    await expect(page.get_by_role("alert")).to_contain_text("with your values, except for gone")
    await page.get_by_role("button", name="Start the run").click()
    await page.wait_for_url("**/runs/*")
    params = await ui_server.http.get(f"/api/v1/runs/{page.url.rpartition('/')[2]}/params")
    assert params.json() == {"first": 7, "second": 2}


async def test_form_and_server_agree_on_which_files_are_replaced(anonymous_page, ui_server, tmp_path):
    def choose(*names):
        files = [{"name": name, "mimeType": "text/plain", "buffer": b"1\n"} for name in names]
        return page.get_by_label("Files that the sheet names").set_input_files(files)

    page = anonymous_page
    await log_in_as_launcher(page, ui_server, tmp_path)
    await choose("Plate 1 (copy).txt", "Müller.txt", "2,4-D.csv", "a.csv")
    await page.get_by_role("button", name="Start").click()
    await page.get_by_role("link", name="Change and run again").click()
    await choose("2,4-D.csv", "A.csv")
    await expect(page.get_by_label("Keep 2_4-D.csv")).not_to_be_checked()
    await expect(page.get_by_label("Keep a.csv")).to_be_checked()
    await expect(page.locator(".added-files")).to_contain_text("the same name: A.csv")


@pytest.mark.parametrize("ui_options", [{"trust_workflow_directories": True}])
async def test_all_of_many_published_files_are_counted_and_downloaded(page, ui_server, tmp_path):
    run = await publish(ui_server, tmp_path, 1_152)
    assert (await ui_server.client.get_task(run, "warrener.publish")).output["omitted"]
    await page.goto(f"runs/{run}")
    await expect(page.locator("#run-published")).to_contain_text("1,152 files")
    with zipfile.ZipFile(io.BytesIO((await ui_server.http.get(f"/api/v1/runs/{run}/archive")).content)) as archive:
        assert sorted(int(archive.read(name)) for name in archive.namelist()) == [*range(1, 1_153)]


async def test_deleted_results_are_not_offered_and_their_link_ends_on_a_page(page, ui_server, tmp_path, problems):
    problems.allow("404")
    run = await publish(ui_server, tmp_path, 2, code=tmp_path / "project")
    await page.goto(f"runs/{run}")
    digest = (await ui_server.client.get_task(run, "warrener.publish")).output["result_list"]
    next(ui_server.settings.own_content_dir.glob(f"store/*/*/{digest}")).unlink()
    await page.route("**/live?*", lambda route: None)
    await page.get_by_role("link", name="Download all").click()
    await expect(page.get_by_role("heading", name="Not found")).to_be_visible()
    assert await page.evaluate("document.styleSheets[0].cssRules.length")
    assert not (await ui_server.fetch(f"/runs/{run}")).select("#run-published")


async def test_ended_session_hides_data_and_a_download_survives_the_login(page, ui_server, tmp_path, problems):
    problems.allow("401", "^request failed")
    run = await publish(ui_server, tmp_path, 2, code=tmp_path / "project")
    await page.goto(f"runs/{run}/file?path=out/the-long-name-of-a-result-1.txt")
    await page.context.clear_cookies()
    await page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    await expect(page.locator("#preview")).to_be_hidden()
    await expect(page.get_by_role("link", name="Log in again")).to_be_visible()

    await page.goto(f"api/v1/runs/{run}/archive")
    async with page.expect_download():
        await page.get_by_label("Paste your token").fill((await ui_server.client.create_login_url()).url)
        await page.get_by_role("button", name="Log in").click()
    await page.get_by_role("link", name="Continue").click()

    await page.goto(f"runs/{run}")
    await page.context.clear_cookies()
    await page.get_by_role("button", name="Log out").click()
    await page.wait_for_url("**/login")
