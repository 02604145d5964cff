"""The `s3` benchmark: the speed and the memory of staging one large file, compared with rclone, against a local MinIO.

Every transfer runs in a new process, so that its peak memory is its own. Warrener's time includes loading the S3
libraries and connecting, but not the start of Python, because a worker is running already. Both tools verify checksums.
Warrener also syncs a download to disk, so the same is done for rclone's.
"""

from __future__ import annotations

import asyncio
import filecmp
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import psutil

from tests.support.servers.s3 import S3_PROGRAMS, Bucket, MinioServer
from tests.support.transfers import deliver_file, fetch_file, open_transfers
from warrener.core.ids import RunId
from warrener.fs.site_layout import SiteLayout

_GOAL: Final = 0.8
_ROUNDS: Final = 3
_TOOLS: Final = ("warrener", "rclone")


def measure_s3(directory: Path, size_mb: int) -> dict[str, Any]:
    """Return the median speeds in MB/s, their ratios to rclone's, and the peak resident memory in MB."""
    run = SiteLayout("bench", directory / "site").get_run_dir(RunId("0" * 16))
    run.mkdir(parents=True)
    with (run / "up").open("wb") as file:
        file.writelines(os.urandom(10**6) for _ in range(size_mb))
        os.fsync(file.fileno())
    server = MinioServer(directory / "minio")
    samples: dict[str, list[tuple[float, int]]] = defaultdict(list)
    try:
        server.start()
        bucket = server.create_bucket()
        for tool in _TOOLS * _ROUNDS:
            for direction in ("up", "down"):
                samples[f"{tool}_{direction}"].append(_measure(tool, bucket, run / direction))
            if not filecmp.cmp(run / "up", run / "down", shallow=False):
                raise RuntimeError(f"{tool} has changed the file's content")
            (run / "down").unlink()
            bucket.delete("data")
    finally:
        server.stop()
    speeds = {name: size_mb / statistics.median(time_s for time_s, _ in found) for name, found in samples.items()}
    ratios = {f"{way}_ratio": round(speeds[f"warrener_{way}"] / speeds[f"rclone_{way}"], 2) for way in ("up", "down")}
    return {
        "size_mb": size_mb,
        **{f"{name}_mb_per_s": round(speed) for name, speed in speeds.items()},
        **{f"{name}_peak_mb": max(peak for _, peak in found) // 10**6 for name, found in samples.items()},
        **ratios,
        "goal": _GOAL,
        "met": min(ratios.values()) >= _GOAL,
    }


def _measure(tool: str, bucket: Bucket, file: Path) -> tuple[float, int]:
    """Upload the file `up` or download the file `down`, and return the time in seconds and the peak memory in bytes."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")} | bucket.server.env
    command = [sys.executable, "-m", "benchmarks.s3", str(file), f"{bucket.url}/data"]
    if tool == "rclone":
        ends = [str(file), f":s3,provider=Minio,env_auth,endpoint='{bucket.server.url}':{bucket.name}/data"]
        command = [str(S3_PROGRAMS / "rclone"), "--config=", "copyto", *(ends if file.name == "up" else ends[::-1])]
    start_s, peak_bytes = time.perf_counter(), 0
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE) as process:
        while process.poll() is None:
            with suppress(psutil.Error):
                peak_bytes = max(peak_bytes, psutil.Process(process.pid).memory_info().rss)
            time.sleep(0.02)
        output, _ = process.communicate()
    if process.returncode:
        raise RuntimeError(f"{tool} exited with code {process.returncode}")
    with file.open("rb") as opened:
        os.fsync(opened.fileno())
    return time.perf_counter() - start_s if tool == "rclone" else float(output), peak_bytes


async def _stage(file: Path, url: str) -> None:
    async with open_transfers(SiteLayout("bench", file.parents[2]), stage_roots=url) as transfers:
        start_s, s3 = time.perf_counter(), transfers.load("s3")
        await (deliver_file(s3, file, url) if file.name == "up" else fetch_file(s3, url, file))
        print(time.perf_counter() - start_s)


if __name__ == "__main__":
    asyncio.run(_stage(Path(sys.argv[1]), sys.argv[2]))
