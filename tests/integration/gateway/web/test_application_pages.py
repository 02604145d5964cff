"""What the user of an application sees and can do, from the form to the archive of the results."""

from __future__ import annotations

import asyncio
import hashlib
import io
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import httpx
import pytest
import pytest_asyncio
from bs4 import BeautifulSoup

from tests.support.mail_server import run_mail_server
from tests.support.users import bearer, create_user
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer, start_ui_server
from warrener.model.users import USER_HEADER
from warrener_services.control_plane.db.store import open_store
from warrener_services.gossip.__main__ import run as run_gossip

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

WORKFLOW = """
workflow: copy
application:
  title: Copy files
  params: [sheet, label, count, tags, minimum]
  attachments: Measurements
  attachments_required: true
params:
  sheet: {type: file}
  label: {type: string, default: plain, pattern: "[^!]*"}
  count: {type: integer, default: 1, max: 5}
  tags: {type: list, default: []}
  minimum: 0
publish: out/
tasks:
  copy:
    for_each: {table: "{{ params.sheet }}"}
    when: params.minimum == 0 or dose | float >= params.minimum
    inputs: "{{ file }}"
    outputs: "out/{{ sample }}.txt"
    shell: mkdir -p out; grep good {{ inputs }} > {{ outputs }} || { echo "no measurements" >&2; exit 1; }
"""
SHEET = "sample,file,dose\na,a.txt,1\nb,b.txt,2\n"


@dataclass
class User:
    """A launcher, with a client that has their token."""

    name: str
    http: httpx.AsyncClient

    async def upload(self, name: str, text: str) -> dict[str, Any]:
        digest = hashlib.sha256(text.encode()).hexdigest()
        (await self.http.put(f"/api/v1/uploads/contents/{digest}", content=text)).raise_for_status()
        return {"name": name, "digest": digest, "size_bytes": len(text.encode())}

    async def describe_files(self, sheet: str = SHEET, a: str = "good a\n", b: str = "good b\n") -> dict[str, Any]:
        return {
            "param_files": {"sheet": await self.upload("sheet.csv", sheet)},
            "attachments": [await self.upload("a.txt", a), await self.upload("b.txt", b)],
        }

    async def start(self, **body: Any) -> httpx.Response:
        return await self.http.post("/api/v1/applications/copy/runs", json=body)

    async def run(self, **body: Any) -> Any:
        started = await self.start(**body)
        assert started.is_success, started.text
        url = f"/api/v1/application-runs/{started.json()['id']}"
        return (await wait_until(lambda: self.http.get(url), lambda run: run.json()["finished_at"])).json()

    async def fetch(self, path: str) -> BeautifulSoup:
        return BeautifulSoup((await self.http.get(path, headers={"Accept": "text/html"})).text, "html.parser")

    async def read_archive(self, run: str) -> dict[str, bytes]:
        with ZipFile(io.BytesIO((await self.http.get(f"/api/v1/runs/{run}/archive")).content)) as archive:
            return {name.partition("/")[2]: archive.read(name) for name in archive.namelist()}


@pytest.fixture(scope="module")
def workflow_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("application") / "copy.yaml"
    file.write_text(WORKFLOW)
    return file


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(tmp_path_factory: pytest.TempPathFactory, workflow_file: Path) -> AsyncIterator[UiServer]:
    async with start_ui_server(tmp_path_factory.mktemp("state")) as server:
        async with open_store(server.settings.store_url) as store:
            await create_user(store, "maintainer", {"lab": "maintainer", "clinic": "maintainer"})
        for project in ("lab", "clinic"):
            await server.client.deploy(workflow_file, project=project)
        yield server


@pytest_asyncio.fixture(loop_scope="module")
async def user(server: UiServer, request: pytest.FixtureRequest) -> AsyncIterator[User]:
    """Provide a new launcher of the project `lab`."""
    name = f"user-{hashlib.sha256(request.node.name.encode()).hexdigest()[:8]}"
    async with httpx.AsyncClient(base_url=server.url, timeout=120, trust_env=False) as http:
        await log_in(server, http, name, {"lab": "launcher"})
        yield User(name, http)


async def log_in(server: UiServer, http: httpx.AsyncClient, name: str, roles: dict[str, str], **fields: Any) -> None:
    async with open_store(server.settings.store_url) as store:
        http.headers.update(bearer(await create_user(store, name, roles, **fields)))


def list_texts(page: BeautifulSoup, selector: str) -> list[str]:
    return [" ".join(element.get_text().split()) for element in page.select(selector)]


