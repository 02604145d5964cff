"""Tests for the remote helper's paginated job listing."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from warrener.core.ids import AttemptRef, RunId
from warrener.targets.base import JobHandle
from warrener_plugins.hpc.remote import target_server

UNUSED: Any = None


async def test_pagination_skips_no_job_while_others_are_deleted(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(target_server, "_PAGE_CHARACTERS", 1)
    jobs = {n: JobHandle(AttemptRef(RunId("0" * 16), n, 1), "note") for n in range(12)}

    async def list_jobs() -> list[JobHandle]:
        return list(jobs.values())

    target: Any = SimpleNamespace(list_jobs=list_jobs)
    served, after, reported = target_server._TargetRpcHandler(tmp_path, target, UNUSED), "", []
    while page := await served.list_jobs(after):
        [(ref, _)] = page
        after = ref.file_name
        reported.append(ref.n)
        if ref.n % 2:
            del jobs[ref.n]
    assert sorted(reported) == list(range(12))
