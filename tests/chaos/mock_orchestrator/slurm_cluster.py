"""A fleet that runs its jobs on Slurm over SSH, while the worker, the connection and Slurm fail repeatedly."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import cycle
from pathlib import Path
from random import Random

from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import HOST, run_server
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer

_WORKER = "job_submission"
_FAULTS_IN_A_ROW = 10
_PAUSE_S = 130.0
"""The pause between series of faults.

A login may be delayed by a minute. Resolving an unconfirmed batch may take another minute, which restarts with each
cut.
"""


@asynccontextmanager
async def start_faulty_cluster(directory: Path, rng: Random) -> AsyncIterator[LocalInstallation]:
    """Start a fleet and its cluster. Until exit, repeatedly kill the worker, cut the connection and freeze Slurm."""
    slurm = SlurmServer(directory / "slurm", cpus=64, extra_config={"MessageTimeout": 2})
    sshd = SshServer(directory / "sshd", SetEnv=f"SLURM_CONF={slurm.env['SLURM_CONF']}")
    settings = {
        "WARRENER_TARGET": f"slurm+ssh://{HOST}:{sshd.port}{directory}/there",
        "WARRENER_TARGET_PYTHON": sys.executable, "WARRENER_SSH": str(sshd.client), "WARRENER_SLOTS": "50",
        "WARRENER_STAGE_ROOTS": str(directory),
    }  # fmt: skip
    async with AsyncExitStack() as servers:
        for server in (slurm, sshd):
            await servers.enter_async_context(run_server(server))
        fleet = LocalInstallation(directory / "fleet", settings=settings)
        await asyncio.to_thread(fleet.__enter__)
        servers.push_async_callback(asyncio.to_thread, fleet.__exit__, None, None, None)
        fleet.start("scheduler", "env_setup", "data_staging", _WORKER)
        breaking = asyncio.create_task(_inject_faults(fleet, sshd, slurm, rng))
        try:
            yield fleet
        finally:
            breaking.cancel()
            with suppress(asyncio.CancelledError):
                await breaking


async def _inject_faults(fleet: LocalInstallation, sshd: SshServer, slurm: SlurmServer, rng: Random) -> None:
    for pause_s in cycle([0.0] * (_FAULTS_IN_A_ROW - 1) + [_PAUSE_S]):
        await asyncio.sleep(rng.uniform(3, 10))
        match rng.choice(("worker", "connection", "controller")):
            case "worker":
                fleet.kill(_WORKER)
                fleet.restart(_WORKER)
            case "connection":
                await asyncio.to_thread(sshd.drop_connections)
                await asyncio.to_thread(sshd.start)
            case _:
                slurm.controller.freeze()
                try:
                    await asyncio.sleep(rng.uniform(1, 4))
                finally:
                    slurm.controller.thaw()
        await asyncio.sleep(pause_s)
