"""Tests for copying the output files of a cached job on a later cache hit."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from warrener.core.errors import TaskFailedError
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.site_layout import SiteLayout
from warrener_services.job_submission.cache_attempts import ResultCacheFileHandler

PRODUCER, READER = RunId("01h8xk2m01h8xk2m"), RunId("01h8xk2m01h8xk2n")


def make_dispatch(run: RunId, attempt: int, /, **background_job: Any) -> Any:
    fields = {"run": run, "n": 0, "attempt": attempt, "project": "default", "run_site": None, "iteration": 0}
    return SimpleNamespace(ref=AttemptRef(run, 0, attempt), body={"cache_attempt": background_job}, **fields)


async def test_files_replaced_by_rerun_are_cache_miss(tmp_path: Path) -> None:
    site = SiteLayout("here", tmp_path)
    runner, made, read = (
        ResultCacheFileHandler(site),
        site.get_run_dir(PRODUCER, "default"),
        site.get_run_dir(READER, "default"),
    )
    for directory in (made, read):
        directory.mkdir(parents=True, exist_ok=True)
    for attempt in (1, 2):
        (made / "out").write_text(f"of attempt {attempt}")
        await runner.record_output_digest(make_dispatch(PRODUCER, attempt), ["out"])
    with pytest.raises(TaskFailedError, match="missing or have changed"):
        await runner.run(make_dispatch(READER, 1, fetch=["out"], run=PRODUCER, n=0, attempt=1))
    await runner.run(make_dispatch(READER, 2, fetch=["out"], run=PRODUCER, n=0, attempt=2))
    assert (read / "out").read_text() == "of attempt 2"
