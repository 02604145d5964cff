"""`batch`: jobs by Slurm, whose workers die, and whose controller freezes, dies, and loses answers.

Each trial has a site of its own with a few attempts, and up to three lives of its worker, in processes of their own,
often at the same time. People submit batches a second time meanwhile, and cancel jobs by hand. Then a last life hears
how each attempt ended, and forgets all of them.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, TypeVar

from tests.chaos.campaign import Options
from tests.support.history.checker import check
from tests.support.history.log import SHELL_START, History, note, read
from tests.support.history.recorder import Trials
from tests.support.history.report import Verdict
from tests.support.servers.process import aside
from tests.support.servers.slurm import SlurmServer
from tests.support.servers.virtual_hosts import Hosts
from tests.support.waiting import until
from warrener.core.ids import AttemptRef, RunId
from warrener.runtime.logs import configure_logs
from warrener.targets.base import CannotTell, Ended, Job, Lost, Seen, Started
from warrener.targets.batch.base import Answer, Question
from warrener.targets.batch.command_runner import Here
from warrener.targets.batch.slurm import Slurm
from warrener.targets.batch.store import BatchFolders
from warrener.targets.batch.submitter import BatchPatience
from warrener.targets.batch.target import BatchTarget

T = TypeVar("T")

WHAT = "jobs by Slurm: workers die, its controller freezes and dies, answers are lost"
MINUTES = 10.0
_AT_ONCE = 4
_END_WITHIN_S = 90.0
_REQUEUE_S = 15
"""A killed controller puts jobs back whose launch it has lost. Slurm's usual two minutes would outlast a trial."""
_QUICK = BatchPatience(
    gather=0.1, look=0.2, ask=1.0, ask_soon=0.3, settle=5.0, doubt=0.7, again=0.5, looks_a_minute=1000,
    acts_a_second=50,
)  # fmt: skip
_PROCESSES = multiprocessing.get_context("forkserver")


@dataclass(frozen=True, slots=True)
class BatchSite:
    """A site with its attempts; attempt n runs for `lengths_s[n]`, and exits with n."""

    folder: Path
    history: Path
    env: Mapping[str, str]
    run: RunId
    lengths_s: tuple[float, ...]

    def target(self, reach: Here | None = None) -> BatchTarget:
        return BatchTarget(self.folder / "attempts", Slurm(), reach or Here(self.env), _QUICK, heeds_s=0.2)

    def ref(self, n: int) -> AttemptRef:
        return AttemptRef(self.run, n, 1)

    def job(self, n: int) -> Job:
        env = {
            "PATH": "/usr/bin:/bin", "HISTORY": str(self.history),
            "WARRENER_RUN": self.run, "WARRENER_TASK": str(n), "WARRENER_ATTEMPT": "1",
        }  # fmt: skip
        script = f"{SHELL_START} sleep {self.lengths_s[n]:.2f}; note end; exit {n}"
        hidden = {"PASSWORD": "canary"} if n % 3 == 0 else {}
        return Job(argv=("/bin/sh", "-c", script), folder=self.folder / "run", env=env, secrets=hidden)


class _Unreliable(Here):
    """A way on which answers are lost, before or after the question had its effect."""

    def __init__(self, env: Mapping[str, str], rng: Random) -> None:
        super().__init__(env)
        self._rng = rng

    async def ask(self, question: Question[T]) -> T:
        chance = self._rng.random()
        if chance > 0.2:
            return await super().ask(question)
        if chance > 0.1:
            await super().ask(question)
        return question.read(Answer(None))


def _live(site: BatchSite, seed: str, cancels: frozenset[int]) -> None:
    """Be one life of the worker: start all attempts, cancel some, and write down how they end."""
    rng = Random(seed)

    async def one(target: BatchTarget, n: int) -> None:
        started = await start_attempt(target, site, n)
        if n in cancels:
            await asyncio.sleep(rng.uniform(0, 3))
            await target.end(started, "cancelled")
        await tell_end(target, site, started)

    async def all_of_them() -> None:
        target = site.target(_Unreliable(site.env, rng))
        await asyncio.gather(*(one(target, n) for n in range(len(site.lengths_s))))

    configure_logs("error")
    asyncio.run(all_of_them())


async def start_attempt(target: BatchTarget, site: BatchSite, n: int) -> Started:
    """Start an attempt as soon as its target takes it."""
    while True:
        begun = await target.start(site.ref(n), site.job(n), note="note")
        if isinstance(begun, Started):
            return begun
        await asyncio.sleep(begun.again_s)


async def tell_end(target: BatchTarget, site: BatchSite, started: Started) -> Ended | Lost:
    """Wait for the end of an attempt, and write it down."""
    while isinstance(state := (await target.look([started], 5))[started.ref], Seen | CannotTell):
        pass
    note(site.history, "told", run=site.run, task=started.ref.n, said=_said(state))
    return state