async def test_all_results_download_as_one_archive(user: User) -> None:
    run = await user.run(**await user.describe_files(SHEET.replace("\nb,", "\nb:<i>,")))
    assert (run["unused_attachments"], run["sheet_notes"]) == ([], [])
    (link,) = (await user.fetch(f"/application-runs/{run['id']}")).select("#run-published .card-aside a")
    assert (link.get_text(), link.get("download")) == ("Download all", None)
    response = await user.http.get(str(link["href"]))
    assert response.headers["content-disposition"] == f"attachment; filename*=UTF-8''copy-{run['id'][:8]}.zip"
    assert "content-encoding" not in response.headers
    assert await user.read_archive(run["id"]) == {"out/a.txt": b"good a\n", "out/b__i_.txt": b"good b\n"}


async def test_run_says_which_files_and_lines_it_has_not_used(user: User) -> None:
    files = await user.describe_files("sample,file,dose\na,a.txt,1\n#b,b.txt\n")
    files["attachments"].append(await user.upload("a (1).txt", "good copy\n"))
    for _ in ("computed", "cached"):
        page = await user.fetch(f"/application-runs/{(await user.run(**files))['id']}")
        assert list_texts(page, "#unused-input p") == [
            "No step was given these files: a (1).txt, b.txt",
            "sheet.csv: skipped line 3",
            "A line that starts with # is a comment.",
        ]


async def test_run_needs_its_attachments(user: User) -> None:
    assert len((await user.fetch("/applications/copy")).select("[name=attachments][required]")) == 1
    response = await user.start(param_files={"sheet": await user.upload("sheet.csv", SHEET)})
    assert response.json()["problems"] == ["attachments: choose at least one file"]


async def test_corrected_run_keeps_the_other_files_and_the_values(user: User) -> None:
    first = await user.run(**await user.describe_files(b="bad"), params={"label": '"<b>', "tags": ["x", 1]})
    page = await user.fetch(f"/application-runs/{first['id']}")
    assert list_texts(page, "#files") == ["a.txt, b.txt"]
    assert list_texts(await user.fetch("/"), "#own-runs .fill")[0].endswith("; a.txt, b.txt")

    form = await user.fetch(str(page.select("#application-run a.primary")[0]["href"]))
    assert [(field["name"], field["value"]) for field in form.select("#start input[value]")][1:] == [
        ("source_run", first["id"]),
        ("kept_param_files[]", "sheet"),
        ("param_texts.label", '"<b>'),
        ("param_texts.tags", '["x", 1]'),
        ("kept_attachments[]", "a.txt"),
        ("kept_attachments[]", "b.txt"),
    ]
    assert form.select("#start [required]") == []
    kept = {"source_run": first["id"], "kept_param_files": ["sheet"], "kept_attachments": ["a.txt", "b.txt"]}
    second = await user.run(**kept, attachments=[await user.upload("b.txt", "good now\n")])
    assert await user.read_archive(second["id"]) == {"out/a.txt": b"good a\n", "out/b.txt": b"good now\n"}

    sheet = await user.upload("sheet.csv", "sample,file,dose\nc,a.txt,1\n")
    third = await user.run(**kept | {"kept_attachments": ["a.txt"]}, param_files={"sheet": sheet})
    assert (third["attachments"], await user.read_archive(third["id"])) == (["a.txt"], {"out/c.txt": b"good a\n"})


@pytest.mark.parametrize("role", ["launcher", "maintainer"])
async def test_nobody_keeps_the_files_of_another_users_run(user: User, server: UiServer, role: str) -> None:
    run = (await user.start(**await user.describe_files())).json()["id"]
    await log_in(server, user.http, f"other-{role}", {"lab": role})
    assert (await user.start(source_run=run, kept_param_files=["sheet"])).status_code == 404
    assert list_texts(await user.fetch(f"/applications/copy?source_run={run}"), "h1") == ["Not found"]


async def test_only_the_users_own_files_can_be_kept(user: User) -> None:
    run = (await user.start(**await user.describe_files())).json()["id"]
    response = await user.start(source_run=run, kept_param_files=["sheet"], kept_attachments=["copy.yaml"])
    assert response.json()["problems"] == [
        "attachments: copy.yaml is not among the stored files of the earlier run; choose it again"
    ]


async def test_all_mistakes_of_a_form_are_reported_at_once(user: User) -> None:
    response = await user.start(param_texts={"count": "9", "tags": "[a", "label": "!", "other": "1"})
    problems = response.json()["problems"]
    names = [problem.partition(":")[0].removeprefix("params.") for problem in problems]
    assert names == ["other", "sheet", "label", "count", "tags", "attachments"]
    assert problems[-2] == "params.tags: write a list as [first, second]"


