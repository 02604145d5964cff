"""Tests that what the clients return displays as tables in a notebook, with IPython's formatter and a real gateway."""

from __future__ import annotations

import asyncio
import pickle
from html.parser import HTMLParser
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from IPython.core.formatters import DisplayFormatter

from tests.support.gateway import make_settings, run_gateway
from warrener import Client
from warrener.api.tables import MAX_CELL_CHARS, MAX_ROWS
from warrener.api.tasks import TaskDetailView, TaskPage

HOSTILE = "<script>alert(1)</script><img src=x onerror=alert(1)>"
TABLE_TAGS = {"table", "thead", "tbody", "tr", "th", "td", "p"}
TASK = {"n": 0, "name": "t", "kind": "job", "task_queue": "q", "state": "failed", "priority": 5}
FORMATTER = DisplayFormatter()


class Display(HTMLParser):
    """The HTML that a notebook would show for a value."""

    def __init__(self, value: object) -> None:
        super().__init__()
        self.tags: list[str] = []
        self.texts: list[str] = []
        self.feed(FORMATTER.format(value, include=["text/html"])[0]["text/html"])
        assert set(self.tags) <= TABLE_TAGS

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        assert {name for name, _ in attrs} <= {"class"}
        self.tags.append(tag)

    def handle_data(self, data: str) -> None:
        self.texts.append(data)


@pytest.mark.slow
async def test_runs_and_lists_of_runs_display_as_tables(tmp_path: Path) -> None:
    params = {"label": HOSTILE, "api_token": "hunter2"}
    workflow = {"workflow": "plots", "params": dict.fromkeys(params, "none"), "tasks": {"t": {"shell": "true"}}}
    settings = make_settings(tmp_path)

    def display_results() -> None:
        with Client(settings.listen_url) as client:
            many = client.submit_many(workflow, [{"key": "a"}, {"key": "b"}])
            run = client.submit(workflow, params)
            for value in (run, run.status()):
                texts = Display(value).texts
                assert {run.id, "plots", "accepted", HOSTILE} <= set(texts)
                assert "hunter2" not in texts
            page = client.list_runs()
            assert [Display(value).tags.count("tr") for value in (page, page.runs, page.runs[:1], many)] == [4, 4, 2, 3]
            assert run.id in Display(client.cancel(run.id)).texts
            assert Display(client.list_all_tasks()).texts == ["No rows."]
        assert run.id in Display(run).texts  # The client is closed.

    async with run_gateway(settings) as async_client:
        await asyncio.to_thread(display_results)
        assert "c" in Display(await async_client.submit(workflow, key="c")).texts


@given(st.text() | st.just(HOSTILE * 100), st.sampled_from([1, MAX_ROWS, MAX_ROWS + 7]))
def test_tables_of_tasks_are_bounded_and_contain_only_text(text: str, count: int) -> None:
    task = TASK | {"name": text, "message": text, "worker": text}
    page = TaskPage.model_validate({"tasks": [task] * count})
    for value in (page, page.tasks):
        table = Display(value)
        assert table.tags.count("tr") == 1 + min(count, MAX_ROWS)
        assert ("7 more not shown." in table.texts) == (count > MAX_ROWS)
        assert max(map(len, table.texts)) <= MAX_CELL_CHARS + 1
    assert "failed" in Display(TaskDetailView.model_validate(task | {"run": "r", "output": {text: text}})).texts


def test_list_of_tasks_is_still_an_ordinary_list() -> None:
    page = TaskPage.model_validate({"tasks": [TASK]})
    assert page.tasks == [page.tasks[0]] == pickle.loads(pickle.dumps(page.tasks))
    assert TaskPage.model_validate_json(page.model_dump_json()) == page
