"""Malicious SSH hosts that send arbitrary responses to the worker whose jobs run on them."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from warrener.core.errors import TaskFailedError
from warrener.fs.site_layout import SiteLayout
from warrener.targets.base import JobHandle, JobStatusUnknown
from warrener_plugins.hpc.remote.target import RemoteTarget
from warrener_services.job_submission.file_stager import JobFileStager


class HostileChannel:
    """A fake RPC channel that answers each method with the given function's result."""

    is_closed = False

    def __init__(self, **answers: Callable[[], Any]) -> None:
        self._answers = answers

    async def call(self, do: str, **_: Any) -> Any:
        await asyncio.sleep(0)
        return self._answers[do]()


def target(**answers: Callable[[], Any]) -> RemoteTarget:
    async def connect() -> Any:
        return HostileChannel(**answers)

    return RemoteTarget(connect, Random())


def file(name: str, kind: str = "file", mode: int = 0o777, link: str = "") -> list[Any]:
    return [name, kind, mode, 0, "", link]


async def fetch(worker: JobExecutorHarness, *files: list[Any]) -> None:
    """Download the job output `out` from a host that offers these files."""
    carried = JobFileStager(
        target(cache_outputs=lambda: list(files), fetch=lambda: b""), worker.site, SiteLayout("there", Path("/there"))
    )
    await carried.download_outputs(worker.make_assignment(outputs=["out"]).dispatch, ["out"])


async def test_host_cannot_change_worker_file_through_symlink(tmp_path: Path) -> None:
    worker, key = JobExecutorHarness(tmp_path), tmp_path / "key"
    key.touch(0o600)
    with pytest.raises(TaskFailedError, match="cannot download the job's outputs"):
        await fetch(worker, file("out", "link", link=str(key)), file("out", "directory"))
    assert key.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("name", ["out/../../../x", "out/a\0b", "out/" + "a/" * 5_000 + "x"])
async def test_host_cannot_create_file_at_invalid_path(tmp_path: Path, name: str) -> None:
    with pytest.raises(TaskFailedError, match="cannot download the job's outputs"):
        await fetch(JobExecutorHarness(tmp_path), file(name))
    assert not [path for path in tmp_path.rglob("*") if path.name in ("a", "x")]


async def test_endless_job_listing_is_rejected() -> None:
    numbers = itertools.count()
    found = target(list_jobs=lambda: [[["0123456789abcdef", next(numbers), 1], "x" * 1_000_000]])
    with pytest.raises(OSError, match="more jobs"):
        await found.list_jobs()


@pytest.mark.parametrize("text", [None, 7, [], [["JobFinished"]], [["JobFinished", {"exit_code": "x"}]], [[[], {}]]])
async def test_malformed_poll_response_yields_status_unknown(tmp_path: Path, text: Any) -> None:
    job = JobHandle(JobExecutorHarness(tmp_path).make_assignment().ref, "")
    assert isinstance((await target(poll=lambda: text).poll([job], 0))[job.ref], JobStatusUnknown)


@pytest.mark.parametrize("text", [None, 7, ["x", "", 0], [1, ""]])
async def test_malformed_active_worker_record_raises_error(text: Any) -> None:
    with pytest.raises(OSError, match="malformed response"):
        await target(read_active_record=lambda: text).read_active_record("here")
