"""The output files of a cached job, as a later cache hit copies them."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from warrener.core.errors import TaskFailed
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.site import Site
from warrener_services.job_submission.cache_attempts import Errands

MAKER, READER = RunId("01h8xk2m01h8xk2m"), RunId("01h8xk2m01h8xk2n")


def order(run: RunId, attempt: int, /, **errand: Any) -> Any:
    fields = {"run": run, "n": 0, "attempt": attempt, "project": "default", "run_site": None, "iteration": 0}
    return SimpleNamespace(ref=AttemptRef(run, 0, attempt), body={"errand": errand}, **fields)


async def test_files_that_a_rerun_has_replaced_are_a_miss(tmp_path: Path) -> None:
    site = Site("here", tmp_path)
    errands, made, read = Errands(site), site.run_folder(MAKER, "default"), site.run_folder(READER, "default")
    for folder in (made, read):
        folder.mkdir(parents=True, exist_ok=True)
    for attempt in (1, 2):
        (made / "out").write_text(f"of attempt {attempt}")
        await errands.mark(order(MAKER, attempt), ["out"])
    with pytest.raises(TaskFailed, match="gone, or changed"):
        await errands.run(order(READER, 1, fetch=["out"], run=MAKER, n=0, attempt=1))
    await errands.run(order(READER, 2, fetch=["out"], run=MAKER, n=0, attempt=2))
    assert (read / "out").read_text() == "of attempt 2"
