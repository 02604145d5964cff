"""Parameter sweeps: one run per row of a file. All rows are validated first, and repeating creates no duplicates."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from tests.support.gateway import WORKFLOW
from warrener.api.runs import RunRequest
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.cli import sweep
from warrener_services.cli.sweep import ParameterSweep

DEFINITION = WorkflowDefinition.parse({**WORKFLOW, "params": {"day": "monday", "n": {"type": "integer", "min": 1}}})


@pytest.fixture(autouse=True)
def _address(settings: Settings, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_GATEWAY", settings.listen_url)


async def test_each_row_creates_one_run(
    client: AsyncClient, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sweep, "MAX_PAGE_SIZE", 3)
    file = tmp_path / "rows.csv"
    file.write_text("n\n" + "".join(f"{n}\n" for n in [*range(1, 8), 7]))
    rows = ParameterSweep(DEFINITION, file, RunRequest(params={"day": "sunday"}, tags=["july"]), "ada")
    await asyncio.to_thread(rows.submit)
    file.write_text(f"{file.read_text()}8\n")
    await asyncio.to_thread(rows.submit, as_json=True)
    first, _, listed = capsys.readouterr().out.partition("\n")
    assert first == "8 rows: 7 new runs and 1 already submitted (use a new --key to run them all again)."
    assert [run["new"] for run in json.loads(listed)] == [False] * 8 + [True]
    runs = (await client.list_runs(tags=["july"], owner="ada")).runs
    assert len(runs) == 8
    assert (await client.get_status(runs[0].id)).params == {"day": "sunday", "n": 8}


async def test_all_invalid_rows_are_reported_before_anything_is_submitted(
    client: AsyncClient, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "rows.jsonl"
    file.write_text('{"n": 1}\n{"n": 0}\n{"n": "x", "dya": 1}\n{}\n{"n": 2}\n')
    with pytest.raises(
        InvalidRequestError, match=r"3 of 5 rows of .*rows\.jsonl are invalid, so nothing was submitted"
    ):
        await asyncio.to_thread(ParameterSweep(DEFINITION, file, RunRequest(), "ada").submit)
    assert [line.removeprefix(f"{file}:") for line in capsys.readouterr().err.splitlines()] == [
        "2: params.n: must be at least 1, not 0",
        "3: params.dya: the workflow has no such parameter; did you mean 'day'?",
        "3: params.n: expected a whole number, got the text 'x'",
        "4: params.n: this parameter is required, and none was given",
    ]
    assert not (await client.list_runs()).runs
