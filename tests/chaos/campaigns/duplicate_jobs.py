"""`doubles`: no job runs twice, and none is lost, whatever strikes while it is submitted or runs.

Of 13 trials, ten are calls of `sbatch` that meet a frozen controller, two are kills of a keeper, and one is a cut of
its SSH connection. A trial counts only if its fault has met a job.

Many sites submit into each freeze. They are batch targets in this process, with short waits; one in 50 has the default
waits, and a Slurm with its own defaults. A batch in doubt is nearly always found, which leaves the locks untried. So
the campaign submits a copy of every fifth batch.

Keepers are the real workers of a fleet, two for each site, with Slurm behind SSH.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any, TypeVar

from tests.chaos.campaign import Options
from tests.chaos.campaigns.failover import LEASE_S, Crew, Takeovers, twice
from tests.chaos.campaigns.slurm import BatchSite, start_attempt, tell_end
from tests.support.history.checker import check
from tests.support.history.log import History, now_s
from tests.support.history.recorder import Trials
from tests.support.history.report import Verdict
from tests.support.servers.process import aside
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.virtual_hosts import Hosts
from tests.support.waiting import until
from warrener.client.async_client import AsyncClient
from warrener.core.ids import RunId
from warrener.targets.base import Lost, Started
from warrener.targets.batch.base import Doubt, Question
from warrener.targets.batch.command_runner import Here
from warrener.targets.batch.slurm import Slurm
from warrener.targets.batch.submitter import AS_USUAL, BatchPatience
from warrener.targets.batch.target import BatchTarget

T = TypeVar("T")

WHAT = "no job runs twice: submissions meet a frozen Slurm, keepers are killed, SSH connections are cut"
MINUTES = 13.0
_IN_A_FREEZE = 70
_KEPT_SITES = 14
_COPY_EVERY = 5
_END_WITHIN_S = 240.0
_QUICK = BatchPatience(gather=0.1, look=0.5, ask=10.0, ask_soon=2.0, doubt=1.5, again=1.0, looks_a_minute=1000)


class _Witness(Here):
    """A way to Slurm that remembers the calls of `sbatch`, and their answers."""

    def __init__(self, env: Mapping[str, str]) -> None:
        super().__init__(env)
        self.calls: list[Question[Any]] = []
        self.answers: list[object] = []

    async def ask(self, question: Question[T]) -> T:
        if question.argv[0] != "sbatch":
            return await super().ask(question)
        self.calls.append(question)
        answer = await super().ask(question)
        self.answers.append(answer)
        return answer


@dataclass(slots=True)
class _Freezes(Trials):
    """Submissions that meet a frozen controller. A freeze goes on for one of `lengths_s` after the last of them."""

    slurm: SlurmServer
    rng: Random
    patience: BatchPatience
    lengths_s: tuple[float, ...]

    async def go_through(self, trials: int) -> None:
        async with aside(self.slurm):
            for n, done in enumerate(range(0, trials, _IN_A_FREEZE)):
                await self._freeze(min(_IN_A_FREEZE, trials - done), self.lengths_s[n % len(self.lengths_s)])

    async def _freeze(self, sites: int, length_s: float) -> None:
        ways = [_Witness(self.slurm.env) for _ in range(sites)]
        await asyncio.to_thread(self.slurm.controller.freeze)
        trials = asyncio.gather(*map(self._trial, ways))
        await until(lambda: all(way.calls for way in ways), within_s=_END_WITHIN_S)
        await asyncio.sleep(length_s)
        self.slurm.controller.thaw()
        ended = await trials
        try:  # the folders stay until then: a copy that finds none does not try the lock
            await until(self._queued, lambda jobs: not jobs, within_s=_END_WITHIN_S)
        except TimeoutError as error:
            self.wrong(f"jobs are left in Slurm: {error}", "stuck")
        for target, started in filter(None, ended):
            await target.forget(started)

    async def _queued(self) -> list[str]:
        await asyncio.sleep(0.5)
        return (await asyncio.to_thread(self.slurm.run, "squeue", "-h", "-o", "%i")).split()

    async def _trial(self, way: _Witness) -> tuple[BatchTarget, Started] | None:
        """Let a new site submit one job, and see it to its end."""
        run = RunId(f"{self.rng.getrandbits(64):016x}")
        site = BatchSite(self.slurm.folder / "sites" / run, self.history.path, self.slurm.env, run, (0.0,))
        site.folder.mkdir(parents=True)
        target, number = BatchTarget(site.folder / "attempts", Slurm(), way, self.patience), self.begins("freeze", run)
        try:
            async with asyncio.timeout(_END_WITHIN_S):
                started = await start_attempt(target, site, 0)
                if number % _COPY_EVERY == 0:
                    await Here(site.env).ask(way.calls[-1])
                    self.count("copies_by_hand")
                end = await tell_end(target, site, started)
        except TimeoutError:
            self.wrong(f"{run}: not over after {_END_WITHIN_S:g} s", "lost")
            return None
        self.history.look()
        if isinstance(end, Lost) or end.exit_code or all(line["run"] != run for line in self.history.starts):
            self.wrong(f"{run}: its job has not run to its end: {end}", "lost")
        happened = {
            "frozen_submissions": True, "frozen_with_default_waits": self.patience == AS_USUAL,
            "frozen_in_doubt": isinstance(way.answers[0], Doubt), "frozen_and_repeated": len(way.calls) > 1,
        }  # fmt: skip
        self.count(*(name for name, has in happened.items() if has))
        self.over("freeze", run, number)
        return target, started


class _Strikes(Takeovers):
    """Kills of keepers and cuts of their connections, each aimed at the jobs of a new run."""

    async def at_site(self, site: int, faults: Iterator[str]) -> None:
        """Make faults at one site until none is left; the sites share them."""
        async with self.crew.client() as client:
            try:
                for fault in faults:
                    while not await self._strike(client, site, fault):
                        self.count("moments_missed")
            except TimeoutError as error:
                self.wrong(f"{self.crew.name_of(site)}: {error}", "stuck")

    async def _strike(self, client: AsyncClient, site: int, fault: str) -> bool:
        """Make one trial; return False if the moment for it has passed."""
        crew, place = self.crew, self.crew.place_of(site)
        await self.man(site)
        earlier = set(place.glob("batches/wr*"))
        job = {"target": crew.name_of(site)}
        run = await self.submit(client, {f"t{n}": {"job": self.job("sleep 1;") | job} for n in range(2)})
        moment = self.rng.choice((f"attempts/{run}-*", "batches/wr*", f"attempts/{run}-*/owner"))
        await until(lambda: set(place.glob(moment)) - earlier, within_s=_END_WITHIN_S)
        await asyncio.sleep(self.rng.choice((0.0, self.rng.uniform(0, 0.3))))
        keeper = await crew.keeper(site)
        if not (attempts := _open_attempts(place, run)):
            return False
        if not any(crew.stands_by(n) for n in range(site, crew.size, crew.sites) if n != keeper):
            return False  # the cut before has led to a take-over, so nobody is left for another one
        phase = "running" if any((one / "owner").exists() for one in attempts) else "submitting"
        number = self.begins(fault, f"host-{keeper}", run=run, phase=phase)
        await (self._kill(site, keeper) if fault == "keeper_kills" else self._cut(keeper))
        self.count(fault, f"{fault}_while_{phase}")
        async with asyncio.timeout(_END_WITHIN_S):
            while _open_attempts(place, run):  # noqa: ASYNC110 - other processes write these files
                await asyncio.sleep(0.3)
        self.over(fault, f"host-{keeper}", number)
        return True

    async def man(self, site: int) -> None:
        """Let a site have a keeper, and a worker that stands by."""
        await until(lambda: self._is_manned(site), within_s=_END_WITHIN_S)

    async def _is_manned(self, site: int) -> bool:
        """Start the workers of a site that have ended; tell whether one stands by beside its keeper."""
        workers = range(site, self.crew.size, self.crew.sites)
        for n in workers:
            self.crew.start(n)
        await asyncio.sleep(0.2)
        keeper = self.crew.said(site).get("host")
        return keeper is not None and any(self.crew.stands_by(n) for n in workers if f"host-{n}" != keeper)

    async def _kill(self, site: int, keeper: int) -> None:
        began_s = now_s()
        self.crew.kill(keeper, with_its_disk=self.rng.random() < 0.5)
        await self.crew.keeper(site, but=keeper)
        self.figure("taken over after", now_s() - began_s, target=f"host-{keeper}", limit=LEASE_S + 10)
        self.crew.start(keeper)

    async def _cut(self, keeper: int) -> None:
        """Break the connection: at once, or after some answers were lost."""
        way = self.crew.ways[keeper]
        way.cut("back")
        await asyncio.sleep(self.rng.choice((0.0, self.rng.uniform(0, 2))))
        way.reset()
        way.heal()


def _open_attempts(place: Path, run: str) -> list[Path]:
    return [one for one in place.glob(f"attempts/{run}-*") if not (one / "end.json").exists()]


async def _strike_keepers(folder: Path, history: History, rng: Random, cuts: int) -> None:
    slurm, sites = SlurmServer(folder / "slurm", cpus=64), min(_KEPT_SITES, 3 * cuts)
    faults = iter(("keeper_kills", "keeper_kills", "ssh_cuts") * cuts)
    async with aside(slurm), Crew(folder, 2 * sites, slurm, sites) as crew:
        strikes = _Strikes(history=history, crew=crew, rng=rng)
        await asyncio.gather(*map(strikes.man, range(sites)))
        await asyncio.gather(*(strikes.at_site(site, faults) for site in range(sites)))
        await strikes.audit(crew.fleet, _END_WITHIN_S)
    for sentence in twice(history.path):
        strikes.wrong(sentence, "doubled")


async def carry_out(folder: Path, options: Options) -> Verdict:
    """Carry the campaign out below a folder, and judge its history."""
    folder.mkdir(parents=True, exist_ok=True)
    folder.chmod(0o755)
    history = History(folder / "history.jsonl")
    history.note("campaign", name="doubles", seed=options.seed)
    cuts, begun = math.ceil((options.trials or (13 if options.short else 1300)) / 13), time.monotonic()
    rngs, as_usual = [Random(f"doubles {options.seed} {n}") for n in range(3)], math.ceil(cuts / 5)
    # With more at a time, a small host cannot launch them within that time-out, and Slurm holds them.
    hasty = SlurmServer(folder / "quick", cpus=12, more={"MessageTimeout": 2, "MinJobAge": 2})
    quick = _Freezes(hasty, rngs[0], _QUICK, (3.0, 5.0, 2.0, 4.0, 1.0), history=history)
    usual = _Freezes(SlurmServer(folder / "usual", cpus=64), rngs[1], AS_USUAL, (25.0,), history=history)
    with Hosts():
        await asyncio.gather(usual.go_through(as_usual), quick.go_through(10 * cuts - as_usual))
        await _strike_keepers(folder, history, rngs[2], cuts)
    history.note("ended", faults=13 * cuts, seconds=round(time.monotonic() - begun, 1))
    return check(history.path)
