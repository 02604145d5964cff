"""Tests for the time options and the tables of `runs --failed`, `tasks` and `stats`."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any
from unittest.mock import AsyncMock

import pytest
from rich.cells import cell_len
from typer.testing import CliRunner

from warrener.api.runs import RunPage
from warrener.client.blocking_connection import BlockingGatewayConnection
from warrener.core.errors import InvalidRequestError
from warrener_services.cli.__main__ import app
from warrener_services.cli.options import parse_past_time

RUN, AT = "k7f2qd1zpmjh0g0b", "2026-12-04T02:00:00Z"
HOSTILE = "\x1b[2J\x1b]0;title\x07\x9b1m\u202e\r\n" + "長い" * 60
TIMES = {"p50_s": 3599, "p95_s": 86_399, "max_s": 9e6}
RESPONSE = {
    "tasks": [
        {
            "run": RUN, "workflow": "w" * 64, "name": HOSTILE, "task": HOSTILE, "state": "upstream_failed",
            "attempt": 1, "worker": "x" * 64, "duration_s": 3599, "count": 100_000, "failed": 100_000,
            "cached": 100_000, "run_time": TIMES, "queue_time": TIMES,
        }
    ],
    "runs": 1,
}  # fmt: skip
FAILED_RUN = {
    "id": RUN, "workflow": "w" * 64, "owner": "ada", "key": "k", "state": "failed", "accepted_at": AT,
    "finished_at": AT, "logical_time": AT,
    "failure": {"run": RUN, "task": "t", "label": HOSTILE, "cause": "exit", "error": f"ValueError {HOSTILE}"},
}  # fmt: skip


@pytest.fixture
def in_zurich() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("in_zurich")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("24h", "2026-03-28T07:00Z"), ("1h30m", "2026-03-29T05:30Z"), ("8:00", "2026-03-29T06:00Z"),
        ("22:00", "2026-03-28T21:00Z"), ("06:00Z", "2026-03-29T06:00Z"), ("2026-03-01", "2026-02-28T23:00Z"),
        ("2026-03-01T06:00-05:00", "2026-03-01T11:00Z"),
    ],
)  # fmt: skip
def test_past_time_is_a_duration_or_a_local_time(text: str, expected: str) -> None:
    now = datetime(2026, 3, 29, 7, tzinfo=UTC)  # Summer time began this morning.
    assert parse_past_time("--since", text, now) == datetime.fromisoformat(expected)


@pytest.mark.parametrize("text", ["", "2026", "yesterday", "-1h", "25:00", "0001-01-01", "99999999d"])
def test_invalid_past_time_shows_the_valid_forms(text: str) -> None:
    with pytest.raises(InvalidRequestError, match=r"--since .*24h"):
        parse_past_time("--since", text)


@pytest.mark.parametrize(
    ("args", "response", "expected"),
    [
        (["runs", "--failed"], {"runs": [FAILED_RUN]}, "\n  ValueError"),
        (["runs", "--failed"], {"runs": [FAILED_RUN | {"superseded_by": "r2"}]}, "[succeeded since, in run r2] Value"),
        (["tasks", "--state", "ready", "--state", "running"], RESPONSE, "59 min 59 s"),
        (["workflows", "stats"], RESPONSE, "59m59s"),
        (["runs", "--failed", "--since", "2026-12-04T12:00"], {"runs": []}, "no failed runs since 2026-12-04 12:00"),
        (["tasks"], {"tasks": []}, "no running tasks"),
        (["workflows", "stats", "w"], {"tasks": [], "runs": 0}, "No task of w has finished yet"),
    ],
)
def test_output_fits_80_columns_and_has_no_control_characters(
    monkeypatch: pytest.MonkeyPatch, args: list[str], response: dict[str, Any], expected: str
) -> None:
    if args[0] == "runs":  # A gateway sends all fields.
        response = RunPage(**response).model_dump(mode="json")
    monkeypatch.setattr(BlockingGatewayConnection, "send", AsyncMock(return_value=response))
    monkeypatch.setenv("COLUMNS", "80")
    output = CliRunner().invoke(app, args, catch_exceptions=False).output
    assert expected in output
    assert all(line.isprintable() and cell_len(line) <= 80 for line in output.split("\n")), output
