"""`keepers`: workers of one name take the jobs of an SSH host over from one another.

Each worker seems to be on a host of its own: it does not see the processes of the others, and has its own way to the
jobs. The one that works is killed, frozen, or cut off from the jobs alone. When another one has taken over, the first
one comes back, and has to end.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import sys
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Self

from tests.chaos.audit import Submitting
from tests.chaos.campaign import Options
from tests.support.history.checker import check
from tests.support.history.log import SHELL_START, History, now_s, read
from tests.support.history.report import Verdict
from tests.support.servers.installation import Fleet
from tests.support.servers.proxy import Proxy
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.sshd import SshServer
from tests.support.waiting import until
from warrener.client.async_client import AsyncClient

WHAT = "workers of one name, which take the jobs of an SSH host over from one another"
MINUTES = 30.0
NAME = "hpc"
LEASE_S = 6.0
_ALONE = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
_PATH = os.pathsep.join(str(Path(__file__).parents[3] / one) for one in ("", "common", "services"))
_BACK_WITHIN_S = 100.0
"""A worker that was cut off often logs in once a minute. Only then does it learn that it has to stop."""
_END_WITHIN_S = 120.0


class Crew:
    """Workers of one name for the jobs of one SSH host, with a scheduler and a gateway.

    Several `sites` on that host are targets, each with its own name and folder. Worker n belongs to site n % sites.
    """

    def __init__(self, folder: Path, size: int = 3, slurm: SlurmServer | None = None, sites: int = 1) -> None:
        settings = {"WARRENER_LEASE": f"{LEASE_S:g}s", "WARRENER_SHARD_LEASE": "4s", "WARRENER_ORDER_TIMEOUT": "15s"}
        settings["WARRENER_BATCH_SYSTEM"] = "slurm" if slurm else ""
        login: dict[str, Any] = {"SetEnv": f"SLURM_CONF={slurm.env['SLURM_CONF']}"} if slurm else {}
        self.place, self.size, self.sites = folder / "there", size, sites
        self.fleet = Fleet(folder / "fleet", settings={**settings, "PYTHONPATH": _PATH})
        self.sshd, self._folder = SshServer(folder / "sshd", MaxStartups="100", **login), folder
        self.ways: list[Proxy] = []
        self._exit = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._folder.mkdir(parents=True, exist_ok=True)
        self._folder.chmod(0o755)
        async with AsyncExitStack() as starting:
            starting.callback(self.sshd.stop)
            await asyncio.to_thread(self.sshd.start)
            self.ways = [await starting.enter_async_context(Proxy(self.sshd.port)) for _ in range(self.size)]
            known = (self.sshd.client / "known_hosts").read_text()
            ports = [known.replace(str(self.sshd.port), str(way.port), 1) for way in self.ways]
            (self.sshd.client / "known_hosts").write_text("".join(ports))
            starting.enter_context(self.fleet)
            self.fleet.start("scheduler", "gateway")
            for n in range(self.size):
                self.start(n)
                starting.callback(self.kill, n)  # `unshare` ignores SIGTERM: a stop would wait for its whole grace
            self._exit = starting.pop_all()
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self._exit.aclose()

    def client(self) -> AsyncClient:
        return AsyncClient(f"unix:{self.fleet.state / 'gateway.sock'}", token="")

    def name_of(self, n: int) -> str:
        return NAME if self.sites == 1 else f"{NAME}{n % self.sites}"

    def place_of(self, n: int) -> Path:
        return self.place if self.sites == 1 else self.place / self.name_of(n)

    def start(self, n: int) -> None:
        """Start a worker, unless it runs."""
        name = f"keeper@{n}"
        if self.fleet.started(name) and self.fleet.running(name):
            return
        self.fleet.run(
            name, [*_ALONE, sys.executable, "-m", "warrener_services.job_submission"],
            WARRENER_WORKER=self.name_of(n), WARRENER_TARGET="" if self.sites == 1 else self.name_of(n),
            WARRENER_HOST=f"host-{n}", WARRENER_SLOTS="50", WARRENER_KEEP_INPUTS="20MB",
            WARRENER_SSH=str(self.sshd.client), WARRENER_JOBS_PYTHON=sys.executable,
            WARRENER_JOBS_AT=f"ssh://127.0.0.1:{self.ways[n].port}{self.place_of(n)}",
        )  # fmt: skip

    def kill(self, n: int, *, with_its_disk: bool = False) -> None:
        """Kill -9 a worker; `with_its_disk`: what it had kept for itself is gone, too."""
        self.fleet.kill(f"keeper@{n}")
        if with_its_disk:
            shutil.rmtree(self.fleet.state / "site" / "spool" / self.name_of(n), ignore_errors=True)

    def freeze(self, n: int) -> None:
        self.fleet.signal(f"keeper@{n}", signal.SIGSTOP)

    def thaw(self, n: int) -> None:
        self.fleet.signal(f"keeper@{n}", signal.SIGCONT)

    def has_ended(self, n: int) -> bool:
        return not self.fleet.running(f"keeper@{n}")

    def log_of(self, n: int) -> str:
        return self.fleet.log_of(f"keeper@{n}")

    def said(self, site: int = 0) -> dict[str, Any]:
        """Return the last words of the keeper; empty if there are none."""
        try:
            said: dict[str, Any] = json.loads((self._words_of(site) / "alive").read_text())
        except (OSError, ValueError):
            return {}
        return said

    def stands_by(self, n: int) -> bool:
        """Tell whether a worker has looked at the words of the keeper of late."""
        try:
            looked_s = (self._words_of(n) / "by" / f"host-{n}").stat().st_mtime
        except OSError:
            return False
        return not self.has_ended(n) and time.time() - looked_s < LEASE_S / 3

    async def keeper(self, site: int = 0, *, but: int | None = None) -> int:
        """Wait until a worker keeps the jobs, another one than this, and return it."""
        said = await until(
            partial(self.said, site), lambda said: said.get("host", f"host-{but}") != f"host-{but}", within_s=60
        )
        return int(said["host"].removeprefix("host-"))

    def _words_of(self, n: int) -> Path:
        return self.place_of(n) / "keepers" / self.name_of(n)


@dataclass(slots=True)
class Takeovers(Submitting):
    """The load, the faults and the audit of this campaign."""

    crew: Crew
    rng: Random
    struck: int | None = None
    """The worker that the present trial has silenced."""

    async def work(self) -> None:
        """Submit runs for ever."""
        async with self.crew.client() as client:
            while True:
                await self.submit(client, self.tasks())
                await asyncio.sleep(self.rng.uniform(0.5, 4))

    def tasks(self) -> dict[str, Any]:
        """Return the tasks of the next run."""
        return {f"t{n}": {"job": self.job()} for n in range(self.rng.randint(1, 4))}

    def job(self, work: str = "") -> dict[str, Any]:
        length_s = self.rng.choice((0.0, 1.0, self.rng.uniform(0, 12)))
        script = f'{SHELL_START} sleep {length_s:.2f}; {work} echo "$WARRENER_ATTEMPT" > "$WARRENER_OUTPUT" && note end'
        return {"argv": ["sh", "-c", script], "env": {"HISTORY": str(self.history.path)}}

    async def trial(self) -> None:
        """Let the keeper fall silent in some way, and come back when another one has its name."""
        crew, rng = self.crew, self.rng
        keeper = await crew.keeper()
        others = set(range(crew.size)) - {keeper}
        await until(lambda: any(map(crew.stands_by, others)), within_s=_BACK_WITHIN_S)
        await asyncio.sleep(rng.uniform(0, 4))
        fault = rng.choice(("kill", "kill", "freeze", "cut"))
        self.struck = keeper
        number, began_s = self.begins(fault, f"host-{keeper}"), now_s()
        if fault == "cut":
            crew.ways[keeper].cut()
        elif fault == "freeze":
            crew.freeze(keeper)
        else:
            crew.kill(keeper, with_its_disk=rng.random() < 0.5)
        await crew.keeper(but=keeper)
        self.figure("taken over after", now_s() - began_s, target=f"host-{keeper}", limit=LEASE_S + 20)
        await asyncio.sleep(rng.choice((0.0, rng.uniform(0, 3))))
        if fault == "freeze":
            crew.thaw(keeper)
        crew.ways[keeper].heal()
        try:
            await until(lambda: crew.has_ended(keeper), within_s=_BACK_WITHIN_S)
        except TimeoutError:
            self.wrong(f"host-{keeper} goes on after its name was taken ({fault})", "stuck")
            crew.kill(keeper)
        crew.start(keeper)
        self.struck = None
        self.over(fault, f"host-{keeper}", number)

    async def go_through(self, trials: int, end_within_s: float) -> None:
        """Make so many trials under load, and audit them."""
        working = asyncio.create_task(self.work())
        for _ in range(trials):
            await self.trial()
        working.cancel()
        await asyncio.wait({working})
        await self.audit(self.crew.fleet, end_within_s)


def twice(history: Path) -> list[str]:
    """Return the tasks that ran in more than one attempt."""
    attempts = defaultdict(set)
    for line in read(history):
        if line["what"] == "start":
            attempts[line["run"], line["task"]].add(line["attempt"])
    return [
        f"{run}/{task}: attempts {sorted(some)} have run" for (run, task), some in attempts.items() if len(some) > 1
    ]


async def carry_out(folder: Path, options: Options) -> Verdict:
    """Carry the campaign out below a folder, and judge its history."""
    folder.mkdir(parents=True, exist_ok=True)
    history = History(folder / "history.jsonl")
    history.note("campaign", name="keepers", seed=options.seed)
    begun = time.monotonic()
    async with Crew(folder) as crew:
        campaign = Takeovers(history=history, crew=crew, rng=Random(options.seed))
        await campaign.go_through(options.trials or (5 if options.short else 200), _END_WITHIN_S)
        for sentence in twice(history.path):
            campaign.wrong(sentence, "doubled")
    history.note("ended", faults=campaign.number, seconds=round(time.monotonic() - begun, 1))
    verdict = check(history.path)
    if not verdict.failures:
        shutil.rmtree(crew.place, ignore_errors=True)
    return verdict
