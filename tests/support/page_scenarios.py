"""Small workflows that put runs and tasks into the states that the pages of the web UI distinguish."""

from __future__ import annotations

from typing import Any

from bs4 import Tag

from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer
from warrener.broker.base import Message
from warrener.broker.factory import open_broker
from warrener.broker.topology import REPORTS_EXCHANGE
from warrener.client.async_client import AsyncClient

MARKUP = "<x-hostile>"

FAILING: dict[str, Any] = {
    "workflow": "etl",
    "params": {"day": "monday"},
    "tasks": {
        "extract": {"shell": "echo rows > rows.csv", "outputs": ["rows.csv"]},
        "transform": {"needs": ["extract"], "shell": f"echo 'no column {MARKUP}' >&2; exit 3"},
        "load": {"needs": ["transform"], "argv": ["true"]},
    },
}
GATED: dict[str, Any] = {
    "workflow": "release",
    "tasks": {
        "review": {"approve": {"fields": {"audience": {"choices": ["internal", "public"]}, "copies": 1}}},
    },
}
"""A run of this workflow stays unfinished, without using a worker, until its task is approved."""
SCHEDULED: dict[str, Any] = {
    "workflow": "report",
    "params": {
        "day": {"type": "string", "pattern": r"\d{4}-\d\d-\d\d"},
        "copies": {"type": "integer", "min": 1, "max": 9, "default": 1, "description": MARKUP},
        "format": {"choices": ["pdf", "html"], "default": "pdf"},
        "regions": {"type": "list", "default": ["north"]},
    },
    "schedule": {"cron": "30 2 1 * *", "zone": "Asia/Tokyo", "params": {"day": "{{ previous | date }}"}},
    "tasks": GATED["tasks"],
}
"""The runs of this monthly workflow stay unfinished."""


async def wait_for_run(client: AsyncClient, run: str, state: str) -> None:
    """Wait until a run is in a state."""
    await wait_until(lambda: client.get_status(run), lambda view: view.state == state)


async def create_failed_run(client: AsyncClient, **options: Any) -> str:
    """Run `FAILING` to its end, and return the run's ID."""
    run = await client.submit(FAILING, **options)
    await wait_for_run(client, run.id, "failed")
    return run.id


async def create_gated_run(client: AsyncClient, **options: Any) -> str:
    """Start `GATED`, and return the run's ID once it waits for approval."""
    run = await client.submit(GATED, **options)
    await wait_until(lambda: client.list_tasks(run.id, state=["deferred"]), lambda page: page.tasks)
    return run.id


async def create_dead_letters(server: UiServer, count: int) -> list[int]:
    """Send malformed submissions to the scheduler, and return the IDs of their dead letters, newest first."""
    async with open_broker(server.settings.broker, name="test") as broker:
        for number in range(count):
            await broker.publish(Message(REPORTS_EXCHANGE, "submissions", "submit/1", MARKUP.encode(), f"m{number}"))
    letters = await wait_until(lambda: server.client.get("dead-letters"), lambda letters: len(letters) == count)
    return [letter.id for letter in letters]


def get_text(page: Tag, selector: str) -> str:
    """Return the text of the only element that matches a selector, with its white space collapsed."""
    (element,) = page.select(selector)
    return " ".join(element.get_text().split())


def list_texts(page: Tag, selector: str) -> list[str]:
    """Return the text of each element that matches a selector, with its white space collapsed."""
    return [" ".join(element.get_text().split()) for element in page.select(selector)]


def get_link(page: Tag, selector: str) -> str:
    """Return the target of the first link that matches a selector."""
    return str(page.select(selector)[0]["href"])
