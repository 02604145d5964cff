"""What the user of an application sees and can do, from the form to the archive of the results."""

from __future__ import annotations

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

from tests.support.users import bearer, create_user
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer, start_ui_server
from warrener_services.control_plane.db.store import open_store

pytestmark = pytest.mark.asyncio(loop_scope="module")

WORKFLOW = """
workflow: copy
application: {title: Copy files, params: [sheet, label, count, tags, minimum], attachments: Measurements}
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
        yield User(http)


async def log_in(server: UiServer, http: httpx.AsyncClient, name: str, roles: dict[str, str], **fields: Any) -> None:
    async with open_store(server.settings.store_url) as store:
        http.headers.update(bearer(await create_user(store, name, roles, **fields)))


def list_texts(page: BeautifulSoup, selector: str) -> list[str]:
    return [" ".join(element.get_text().split()) for element in page.select(selector)]


async def test_all_results_download_as_one_archive(user: User) -> None:
    run = await user.run(**await user.describe_files(SHEET.replace("\nb,", "\nb:<i>,")))
    (link,) = (await user.fetch(f"/application-runs/{run['id']}")).select("#run-published .card-aside a")
    assert (link.get_text(), link.get("download")) == ("Download all", None)
    response = await user.http.get(str(link["href"]))
    assert response.headers["content-disposition"] == f"attachment; filename*=UTF-8''copy-{run['id'][:8]}.zip"
    assert "content-encoding" not in response.headers
    assert await user.read_archive(run["id"]) == {"out/a.txt": b"good a\n", "out/b__i_.txt": b"good b\n"}
