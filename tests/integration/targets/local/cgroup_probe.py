"""Run jobs in cgroups and print the results. `test_control_groups.py` runs this under User-mode Linux.

Usage: `cgroup_probe.py VERSION DIRECTORY`, with the cgroup version and a working directory.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import tempfile
from dataclasses import asdict
from pathlib import Path

from warrener.model.ids import AttemptRef, RunId
from warrener.targets import local
from warrener.targets.base import Job, JobActive, JobResources
from warrener.targets.cgroups import CgroupManager, find_cgroups
from warrener.targets.local import LocalTarget

NAME = "/warrener/jobs"
NOBODY = 65534
LIMIT = 8 * 1024**2
HOG = "head -c 32000000 /dev/zero | tail -c 32000000 | wc -c"
JOBS = {
    "bounded": (
        "cat /sys/fs/cgroup/warrener/jobs/*/cpu.max /sys/fs/cgroup/cpu/warrener/jobs/*/cpu.cfs_quota_us",
        LIMIT,
    ),
    "too large": (f"{HOG}; exit 3", LIMIT),
    "killed": ("kill -9 $$", LIMIT),
    "forgiven": (f"{HOG}; exit 0", LIMIT),
}


async def run(target: LocalTarget, n: int, script: str, memory_bytes: int, directory: Path) -> dict[str, object]:
    """Run one job to completion, and return its result and stdout."""
    ref = AttemptRef(RunId("0123456789abcdef"), n, 1)
    job = Job(
        ["/bin/sh", "-c", script], directory, env={"PATH": "/usr/bin:/bin"}, resources=JobResources(0.5, memory_bytes)
    )
    started = await target.start(ref, job, metadata="")
    while isinstance(end := (await target.poll([started], 60))[ref], JobActive):
        pass
    text = b"".join(piece.data for piece in target.open_output(started).read(10_000) if piece.stream == "stdout")
    await target.clean_up(started)
    return {**asdict(end), "result": None, "printed": text.decode()}  # type: ignore[call-overload]


async def run_jobs(groups: CgroupManager, directory: Path) -> dict[str, object]:
    """Run every job in `JOBS`, and return the results by name."""
    target = LocalTarget(directory / "attempts", groups)
    return {
        name: await run(target, n, script, memory_bytes, directory)
        for n, (name, (script, memory_bytes)) in enumerate(JOBS.items())
    }


def find_delegated_group() -> str:
    """Imitate a systemd unit with `Delegate=yes` and `DelegateSubgroup=programs`, and return the detected cgroup."""
    unit = Path("/sys/fs/cgroup/unit")
    (unit / "programs").mkdir(parents=True)
    os.setxattr(unit, "user.delegate", b"1")
    (unit / "programs/cgroup.procs").write_text("0")
    for one in (unit, unit / "programs"):
        for name in (".", "cgroup.procs", "cgroup.subtree_control"):
            os.chown(one / name, NOBODY, NOBODY)
    Path("/sys/fs/cgroup/cgroup.subtree_control").write_text("+memory +cpu")
    os.setresuid(NOBODY, NOBODY, NOBODY)
    found = find_cgroups("")
    return str(found and found.directories["memory"])


def main(version: str, directory: Path) -> None:
    """Print all results as one line of JSON."""
    local.START_TIMEOUT_S = 300.0  # The machine that hosts this kernel may be busy.
    groups = find_cgroups(NAME)
    assert groups is not None
    report = {"version": groups.version, "jobs": asyncio.run(run_jobs(groups, directory))}
    report["left"] = [path.name for path in groups.directories["memory"].iterdir() if path.is_dir()]
    if version == "2":
        report["delegated"] = find_delegated_group()
    sys.stdout.write(f"\nTOLD {json.dumps(report)}\n")


if __name__ == "__main__":
    main(sys.argv[1], Path(tempfile.mkdtemp(dir=sys.argv[2])))