def _said(state: Ended | Lost) -> list[Any]:
    return ["lost", state.why] if isinstance(state, Lost) else [state.exit_code, state.stopped, state.error]


@dataclass(slots=True)
class _Campaign(Trials):
    slurm: SlurmServer
    folder: Path
    rng: Random
    deaths: int = 0
    """How often the controller was killed: it may forget what it took a moment before."""
    sites: list[BatchSite] = field(default_factory=list)

    async def trial(self, seed: str) -> None:
        rng = Random(seed)
        lengths_s = tuple(rng.choice((0.0, 0.5, rng.uniform(0, 5))) for _ in range(rng.randint(1, 6)))
        run = RunId("".join(rng.choices("0123456789abcdef", k=16)))
        site = BatchSite(self.folder / "sites" / run, self.history.path, self.slurm.env, run, lengths_s)
        cancels = frozenset(n for n in range(len(lengths_s)) if rng.random() < 0.15)
        by_hand = rng.random() < 0.2
        site.folder.mkdir(parents=True)
        self.sites.append(site)
        number, deaths = self.begins("lives", run, cancels=sorted(cancels), by_hand=by_hand), self.deaths
        people = [asyncio.create_task(self._submit_again(site, rng))] if rng.random() < 0.5 else []
        people += [asyncio.create_task(self._cancel_by_hand(site, rng))] if by_hand else []
        await self._lives(site, rng, cancels)
        try:
            async with asyncio.timeout(_END_WITHIN_S):
                await self._last_life(site)
            await asyncio.gather(*people)
            await self._judge(site, cancels, by_hand=by_hand, forgetful=self.deaths > deaths)
        except TimeoutError:
            self.wrong(f"{run}: not over after {_END_WITHIN_S:g} s", "stuck")
        finally:
            for person in people:
                person.cancel()
        self.over("lives", run, number)

    async def _lives(self, site: BatchSite, rng: Random, cancels: frozenset[int]) -> None:
        """Let lives begin, one after the other or at the same time, and kill each at a random moment."""

        async def one(number: int) -> None:
            await asyncio.sleep(rng.uniform(0, 3))
            process = _PROCESSES.Process(target=_live, args=(site, f"{site.run} {number}", cancels), daemon=True)
            process.start()
            await asyncio.to_thread(process.join, rng.uniform(0.2, 6))
            process.kill()
            await asyncio.to_thread(process.join)

        await asyncio.gather(*(one(number) for number in range(rng.randint(1, 3))))

    async def _last_life(self, site: BatchSite) -> None:
        target = site.target()
        await target.found()
        started = await asyncio.gather(*(start_attempt(target, site, n) for n in range(len(site.lengths_s))))
        await asyncio.gather(*(tell_end(target, site, one) for one in started))
        for one in started:
            await target.forget(one)

    async def _submit_again(self, site: BatchSite, rng: Random) -> None:
        """Submit the first batch that appears once more, as a person or a lost answer does."""
        await until((site.folder / "batches").exists)
        for kept in await until(lambda: list(BatchFolders(site.folder / "batches").all())):
            await asyncio.sleep(rng.uniform(0, 2))
            await Here(site.env).ask(Slurm().submit(kept.batch))

    async def _cancel_by_hand(self, site: BatchSite, rng: Random) -> None:
        await asyncio.sleep(rng.uniform(0.5, 5))
        rows = await Here(site.env).ask(Slurm().look())
        names = {kept.batch.name for kept in BatchFolders(site.folder / "batches").all()}
        if not isinstance(rows, CannotTell) and (ours := [row for row in rows if row.member.batch in names]):
            row = rng.choice(ours)
            await Here(site.env).ask(Slurm().cancel(row.batch_id, [row.member.place]))

    async def _judge(self, site: BatchSite, cancels: frozenset[int], *, by_hand: bool, forgetful: bool) -> None:
        lines = [line for line in read(self.history.path) if line.get("run") == site.run]
        for n in range(len(site.lengths_s)):
            starts = sum(line["what"] == "start" and line["task"] == str(n) for line in lines)
            ends = [line["said"] for line in lines if line["what"] == "told" and line["task"] == n]
            if why := _wrong(n, starts, ends, may_end=n in cancels or by_hand or forgetful):
                self.wrong(f"{site.run}, attempt {n}: {why}")
        # What a life was writing when it was killed is cleared away after an hour.
        left = [str(path) for path in (site.folder / "attempts").glob("[!.]*")]
        left += [str(path) for path in (site.folder / "batches").glob("wr*")]
        if left:
            self.wrong(f"{site.run}: left behind: {', '.join(left)}")

    async def break_controller(self, trials: asyncio.Future[Any]) -> None:
        """Freeze the controller, or kill it and start it again, until the trials are over; it works in the end."""
        while not trials.done():
            await asyncio.sleep(self.rng.uniform(1, 8))
            if self.rng.random() < 0.7:
                number = self.begins("freeze", "slurmctld")
                await asyncio.to_thread(self.slurm.controller.freeze)
                await asyncio.sleep(self.rng.choice((0.5, 2, 3, 5)))
                self.slurm.controller.thaw()
                self.history.note("thawed", trial=number)
            else:
                self.begins("kill", "slurmctld")
                self.deaths += 1
                await asyncio.to_thread(self.slurm.controller.kill)
                await asyncio.sleep(self.rng.uniform(0, 3))
                await asyncio.to_thread(self.slurm.start_controller)
            await _resume_node(self.slurm.env)


