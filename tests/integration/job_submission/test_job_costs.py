"""Counts what the worker does for each trivial job, because a large map repeats it thousands of times."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from warrener_services.job_submission.attempts import follower


async def run_job(worker: JobExecutorHarness, project: Path, n: int) -> None:
    name = f"in{n}"
    (project / name).write_text(name)
    assignment = worker.make_assignment(f"cat {name} > out", inputs=[name], outputs=["out"], directory=str(project))
    assignment.dispatch = assignment.dispatch.model_copy(update={"n": n})
    await worker.executor.execute(assignment)
    assert assignment.files.inputs
    await worker.executor.clean_up(assignment.ref)


@pytest.mark.parametrize("count", [2, 8])
async def test_trivial_job_takes_few_threads_and_directories(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    monkeypatch.setattr(follower, "LOG_POLL_INTERVAL_S", 600.0)  # A slow machine must not add polls.
    worker = JobExecutorHarness(tmp_path)
    project = tmp_path / "project"
    project.mkdir()
    await run_job(worker, project, 0)  # This creates the directories of the site.

    with (
        patch.object(ThreadPoolExecutor, "submit", autospec=True, side_effect=ThreadPoolExecutor.submit) as threads,
        patch.object(os, "mkdir", wraps=os.mkdir) as mkdir,
    ):
        for n in range(count):
            await run_job(worker, project, n + 1)

    directories = [call for call in mkdir.call_args_list if "/store/" not in str(call.args[0])]
    assert threads.call_count <= 7 * count
    assert len(directories) <= 4 * count
    assert [*worker.site.work_dir.iterdir(), *worker.site.attempts_dir.glob("[!.]*")] == []
    assert [*worker.site.attempts_dir.glob(".list-*")] == []
