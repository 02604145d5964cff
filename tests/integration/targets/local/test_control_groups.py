"""cgroups enforce the resource limits of jobs.

The user who runs the tests may not be allowed to change this machine's cgroups, and the machine has only one cgroup
version. The tests therefore boot User-mode Linux, a kernel that runs as an ordinary process and sees this machine's
files.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import sys
from pathlib import Path
from typing import Any

import pytest

KERNEL = shutil.which("linux.uml")
HERE = Path(__file__).parent

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(KERNEL is None, reason="there is no User-mode Linux: scripts/setup kernel"),
]


async def run_cgroup_probe(version: int) -> dict[str, Any]:
    """Boot a kernel, run `cgroup_probe.py` in it, and return the probe's report."""
    kernel = await asyncio.create_subprocess_exec(
        str(KERNEL), "mem=256M", "rootfstype=hostfs", "rootflags=/", "ro", f"init={HERE / 'cgroup_probe.sh'}",
        "con=null", "con0=null,fd:1", f"GROUPS_VERSION={version}", f"PROBE_PYTHON={sys.executable}",
        f"PROBE_SCRIPT={HERE / 'cgroup_probe.py'}",
        stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
    )  # fmt: skip
    try:
        text, _ = await kernel.communicate()
    finally:
        if kernel.returncode is None:
            kernel.kill()
    if b"ptrace set fp regs failed, errno = 14" in text:  # The kernel cannot start any program.
        pytest.skip("this User-mode Linux cannot run on processors with AMX registers: use another machine")
    line = next((line for line in text.decode(errors="replace").splitlines() if line.startswith("TOLD ")), None)
    assert line is not None, text[-3000:].decode(errors="replace")
    found: dict[str, Any] = json.loads(line.removeprefix("TOLD "))
    return found


@pytest.mark.parametrize("version", [1, 2])
async def test_cgroups_enforce_job_resource_limits(version: int) -> None:
    result = await run_cgroup_probe(version)
    assert result["version"] == version
    jobs = result["jobs"]
    assert jobs["bounded"]["printed"].split()[0] == "50000"  # Out of 100,000 microseconds, so half a core.
    assert (jobs["too large"]["exit_code"], jobs["too large"]["out_of_memory"]) == (3, True)
    assert (jobs["killed"]["exit_code"], jobs["killed"]["out_of_memory"]) == (-9, False)
    assert (jobs["forgiven"]["exit_code"], jobs["forgiven"]["out_of_memory"]) == (0, True)
    assert result["left"] == []
    assert version == 1 or result["delegated"] == "/sys/fs/cgroup/unit"
