"""Jobs on a real Slurm cluster that enforces memory limits with cgroups."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.contract.suites.targets import REF, start_job, wait_for_end
from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.servers.slurm import SlurmServer
from tests.support.slurm import FAST_TIMEOUTS, has_slurm, make_batch_target
from warrener.model.pilots import PilotConfig
from warrener.targets.base import Job, JobResources

TIMEOUTS = FAST_TIMEOUTS._replace(report_wait_s=60)
GROWS = "head -c 300M /dev/zero | tail >/dev/null"


@pytest.fixture(scope="module")
def slurm() -> Iterator[SlurmServer]:
    """Provide a cluster whose cgroups are below that of the tests."""
    own = re.search(r":memory:(.*)", Path("/proc/self/cgroup").read_text())
    if not (has_slurm() and own and os.access(parent := f"/sys/fs/cgroup/memory{own[1]}", os.W_OK)):
        pytest.skip("This needs Slurm and a writable memory controller of cgroup v1.")
    (group := Path(parent, f"warrener-slurm-{os.getpid()}")).mkdir()
    with TemporaryDirectory(prefix="warrener-slurm-") as name:
        Path(name, "memory").symlink_to(group)
        Path(name, "cgroup.conf").write_text(
            f"CgroupPlugin=cgroup/v1\nCgroupMountpoint={name}\nConstrainRAMSpace=yes\nConstrainSwapSpace=yes\n"
        )
        server = SlurmServer(Path(name), extra_config={"TaskPlugin": "task/cgroup"})
        try:
            server.start()
            yield server
        finally:
            server.stop()
            for directory, _, _ in os.walk(group, topdown=False):
                with suppress(OSError):
                    Path(directory).rmdir()


@pytest.mark.parametrize(
    ("script", "cause"), [(f"{GROWS} || exit 1", "oom"), (f"srun sh -c '{GROWS}' || exit 1", "oom"), ("exit 1", "exit")]
)
async def test_cause_of_failure_does_not_depend_on_exit_code(slurm, tmp_path: Path, script: str, cause: str) -> None:
    worker = JobExecutorHarness(tmp_path, target=make_batch_target(tmp_path / "site", slurm.env, TIMEOUTS))
    failed = await worker.expect_failure(worker.make_assignment(script, resources={"memory": "64Mi"}))
    assert (failed.cause, failed.exit_code) == (cause, 1)


def test_auto_memory_retries_with_more_when_a_job_outgrows_its_history(slurm, tmp_path: Path) -> None:
    env = {**slurm.env, "PATH": os.environ["PATH"], "HOME": str(tmp_path), "WARRENER_IDLE_TIMEOUT": "0"}
    command = [sys.executable, "-m", "warrener_services.cli", "run", "w.yaml", "--target", "slurm"]
    for script in ("true", GROWS):
        task = {"shell": f"echo $SLURM_MEM_PER_NODE >>{tmp_path}/requests; {script}", "resources": {"memory": "auto"}}
        (tmp_path / "w.yaml").write_text(json.dumps({"workflow": "w", "tasks": {"t": task}}))
        subprocess.run(command, cwd=tmp_path, env=env, check=True)
    assert (tmp_path / "requests").read_text().split() == ["1024", "256", "512"]


async def test_measured_memory_is_that_of_all_processes_and_steps(slurm, tmp_path: Path) -> None:
    target = make_batch_target(tmp_path, slurm.env, TIMEOUTS)
    holds = "{ head -c 50M /dev/zero; touch $0; until [ -e a -a -e b ]; do sleep 0.1; done; sleep 3; } | tail >$0"
    argv = ["sh", "-c", 'sh -c "$0" a & srun sh -c "$0" b; wait', holds]
    job = await start_job(target, Job(argv, tmp_path, resources=JobResources(memory_bytes=400 * 2**20)), REF)
    assert (await wait_for_end(target, job)).usage.memory_bytes >= 100 * 2**20


async def test_job_that_fills_its_pilot_below_its_own_limit_is_repeated_as_an_ordinary_job(slurm, tmp_path) -> None:
    target = make_batch_target(tmp_path, slurm.env, TIMEOUTS, pilots=PilotConfig(1, cpus=1, memory_bytes=2**27))
    job = Job(["sh", "-c", GROWS], tmp_path, resources=JobResources(memory_bytes=2**27))
    first, second = [await wait_for_end(target, await start_job(target, job, REF._replace(attempt=n))) for n in (1, 2)]
    await target.close()
    assert (first.reason, second.out_of_memory, second.pilot) == ("its pilot ran out of memory", True, None)
