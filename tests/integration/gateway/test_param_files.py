"""A run keeps the files that were uploaded as its parameters."""

from __future__ import annotations

import hashlib
from base64 import b64encode
from pathlib import Path

import pytest

from tests.support.waiting import wait_until
from tests.support.web_ui import start_ui_server
from warrener.files.manifest import Entry, Manifest
from warrener.packaging.uploads import find_changed_source

CONTENT = {"digest": hashlib.sha256(b"right").hexdigest(), "size_bytes": 5}
WORKFLOWS = {
    "check.yaml": """\
workflow: check
params: {sheet: {type: file}}
tasks:
  read: {shell: "cat other.txt && grep wrong {{ params.sheet }}"}
""",
    "uploaded_check.py": """\
from pathlib import Path
from warrener import workflow

@workflow
def check(sheet: Path):
    assert sheet.read_text() == "wrong"
""",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", WORKFLOWS)
@pytest.mark.parametrize("is_shared", [False, True], ids=["uploaded", "in place"])
async def test_edited_workflow_gets_the_file_of_the_run_that_it_continues(tmp_path: Path, name: str, is_shared: bool):
    (file := tmp_path / name).write_text(WORKFLOWS[name])
    (tmp_path / "other.txt").touch()
    async with start_ui_server(tmp_path / "state", trust_workflow_directories=is_shared) as server:
        client = server.client
        await wait_until(client.list_workers, lambda workers: any(one.kind == "job" for one in workers))
        await client.deploy(file)
        chunk = {**CONTENT, "start": 0, "content": b64encode(b"right").decode()}
        await server.http.post("/api/v1/uploads/chunks", json={"chunks": [chunk]})
        body = {"param_files": {"sheet": {**CONTENT, "name": "a.txt"}}}
        run = (await server.http.post("/api/v1/workflows/check/runs", json=body)).raise_for_status().json()["id"]
        assert (await wait_until(lambda: client.get_status(run), lambda view: view.is_finished)).state == "failed"

        (edited := tmp_path / f"edited_{name}").write_text(WORKFLOWS[name].replace("wrong", "right"))
        run = (await client.rerun(run, workflow=edited)).id
        ended = await wait_until(lambda: client.get_status(run), lambda view: view.is_finished)
        assert (ended.failure, ended.state) == (None, "succeeded")


def test_rerun_does_not_look_for_the_file_in_the_project(tmp_path: Path) -> None:
    uploaded = Manifest(Entry(path, "file", 0o644, 0, 5, "a" * 64) for path in (".uploads/0/a.txt", "b.txt"))
    assert find_changed_source([], uploaded, tmp_path) == "b.txt"
