"""The `sites` campaign: jobs with files run on Slurm over SSH, while every component on the way fails.

Each run has two jobs. The first writes two random files, and the second verifies them. The small file is downloaded,
and the large one stays on the host. A full disk or a dead node may cause a retry, but every run must succeed.
The exception is a run whose large file is damaged: no other copy exists and its job is not cacheable, so the task that
needs it must fail with that reason.
"""

from __future__ import annotations

import asyncio
import shlex
import subprocess
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import HistoryLog
from scripts.orchestrator.history.report import CampaignReport
from tests.chaos.audit import DatabaseInspector
from tests.chaos.campaign import CampaignOptions
from tests.chaos.campaigns.failover import FailoverCampaign, FailoverGroup
from tests.support.servers.process import ServerError, run_server
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.virtual_hosts import VirtualNetwork
from tests.support.waiting import wait_until

DESCRIPTION = "jobs with files run on Slurm over SSH while workers, connections, host, Slurm, nodes and disk fail"
MINUTES = 25.0
_END_TIMEOUT_S = 900.0
"""A job that a killed controller has forgotten is declared lost only after several minutes."""
_DISK_BYTES = 512 * 1024 * 1024
"""The large file of every run stays on this disk, which adds up to about 200 MiB in the full campaign."""
_NODES = ("n1", "n2")
_PRODUCE_SCRIPT = (
    "head -c 300000 /dev/urandom > large && head -c 100000 /dev/urandom > small && sha256sum large small > sum || exit;"
)
_FILES = ["large", "small", "sum"]
_DAMAGE_COMMANDS = ('chmod u+w "$file" && printf wrong 1<> "$file"', 'rm -f "$file"')
"""The first one does not change the size of the file."""
_WRONG_FILE = 9
_VERIFY_SCRIPT = f"sha256sum --status -c sum || exit {_WRONG_FILE};"
_RETRY = {"count": 10, "delay": 3, "backoff": 1, "not_on": [f"exit:{_WRONG_FILE}"]}


