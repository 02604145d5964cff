"""Jobs that name their files, on this host: a folder for each attempt, and outputs all at once or not at all."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.support.job_executor_harness import Worker
from tests.support.waiting import until
from warrener.core.errors import Cause


@pytest.fixture
def worker(tmp_path: Path) -> Worker:
    worker = Worker(tmp_path)
    worker.run_folder.mkdir(parents=True)
    (worker.run_folder / "words").write_text("b\na\n")
    return worker


def left(worker: Worker) -> dict[str, str]:
    return {
        str(path.relative_to(worker.run_folder)): path.read_text()
        for path in worker.run_folder.rglob("*")
        if path.is_file()
    }


async def test_a_job_works_on_copies_and_only_its_outputs_stay(worker):
    script = "sort words > sorted; echo more >> words; touch waste; cat note"
    assignment = worker.assignment(script, inputs=["words"], outputs=["sorted"], files={"note": "its own"})
    assert await worker.performer.perform(assignment) == {"exit_code": 0}
    assert left(worker) == {"words": "b\na\n", "sorted": "a\nb\n"}
    assert worker.said["stdout"] == "its own"
    await worker.performer.forget(assignment.ref)
    assert list(worker.site.work.iterdir()) == []


async def test_a_job_may_change_its_input_for_all_that_follow(worker):
    await worker.performer.perform(worker.assignment("echo c >> words", inputs=["words"], outputs=["words"]))
    assert left(worker) == {"words": "b\na\nc\n"}


@pytest.mark.parametrize(("script", "cause"), [
    ("echo x > done; exit 3", Cause.EXIT),
    ("echo x > done; kill -9 $$", Cause.EXIT),
    ("echo x > done; echo no-json > $WARRENER_OUTPUT", Cause.ERROR),
    ("echo x > done; rm -f also", Cause.ERROR),
    ("echo x > done; mkfifo also", Cause.ERROR),
])  # fmt: skip
async def test_an_attempt_that_fails_leaves_nothing(worker, script, cause):
    assignment = worker.assignment(script, outputs=["done", "also"])
    failed = await worker.failure(assignment)
    assert failed.cause is cause
    assert left(worker) == {"words": "b\na\n"}
    await worker.performer.forget(assignment.ref)
    assert list(worker.site.work.iterdir()) == []


async def test_a_missing_input_fails_it_before_anything_runs(worker):
    assignment = worker.assignment("touch ran", inputs=["words", "none"])
    assert "its input none is not in the run's folder" in str(await worker.failure(assignment))
    await worker.performer.forget(assignment.ref)
    assert not worker.site.attempts.exists()
    assert list(worker.site.work.iterdir()) == []


async def test_the_next_life_of_a_worker_brings_the_outputs_home(worker):
    assignment = worker.assignment("while [ ! -e go ]; do sleep 0.02; done; echo x > done", outputs=["done"])
    performing = asyncio.create_task(worker.performer.perform(assignment))
    await until((worker.site.attempts / assignment.ref.file_name / "runner").exists)
    performing.cancel()
    await asyncio.wait({performing})
    (worker.site.work / assignment.ref.file_name / "files/go").touch()
    next_life = worker.again()
    (found,) = await next_life.performer.recover()
    found.log = next_life.log
    for _ in range(2):  # also if that life ends before its report is written
        assert await next_life.performer.perform(found) == {"exit_code": 0}
        assert left(worker) == {"words": "b\na\n", "done": "x\n"}


async def test_an_attempt_whose_successor_has_begun_changes_nothing(worker):
    go = worker.site.root / "go"
    script = f"echo old > done; while [ ! -e {go} ]; do sleep 0.02; done"
    performing = asyncio.create_task(worker.performer.perform(worker.assignment(script, outputs=["done"])))
    await until(lambda: list(worker.site.work.glob("*/files/done")))
    performing.cancel()
    await asyncio.wait({performing})
    other, late = worker.again("job-there"), worker.again()
    await other.performer.perform(other.assignment("echo new > done", attempt=2, outputs=["done"]))
    go.touch()
    (found,) = await late.performer.recover()
    found.log = late.log
    assert (await late.failure(found)).cause in (Cause.LOST, Cause.EXIT)
    assert left(worker) == {"words": "b\na\n", "done": "new\n"}


@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_output_that_replaces_an_input_is_applied_once(tmp_path, is_forgotten):
    first = Worker(tmp_path)
    first.run_folder.mkdir(parents=True)
    (first.run_folder / "count").write_text("")
    for attempt, worker in enumerate([first, first.again("job-other")], 1):
        assignment = worker.assignment("echo x >>count", inputs=["count"], outputs=["count"], attempt=attempt)
        await worker.performer.perform(assignment)
        if is_forgotten:  # as after a report that came too late
            await worker.performer.forget(assignment.ref)
    assert (first.run_folder / "count").read_text() == "x\n"


async def test_cache_key_describes_the_inputs_that_the_next_attempt_finds(tmp_path):
    worker = Worker(tmp_path)
    worker.run_folder.mkdir(parents=True)
    (worker.run_folder / "count").write_text("")
    errand = {"digest": ["count"], "fast": False}
    before = await worker.performer.perform(worker.assignment(errand=errand))
    await worker.performer.perform(worker.assignment("echo x >>count", inputs=["count"], outputs=["count"], attempt=2))
    assert await worker.performer.perform(worker.assignment(errand=errand, attempt=3)) == before