@pytest.mark.parametrize(
    ("files", "minimum", "errors"),
    [
        ({"a": "", "b": "bad"}, 0, [f"copy ({name}): no measurements" for name in "ab"]),
        (
            {"sheet": "sample,file,dose\n0,a.txt,1\n1,a.txt,1\n17,b.txt,1\n", "a": "", "b": ""},
            0,
            [f"copy ({name}): no measurements" for name in ("item 1", "item 2", "no. 17")],
        ),
        ({"sheet": "sample,file,dose\n0,a.txt,1\n", "a": ""}, 0, ["copy: no measurements"]),
        (
            {"sheet": "sample,file,dose\na,a*.txt,1\n,b.txt,1\nc,a.txt,1\nc,b.txt,1\n"},
            0,
            [
                (
                    "copy: sheet.csv:2: the cell file, 'a*.txt', has * or an unprintable character; "
                    "sheet.csv:3: the cell sample, '', is empty; "
                    "sheet.csv:5: sheet.csv:4 also has sample 'c'; rename or remove one of the two rows"
                )
            ],
        ),
        (
            {"sheet": "sample,x\n1,2\n"},
            0,
            [
                (
                    "copy: sheet.csv:1: the columns dose and file are missing; the header has sample, x; "
                    "if that line is a title, start it with #"
                )
            ],
        ),
        ({"sheet": "sample,file,dose\na,a.txt,high\n"}, 1, ["copy (a): expected a number, not the text 'high'"]),
        (
            {},
            9,
            [
                (
                    "the result out is missing, because copy (a) and 1 more were skipped; "
                    "if you need help, ask the people who offer this application"
                )
            ],
        ),
    ],
)
async def test_run_reports_all_mistakes_in_the_users_words(
    user: User, files: dict[str, str], minimum: int, errors: list[str]
) -> None:
    run = await user.run(**await user.describe_files(**files), params={"minimum": minimum})
    assert list_texts(await user.fetch(f"/application-runs/{run['id']}"), "#error p") == errors


@pytest.mark.parametrize("path", ["/", "/projects", "/runs", "/applications/copy?project=clinic", "/nothing"])
async def test_pages_name_no_command(user: User, path: str) -> None:
    page = await user.fetch(path)
    assert page.select("code") == []
    assert not any(word in page.get_text() for word in ("warrener ", "--project", "`"))


async def test_cards_of_one_application_name_their_projects(user: User, server: UiServer) -> None:
    await log_in(server, user.http, "in-both", {"lab": "launcher", "clinic": "launcher"})
    assert sorted(list_texts(await user.fetch("/"), ".application .badge")) == ["Project clinic", "Project lab"]


async def test_last_full_page_of_runs_has_no_next_page(user: User) -> None:
    files = await user.describe_files("sample,file,dose\n")
    for _ in range(40):
        (await user.start(**files)).raise_for_status()
    (link,) = (await user.fetch("/applications")).select("#own-runs a[href*=before]")
    last = await user.fetch(str(link["href"]))
    assert (len(last.select("#own-runs tbody tr")), last.select("#own-runs a[href*=before]")) == (20, [])


async def test_form_starts_only_the_version_that_it_shows(user: User, server: UiServer, workflow_file: Path) -> None:
    (field,) = (await user.fetch("/applications/copy")).select("#start [name=version]")
    workflow_file.write_text(WORKFLOW.replace("default: plain", "default: changed"))
    await server.client.deploy(workflow_file, project="lab")
    response = await user.start(**await user.describe_files(), version=int(str(field["value"])))
    assert (response.status_code, "nothing was started" in response.text) == (409, True)
    assert (await user.http.get("/api/v1/application-runs")).json()["runs"] == []


async def test_portal_names_its_users_by_email_address(user: User, server: UiServer) -> None:
    await log_in(server, user.http, "portal", {"lab": "launcher"}, is_service_account=True)
    owners = []
    for address in ("ada.l@example.org", "ada-l@example.org", "Ada.L@example.org", "ada.l@example.org"):
        user.http.headers[USER_HEADER] = address
        owners.append((await user.start(**await user.describe_files())).json()["owner"])
    assert (len({*owners}), owners[0]) == (3, owners[3])
    assert owners[0].startswith("portal--_ada-l-example-org-")
    for name in (owners[0].removeprefix("portal--"), "ada@", "a@example.org,b@example.org"):
        assert (await user.http.get("/api/v1/application-runs", headers={USER_HEADER: name})).status_code == 422


async def test_input_mistake_is_mailed_only_to_its_user(user: User, server: UiServer) -> None:
    await server.http.post("/api/v1/email-addresses", json={"owner": user.name, "address": "ada@example.org"})
    async with run_mail_server() as mail:
        settings = {"mail_servers": (f"plain://127.0.0.1:{mail.port}",), "mail_to": ("admin@example.org",)}
        alerts = asyncio.create_task(run_gossip(server.settings.model_copy(update=settings), ui_url=server.url))
        try:
            await user.run(**await user.describe_files(a="", b="bad"))
            await mail.wait_until(lambda: "ada@example.org" in mail.recipients)
        finally:
            alerts.cancel()  # The pending notifications are sent before it ends.
            await asyncio.gather(alerts, return_exceptions=True)
    assert mail.recipients == ["ada@example.org"]
    assert mail.mails[0].get_content().count("no measurements") == 2