@dataclass(slots=True, kw_only=True)
class _RemoteSiteCampaign(FailoverCampaign):
    slurm: SlurmServer
    damaged_runs: list[str] = field(default_factory=list)

    def make_tasks(self) -> dict[str, Any]:
        return {
            "make": {**self.make_job(_PRODUCE_SCRIPT), "outputs": _FILES, "cache": False, "retries": _RETRY},
            "check": {
                **self.make_job(_VERIFY_SCRIPT),
                "inputs": _FILES,
                "retries": _RETRY,
                "needs": ["make"],
            },
        }

    async def run_trial(self) -> None:
        faults: dict[str, tuple[int, Callable[[], Awaitable[None]]]] = {
            "connection reset": (6, self._reset), "host down": (2, self._drop_host), "disk full": (2, self._fill_disk),
            "cache damaged": (3, self._damage_cache), "controller frozen": (2, self._freeze_controller),
            "controller killed": (1, self._kill_controller), "node down": (1, self._take_node_down),
            "remote file damaged": (2, self._damage_remote_file),
        }  # fmt: skip
        if self.rng.random() < 0.2:
            await FailoverCampaign.run_trial(self)
            return
        (name,) = self.rng.choices(list(faults), [weight for weight, _ in faults.values()])
        number = self.begin_trial(name, "hpc")
        await faults[name][1]()
        await self._sleep_briefly()
        self.end_trial(name, "hpc", number)

    async def repair_forever(self) -> None:
        """Restart workers that have exited and resume drained nodes, as systemd and administrators would."""
        while True:
            await asyncio.sleep(5)
            for n in range(self.group.size):
                if n != self.faulted_worker:
                    self.group.start(n)
            for node in _NODES:
                await self._update_node(node, "State=RESUME")

    async def _sleep_briefly(self) -> None:
        await asyncio.sleep(self.rng.uniform(0.5, 4))

    async def _reset(self) -> None:
        self.group.proxies[await self.group.wait_for_active_worker()].reset()

    async def _drop_host(self) -> None:
        await asyncio.to_thread(self.group.sshd.drop_connections)
        await self._sleep_briefly()
        await asyncio.to_thread(self.group.sshd.start)

    async def _fill_disk(self) -> None:
        filler, piece = self.group.remote_dir / "filler", bytes(8 * 1024 * 1024)
        with filler.open("wb", buffering=0) as file, suppress(OSError):
            for _ in range(_DISK_BYTES // len(piece)):
                await asyncio.to_thread(file.write, piece)
        await self._sleep_briefly()
        filler.unlink()

    async def _damage_cache(self) -> None:
        """Delete or replace the small stored files, of which the worker has copies."""

        def list_copied() -> list[Path]:
            copied = {path.name for path in self.group.fleet.state.glob("site/store/*/??/*")}
            return [path for path in self.group.remote_dir.glob("store/*/??/*") if path.name in copied]

        files = await wait_until(list_copied, timeout_s=_END_TIMEOUT_S)
        for n, cached in enumerate(files):
            with suppress(OSError):
                cached.unlink()
                self.count("cached_files_damaged")
                if n % 2:
                    cached.write_text("wrong")

    async def _damage_remote_file(self) -> None:
        """Submit a run in which a third job modifies or deletes the large file between the other two."""
        storage, tasks = shlex.quote(str(self.group.remote_dir / "store")), self.make_tasks()
        command = _DAMAGE_COMMANDS[len(self.damaged_runs) % len(_DAMAGE_COMMANDS)]
        job = self.make_job(f"for file in {storage}/*/??/$(head -c 64 sum); do {command} || exit; done;")
        tasks["damage"] = {**job, "inputs": ["sum"], "retries": _RETRY, "needs": ["make"]}
        tasks["check"]["needs"] = ["make", "damage"]
        async with self.group.make_client() as client:
            self.damaged_runs.append(await self.submit(client, tasks, expected="failed"))

    async def audit_damaged_runs(self) -> None:
        """Check that each run with a damaged remote file has failed for that reason."""
        inspector = DatabaseInspector(self.group.fleet.store_url)
        query = "SELECT count(*) FROM tasks WHERE run = $1 AND message LIKE '%large%'"
        for run in self.damaged_runs:
            if await inspector.count(query, run):
                self.count("remote_file_damage_reported")
            else:
                self.record_violation(f"{run}: no task has reported the damaged file")
        await inspector.close()

    async def _freeze_controller(self) -> None:
        self.slurm.controller.freeze()
        await self._sleep_briefly()
        self.slurm.controller.thaw()

    async def _kill_controller(self) -> None:
        await asyncio.to_thread(self.slurm.controller.kill)
        await self._sleep_briefly()
        await asyncio.to_thread(self.slurm.start_controller)

    async def _take_node_down(self) -> None:
        await self._update_node(self.rng.choice(_NODES), "State=DOWN", "Reason=trial")

    async def _update_node(self, node: str, *args: str) -> None:
        with suppress(ServerError):  # The node is already in that state, or the controller is down.
            await asyncio.to_thread(self.slurm.run, "scontrol", "update", f"NodeName={node}", *args)


async def run_campaign(directory: Path, options: CampaignOptions) -> CampaignReport:
    """Run the campaign in `directory`, and return the report. Its tmpfs disappears with the campaign's namespaces."""
    slurm = SlurmServer(
        directory / "slurm", nodes=len(_NODES), cpus=32, extra_config={"MessageTimeout": 2}, requeue_s=15
    )
    worker_group, begun = FailoverGroup(directory, slurm=slurm), time.monotonic()
    worker_group.remote_dir.mkdir(parents=True)
    directory.chmod(0o755)
    mount = ["mount", "-t", "tmpfs", "-o", f"size={_DISK_BYTES}", "scratch", str(worker_group.remote_dir)]
    await asyncio.to_thread(subprocess.run, mount, check=True)
    history = HistoryLog(directory / "history.jsonl")
    history.append("campaign", name="sites", seed=options.seed)
    with VirtualNetwork():
        async with run_server(slurm), worker_group, asyncio.TaskGroup() as tasks:
            campaign = _RemoteSiteCampaign(history=history, group=worker_group, rng=Random(options.seed), slurm=slurm)
            repairing = tasks.create_task(campaign.repair_forever())
            await campaign.run_trials(options.trials or (8 if options.short else 200), _END_TIMEOUT_S)
            await campaign.audit_damaged_runs()
            repairing.cancel()
    history.append("ended", faults=campaign.trial_count, seconds=round(time.monotonic() - begun, 1))
    return check_history(history.path)
