"""Local jobs with declared inputs and outputs: each attempt has its own directory, and outputs appear atomically."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause


@pytest.fixture
def worker(tmp_path: Path) -> JobExecutorHarness:
    worker = JobExecutorHarness(tmp_path)
    worker.run_dir.mkdir(parents=True)
    (worker.run_dir / "words").write_text("b\na\n")
    return worker


def read_run_files(worker: JobExecutorHarness) -> dict[str, str]:
    return {
        str(path.relative_to(worker.run_dir)): path.read_text() for path in worker.run_dir.rglob("*") if path.is_file()
    }


async def test_job_works_on_copies_and_only_outputs_are_kept(worker):
    script = "sort words > sorted; echo more >> words; touch waste; cat note"
    assignment = worker.make_assignment(script, inputs=["words"], outputs=["sorted"], files={"note": "its own"})
    assert await worker.executor.execute(assignment) == {"exit_code": 0}
    assert read_run_files(worker) == {"words": "b\na\n", "sorted": "a\nb\n"}
    assert worker.output["stdout"] == "its own"
    await worker.executor.clean_up(assignment.ref)
    assert list(worker.site.work_dir.iterdir()) == []


async def test_output_can_replace_input(worker):
    await worker.executor.execute(worker.make_assignment("echo c >> words", inputs=["words"], outputs=["words"]))
    assert read_run_files(worker) == {"words": "b\na\nc\n"}


@pytest.mark.parametrize(("script", "cause"), [
    ("echo x > done; exit 3", FailureCause.EXIT),
    ("echo x > done; kill -9 $$", FailureCause.EXIT),
    ("echo x > done; echo no-json > $WARRENER_OUTPUT", FailureCause.ERROR),
    ("echo x > done; rm -f also", FailureCause.ERROR),
    ("echo x > done; mkfifo also", FailureCause.ERROR),
])  # fmt: skip
async def test_failed_attempt_leaves_no_outputs(worker, script, cause):
    assignment = worker.make_assignment(script, outputs=["done", "also"])
    failed = await worker.expect_failure(assignment)
    assert failed.cause is cause
    assert read_run_files(worker) == {"words": "b\na\n"}
    await worker.executor.clean_up(assignment.ref)
    assert list(worker.site.work_dir.iterdir()) == []


async def test_missing_input_fails_attempt_before_job_starts(worker):
    assignment = worker.make_assignment("touch ran", inputs=["words", "none"])
    assert "the job's input none is not in the run directory" in str(await worker.expect_failure(assignment))
    await worker.executor.clean_up(assignment.ref)
    assert not worker.site.attempts_dir.exists()
    assert list(worker.site.work_dir.iterdir()) == []


async def test_restarted_worker_moves_outputs_to_run_directory(worker):
    assignment = worker.make_assignment("while [ ! -e go ]; do sleep 0.02; done; echo x > done", outputs=["done"])
    execution = asyncio.create_task(worker.executor.execute(assignment))
    await wait_until((worker.site.attempts_dir / assignment.ref.file_name / "runner").exists)
    execution.cancel()
    await asyncio.wait({execution})
    (worker.site.work_dir / assignment.ref.file_name / "files/go").touch()
    next_instance = worker.restart()
    (found,) = await next_instance.executor.recover()
    found.log = next_instance.log
    for _ in range(2):  # The worker may restart again before it has written its report.
        assert await next_instance.executor.execute(found) == {"exit_code": 0}
        assert read_run_files(worker) == {"words": "b\na\n", "done": "x\n"}


async def test_superseded_attempt_does_not_change_run_directory(worker):
    go = worker.site.root / "go"
    script = f"echo old > done; while [ ! -e {go} ]; do sleep 0.02; done"
    execution = asyncio.create_task(worker.executor.execute(worker.make_assignment(script, outputs=["done"])))
    await wait_until(lambda: list(worker.site.work_dir.glob("*/files/done")))
    execution.cancel()
    await asyncio.wait({execution})
    other, late = worker.restart("job-there"), worker.restart()
    await other.executor.execute(other.make_assignment("echo new > done", attempt=2, outputs=["done"]))
    go.touch()
    (found,) = await late.executor.recover()
    found.log = late.log
    assert (await late.expect_failure(found)).cause in (FailureCause.LOST, FailureCause.EXIT)
    assert read_run_files(worker) == {"words": "b\na\n", "done": "new\n"}


@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_output_that_replaces_input_is_applied_once(tmp_path, is_forgotten):
    first = JobExecutorHarness(tmp_path)
    first.run_dir.mkdir(parents=True)
    (first.run_dir / "count").write_text("")
    for attempt, worker in enumerate([first, first.restart("job-other")], 1):
        assignment = worker.make_assignment("echo x >>count", inputs=["count"], outputs=["count"], attempt=attempt)
        await worker.executor.execute(assignment)
        if is_forgotten:  # This happens after a report that arrived too late.
            await worker.executor.clean_up(assignment.ref)
    assert (first.run_dir / "count").read_text() == "x\n"


async def test_cache_key_describes_inputs_that_next_attempt_sees(tmp_path):
    worker = JobExecutorHarness(tmp_path)
    worker.run_dir.mkdir(parents=True)
    (worker.run_dir / "count").write_text("")
    digest_request = {"job": {"argv": ["x"], "inputs": ["count"]}}
    before = await worker.executor.execute(worker.make_assignment(cache_attempt=digest_request))
    await worker.executor.execute(
        worker.make_assignment("echo x >>count", inputs=["count"], outputs=["count"], attempt=2)
    )
    assert await worker.executor.execute(worker.make_assignment(cache_attempt=digest_request, attempt=3)) == before
