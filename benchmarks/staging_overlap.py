"""The `overlap` benchmark: whether the files of some runs are staged while other runs compute.

One slot stages files over SFTP with a private sshd, and one slot runs jobs. Each job sleeps for as long as staging the
files of one run takes. That is the hardest case, in which the ratio would be 2 without any overlap. A slot counts as
busy from the stored start time of a task to its stored end time.
"""

from __future__ import annotations

import os
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any, Final

from benchmarks.installation import BenchmarkInstallation, start_installation
from tests.support.servers.sshd import SshServer
from warrener.core.ids import RunId
from warrener.messages.submissions import RunSubmission

_FILE_BYTES: Final = 32_000_000


async def overlap(mode: str, directory: Path, runs: int) -> dict[str, float]:
    """Run stage-job-stage workflows with one slot per kind, and divide the wall time by the busier slot's busy time."""
    server, remote_dir = SshServer(directory / "sshd", SetEnv=f"HOME={directory}"), directory / "there"
    remote_dir.mkdir()
    (remote_dir / "in").write_bytes(os.urandom(_FILE_BYTES))
    root = f"127.0.0.1:{server.port}{remote_dir}"
    os.environ.update(WARRENER_STAGE_SFTP=root, WARRENER_SSH=str(server.client))
    server.start()
    try:
        async with start_installation(mode, directory, slots=1) as installation:
            if installation.fleet is not None:
                installation.fleet.start("data_staging", "job_submission")
            return await _measure(installation, f"sftp://{root}", runs)
    finally:
        server.stop()


async def _measure(installation: BenchmarkInstallation, url: str, number: int) -> dict[str, float]:
    await installation.run(_make_workflow(url, 0), "overlap-login")
    samples = [await installation.run(_make_workflow(url, 0), f"overlap-sample-{n}") for n in range(3)]
    workflow = _make_workflow(url, await _get_busy_s(installation, samples, "stage") / len(samples))
    begun = time.perf_counter()
    answers = await installation.client.submit(workflow, [RunSubmission(key=f"overlap-{n}") for n in range(number)])
    runs = {answer.run for answer in answers if answer.run is not None}
    assert len(runs) == number, answers
    await installation.wait_for_runs(runs)
    wall_s = time.perf_counter() - begun
    stage_s, job_s = await _get_busy_s(installation, runs, "stage"), await _get_busy_s(installation, runs, "job")
    return {
        "runs": number,
        "wall_s": round(wall_s, 2),
        "stage_busy_s": round(stage_s, 2),
        "job_busy_s": round(job_s, 2),
        "ratio": round(wall_s / max(stage_s, job_s), 3),
        "ratio_without_overlap": round((stage_s + job_s) / max(stage_s, job_s), 3),
        "load": round(os.getloadavg()[0], 1),
    }


def _make_workflow(url: str, job_s: float) -> dict[str, Any]:
    tasks = {
        "bring": {"stage": [{"from": f"{url}/in", "to": "data"}]},
        "compute": {"needs": ["bring"], "argv": ["sleep", f"{job_s:.3f}"]},
        "deliver": {"needs": ["compute"], "stage": [{"from": "data", "to": f"{url}/out"}]},
    }
    return {"workflow": "overlap", "tasks": tasks}


async def _get_busy_s(installation: BenchmarkInstallation, runs: Collection[RunId], kind: str) -> float:
    """Return the total time during which at least one task of this kind was running."""
    tasks = [task for run in runs for task in await installation.list_tasks(run) if task.kind == kind]
    spans = [(task.started_at, task.finished_at) for task in tasks if task.started_at and task.finished_at]
    busy_s, counted = 0.0, min(spans)[0]
    for start, end in sorted(spans):
        busy_s += max(0.0, (end - max(start, counted)).total_seconds())
        counted = max(counted, end)
    return busy_s