async def _resume_node(env: Mapping[str, str]) -> None:
    """Put the node back into service: a controller that forgot jobs gives their numbers again, and then drains it."""
    back = ("scontrol", "update", "NodeName=n1", "State=RESUME")
    await Here(env).ask(Question(back, lambda answer: answer, within_s=5))


def _wrong(n: int, starts: int, ends: list[list[Any]], *, may_end: bool) -> str:
    """Say what is wrong with what was told of an attempt; empty if nothing is."""
    if any(end[0] != ends[0][0] for end in ends):
        return f"its end was told in different ways: {ends}"
    told = ends[0]
    if told == [n, None, None]:
        return "" if starts == 1 else f"it ended, and ran {starts} times"
    return "" if (may_end or told[0] == "lost") and starts <= 1 else f"it ran {starts} times, and was told as {told}"


async def carry_out(folder: Path, options: Options) -> Verdict:
    """Carry the campaign out below a folder, and judge its history."""
    folder.mkdir(parents=True, exist_ok=True)
    folder.chmod(0o755)
    history = History(folder / "history.jsonl")
    history.note("campaign", name="batch", seed=options.seed)
    _PROCESSES.set_forkserver_preload([__name__])
    slurm = SlurmServer(folder / "slurm", cpus=64, more={"MessageTimeout": 2}, requeue_s=_REQUEUE_S)
    rng, left = Random(f"batch {options.seed}"), iter(range(options.trials or (8 if options.short else 200)))
    begun = time.monotonic()
    with Hosts():
        async with aside(slurm):
            campaign = _Campaign(slurm=slurm, folder=folder, rng=rng, history=history)

            async def some() -> None:
                for number in left:
                    await campaign.trial(f"{options.seed} {number}")

            trials = asyncio.gather(*(some() for _ in range(_AT_ONCE)))
            await asyncio.gather(trials, campaign.break_controller(trials))
            await _look_for_the_rest(campaign)
        history.note("ended", faults=campaign.number, seconds=round(time.monotonic() - begun, 1))
    return check(history.path)


async def _look_for_the_rest(campaign: _Campaign) -> None:
    """Wait until no job of the trials waits in Slurm, and no process is left.

    A controller that was killed may say of a job that has ended that it runs, for minutes. It may also queue such
    a job again; the worker cancels it when it has its next job.
    """
    sites = str(campaign.folder / "sites").encode()

    async def rest() -> list[str]:
        rows = await Here(campaign.slurm.env).ask(Slurm().look())
        if isinstance(rows, CannotTell):
            return [rows.why]
        waiting = [row for row in rows if row.phase in ("waiting", "held")]
        for site in campaign.sites:
            submitted = dict(BatchFolders(site.folder / "batches").recent_ids())
            if any(row.member.batch in submitted for row in waiting):
                await _next_job(site)
        return [row.id for row in waiting] + await asyncio.to_thread(_processes, sites)

    try:
        await until(rest, lambda found: not found, within_s=60)
    except TimeoutError as error:
        campaign.wrong(f"left behind: {error}", "stuck")


async def _next_job(site: BatchSite) -> None:
    """Let a new life of a worker do one more job: only with a job does it ask Slurm."""
    target, ref = site.target(), site.ref(len(site.lengths_s))
    job = Job(argv=("/bin/true",), folder=site.folder / "run", env={})

    async def is_over(started: Started) -> bool:
        await _resume_node(site.env)
        return isinstance((await target.look([started], 5))[ref], Ended | Lost)

    if isinstance(started := await target.start(ref, job, note="note"), Started):
        await until(lambda: is_over(started))
        await target.forget(started)


def _processes(mark: bytes) -> list[str]:
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            line = (entry / "cmdline").read_bytes()
            if mark in line + (entry / "environ").read_bytes() and int(entry.name) != os.getpid():
                found.append(line.replace(b"\0", b" ").decode(errors="replace"))
        except OSError:
            continue
    return found
