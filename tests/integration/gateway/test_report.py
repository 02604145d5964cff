"""The routes that summarize a run, and the report that the CLI writes from them."""

from __future__ import annotations

import asyncio
import gzip
import json
from html.parser import HTMLParser
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from tests.support.gateway import TOKEN, make_settings, run_gateway
from tests.support.run_shapes import Shape, make_chain, make_independent, make_pipelines, simulate_run
from tests.support.sample_data.enormous import write_large_run
from tests.support.servers.process import HOST, find_free_port
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState
from warrener_services.cli.__main__ import app
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.rows.logs_and_messages import LogChunkRow
from warrener_services.control_plane.db.store import open_store
from warrener_services.gateway.web.charts.graph import render_graph
from warrener_services.gateway.web.charts.timeline import render_timeline

HOSTILE = "\"'></title></svg></style><script>alert(1)</script><img src=x>"


class _Document(HTMLParser):
    def __init__(self, html: str) -> None:
        super().__init__()
        self.tags, self.references, self.text = set[str](), set[str](), ""
        self.feed(html)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.add(tag)
        self.references |= {value or "" for name, value in attrs if name in ("href", "src")}

    def handle_data(self, data: str) -> None:
        self.text += data


async def _report(settings: Settings, *args: str) -> Result:
    env = {"WARRENER_GATEWAY": settings.listen_url, "WARRENER_STATE": str(settings.state)}
    return await asyncio.to_thread(CliRunner(env=env).invoke, app, ["runs", "report", *args])


async def test_report_is_self_contained_and_safe_with_hostile_text(
    client: AsyncClient, store: Store, settings: Settings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    params = {"text": HOSTILE, "db": "postgresql://ada:hunter2@db/x", "urls": ["https://s3.example.org/a?sig=hunter2"]}
    params |= {"api_token": "hunter2", "options": {"password": "hunter2"}, "db_password": "secret://db"}
    item = "get[https://ada:hunter2@example.org/a?sig=hunter2]"
    changes = simulate_run({f"m[{HOSTILE}]": [], item: [], "last": [item]}, params=json.dumps(params))
    (run,), failed = changes.runs.new, changes.tasks.new[2]
    run.state, failed.state, failed.message = RunState.FAILED, TaskState.FAILED, f"it broke {HOSTILE}"
    key = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----"
    log = f"TOKEN=hunter2\n{key}\nthe last line\x1b[0m {HOSTILE}\n"
    changes.attempts.logs = [LogChunkRow(run.id, 2, 1, "stderr", 0, log)]
    await store.transact(lambda tx: tx.write(changes))
    monkeypatch.chdir(tmp_path)
    assert (await _report(settings, "last")).exit_code == 0
    html = (tmp_path / f"w-{run.id}.html").read_text()
    document = _Document(html)
    assert document.tags.isdisjoint({"script", "img", "link", "a"})
    assert all(reference.startswith("#") and f'id="{reference[1:]}"' in html for reference in document.references)
    assert "url(" not in html
    assert "hunter2" not in html
    assert "secret://db" in document.text
    for text in (f"it broke {HOSTILE}", f"the last line {HOSTILE}", f"m[{HOSTILE}]", "ada:***@db/x", "Critical path"):
        assert text in document.text
    assert (await _report(settings, run.id, "-o", "-")).stdout.lstrip().startswith("<!doctype html>")
    assert isinstance((await _report(settings, run.id, "-o", "no/such/file")).exception, InvalidRequestError)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "size"),
    [("map", 300), *(pytest.param(shape, 100_000, marks=pytest.mark.slow) for shape in ("map", "graph"))],
)
async def test_report_from_a_remote_gateway_stays_small(tmp_path: Path, shape: str, size: int) -> None:
    settings = make_settings(tmp_path, listen=f"http://{HOST}:{find_free_port()}", token=TOKEN)
    async with run_gateway(settings), open_store(settings.store_url) as store:
        run = await write_large_run(store, size, shape, "failed")
        # The CLI shares no files with the gateway.
        env = {"WARRENER_GATEWAY": settings.listen_url, "WARRENER_STATE": str(tmp_path / "other")}
        denied, result = [
            await asyncio.to_thread(CliRunner(env=env | token).invoke, app, ["runs", "report", run, "-o", "-"])
            for token in ({}, {"WARRENER_TOKEN": TOKEN})
        ]
    assert denied.exit_code != 0
    assert result.exit_code == 0, result.exception
    assert len(result.stdout) < 500_000
    assert TOKEN not in result.stdout
    for text in ("Failures", "Critical path", "Resource use"):
        assert text in _Document(result.stdout).text


@pytest.mark.slow
@pytest.mark.parametrize(
    "shape",
    [
        make_chain(60),
        make_chain(600),
        make_independent(600),
        make_pipelines(9, [f"{a}{b}" for a in "abcdefg" for b in "stuvwxyz"]),
    ],
    ids=["short chain", "long chain", "independent", "many bands"],
)
async def test_charts_stay_small_and_all_their_links_lead_to_tasks(
    client: AsyncClient, store: Store, shape: Shape
) -> None:
    changes = simulate_run(shape, failure_rate=0.2)
    await store.transact(lambda tx: tx.write(changes))
    run = changes.runs.new[0].id
    graph, timeline = await client.get_graph(run), await client.get_timeline(run)
    group = graph.groups[-1 if len(graph.groups) == 1 else 1]
    assert len((await client.list_tasks(run, group=group.name, limit=1000)).tasks) == group.size
    opened = await client.get_timeline(run, group=group.name, from_s=1)
    for html in (render_graph(graph, "/base"), render_timeline(timeline, "/base"), render_timeline(opened, "/base")):
        assert len(gzip.compress(html.encode())) < 15_000
        assert all(path.startswith((f"/base/runs/{run}", "/base/static/")) for path in _Document(html).references)


async def test_run_without_tasks_has_parameters_and_empty_charts(client: AsyncClient) -> None:
    params = {"n": {"type": "integer", "default": 1}, "day": {"type": "string", "default": "monday"}}
    run = (await client.submit({"workflow": "w", "params": params, "tasks": {"a": {"argv": ["true"]}}}, {"n": 2})).id
    assert await client.get_params(run) == {"n": 2, "day": "monday"}
    assert "No tasks yet" in render_graph(await client.get_graph(run), "")
    assert "No tasks yet" in render_timeline(await client.get_timeline(run), "")
    assert (await client.get_resources(run)).groups == []
    with pytest.raises(InvalidRequestError, match="from_s"):
        await client.get_timeline(run, from_s=-1)
