"""Unfinished runs of 0.2.0 that use a removed workflow field fail, stay readable, and can be continued."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import httpx
import pytest

from tests.support.databases import POSTGRESQL
from tests.upgrade.recording import RELEASES, Installation

OLD_ROWS = """
UPDATE {schema}workflows SET definition = replace(definition, '"flaky":{', '"flaky":{"repeat":{"max":2},');
UPDATE {schema}tasks SET policy = '{"retries":{"count":1,"change":{"exit":{}}},"repeat":{"max":2}}'
WHERE name = 'flaky';
UPDATE {schema}workflows
SET definition = replace(definition, '{"workflow":"words",', '{"workflow":"words","workflows":{},');
UPDATE {schema}tasks SET kind = 'workflow', templated = TRUE, attempt = 1,
    spec = '{"kind":"workflow","task":"total","template":{"workflow":"approval"}}'
WHERE name = 'total';
UPDATE {schema}runs SET parent = (SELECT id FROM {schema}runs WHERE workflow = 'words'), parent_n = 1
WHERE workflow = 'approval';
"""


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite", POSTGRESQL])
def test_runs_fail_with_advice_that_works(database: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue("postgresql_url") if database == "postgresql" else ""
    release = shutil.copytree(RELEASES / "0.2.0", tmp_path / "release")
    with (release / f"{database}.sql").open("a") as dump:
        dump.write(OLD_ROWS.replace("{schema}", "public." if url else ""))
    installation = Installation(tmp_path / "p", url)
    asyncio.run(installation.load(release))
    transport = httpx.HTTPTransport(uds=str(installation.directory / "state/gateway.sock"))
    with installation.serve() as client, httpx.Client(transport=transport, base_url="http://localhost") as browser:
        runs = {run.workflow: run for run in client.list_runs().runs}
        states = [runs[name].state for name in ("retry", "words", "approval", "squares")]
        assert states == ["failed", "failed", "failed", "running"]
        retry, words, child = (runs[name].id for name in ("retry", "words", "approval"))
        assert f"`warrener rerun {retry} --with FILE`" in client.get_task(retry, "flaky").message
        assert "names it, the changelog says what to write instead" in client.get_task(retry, "flaky").message
        assert f"`warrener status {words}`" in client.get_task(child, "ship").message

        for run, task in ((retry, "flaky"), (words, "total"), (child, "ship")):
            assert "Warrener 0.3 has removed" in installation.terminal.run("status", run).stdout
            views = [f"?view={view}" for view in ("graph", "timeline", "tasks", "source", "details")]
            for page in (*views, f"/tasks/{task}"):
                assert browser.get(f"/runs/{run}{page}").status_code == httpx.codes.OK, page

        for name, task in (("retry", "flaky"), ("words", "total")):
            (installation.directory / "new.yaml").write_text(f"workflow: {name}\ntasks: {{{task}: {{argv: [ls]}}}}")
            installation.terminal.check_output("rerun", runs[name].id, "--with", "new.yaml")
            assert client.get_run(client.list_runs(workflow=name).runs[0].id).wait(30).state == "succeeded"
