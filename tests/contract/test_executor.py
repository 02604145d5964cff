"""What every performer promises a worker, that of each kind and those of the simulation alike."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.simulation import executors
from tests.simulation.loop import SimLoop
from tests.simulation.trace import Trace
from tests.support.waiting import until
from tests.support.web_server import Page, WebServer
from tests.support.worker_harness import Owner
from warrener import Worker
from warrener.core.errors import TaskFailed
from warrener.core.ids import BootId, WorkerName
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.environments.venv import VenvEnvironment
from warrener.fs.site import Site
from warrener.targets.local import LocalTarget
from warrener.transfers.factory import open_transfers
from warrener.worker.executor import Assignment, KeepsLogs, Light, Outliving, Performer
from warrener.worker.functions.thread_pool import CallThreads
from warrener.worker.functions.worker import CallPerformer
from warrener_services.data_staging.executor import StagePerformer
from warrener_services.env_setup.executor import EnvPerformer
from warrener_services.job_submission.executor import JobPerformer

Section = dict[str, Json]


@dataclass
class Place:
    """A performer; work for it that ends well, that fails, and that does not end; and whether the last is at work."""

    site: Site
    again: Callable[[], Performer]
    """The performer of another life of the worker."""
    well: Section
    fails: Section
    endless: Section
    busy: Callable[[], bool]
    play: Callable[[Coroutine[Any, Any, None]], None] = asyncio.run
    ends: Callable[[], object] = lambda: None
    printed: list[str] = field(default_factory=list)

    def assignment(self, body: Section, **more: Any) -> Assignment:
        order = Owner().make(kind=self.again().kind, body=body, **more)
        log = lambda _stream, text, _missing=0: self.printed.append(text)  # noqa: E731
        return Assignment(order, self.site, "0" * 32, BootId("b"), None, log)

    async def begun(self, performer: Performer) -> tuple[Assignment, asyncio.Task[Json]]:
        """Begin what does not end, and wait until it is at work."""
        assignment = self.assignment(self.endless)
        performing = asyncio.ensure_future(performer.perform(assignment))
        await until(lambda: self.busy() or performing.done())
        assert self.busy(), performing
        return assignment, performing

    async def rests(self, assignment: Assignment) -> None:
        """See that no work is left, but for a thread that is told of; a killed process takes a moment to go."""
        if assignment.runs_on is None:
            await until(lambda: not self.busy(), within_s=2)


# ── the places ───────────────────────────────────────────────────────────────────────────────────────────────────


def jobs(folder: Path) -> Iterator[Place]:
    site, secrets, pid = Site("here", folder / "site"), folder / "secrets", folder / "pid"
    secrets.mkdir()

    def again() -> JobPerformer:
        target = LocalTarget(site.attempts)
        return JobPerformer(target, secrets, site=site, worker=WorkerName("w"))

    def shell(script: str) -> Section:
        return {"argv": ["/bin/sh", "-c", script]}

    endless = shell(f"echo $$ >{pid}.new; mv {pid}.new {pid}; exec sleep 600")
    yield Place(
        site, again, shell('echo 7 >"$WARRENER_OUTPUT"'), shell("exit 3"), endless,
        busy=lambda: pid.exists() and _lives(int(pid.read_text())),
    )  # fmt: skip


def calls(_folder: Path, *, blocks: bool) -> Iterator[Place]:
    worker, at_work, may_end = Worker("tried"), threading.Event(), threading.Event()

    @worker.function
    def well() -> int:
        return 7

    @worker.function
    def fails() -> None:
        raise ValueError("no")

    @worker.function
    async def waits() -> None:
        at_work.set()
        try:
            await asyncio.sleep(600)
        finally:
            at_work.clear()

    @worker.function
    def holds() -> None:
        at_work.set()
        may_end.wait(60)
        at_work.clear()

    threads, made = CallThreads(2), list[CallPerformer]()

    def again() -> CallPerformer:
        made.append(CallPerformer(worker, threads))
        return made[-1]

    def end() -> None:
        may_end.set()
        for performer in made:
            performer.close()
        threads.shutdown()

    names = ("well", "fails", "holds" if blocks else "waits")
    bodies: list[Section] = [{"function": f"tried.{name}", "args": {}} for name in names]
    yield Place(Site("here", Path()), again, *bodies, busy=at_work.is_set, ends=end)


def staging(folder: Path) -> Iterator[Place]:
    site = Site("here", folder / "site")
    with WebServer().running() as web:
        web.pages |= {"/a": Page(b"a"), "/slow": Page(b"x" * 4_000_000, stalls=True)}
        items: list[Section] = [{"items": [{"from": web.url(path), "to": "x"}]} for path in ("/a", "/none", "/slow")]
        arriving = site.root / "runs"
        yield Place(
            site, lambda: StagePerformer(open_transfers(site, hosts=("127.0.0.1",))), *items,
            busy=lambda: any(one.is_file() for one in arriving.rglob("*")),
        )  # fmt: skip


def environments(folder: Path) -> Iterator[Place]:
    site, pid = Site("here", folder / "site"), folder / "pid"
    for name, build in {
        "slow": f"import os, time; open({str(pid)!r}, 'w').write(str(os.getpid())); time.sleep(600)",
        "broken": "raise SystemExit('it cannot be built')",
    }.items():
        (folder / name).mkdir()
        (folder / name / "setup.py").write_text(build)
    environment = VenvEnvironment(folder / "envs", environ=dict(os.environ))
    wanted: list[Section] = [
        {"requirements": some} for some in ([], [f"broken @ file://{folder}/broken"], [f"slow @ file://{folder}/slow"])
    ]
    yield Place(
        site, lambda: EnvPerformer({"venv": environment}), *wanted,
        busy=lambda: pid.exists() and pid.read_text() != "" and _lives(int(pid.read_text())),
    )  # fmt: skip


ACTS = {
    "well": executors.Act(0.5, "well", 0.1),
    "fails": executors.Act(0.5, "exit", 0.1),
    "endless": executors.Act(1e6, "hang", 0.1),
}


def simulated(_folder: Path, *, kind: Kind) -> Iterator[Place]:
    loop = SimLoop(Random(1))
    trace = Trace(loop.time)
    ledger, site = executors.Ledger(loop, trace), Site("here", Path())
    runners = executors.Runners("w", loop, ledger, Random(1))

    def again() -> Performer:
        if kind is Kind.JOB:
            return executors.JobPerformer(runners, site, loop, Random(1))
        return executors.InsidePerformer(kind, "w", ledger, Random(1))

    bodies: list[Section] = [{"does": name} for name in ACTS]
    yield Place(site, again, *bodies, busy=lambda: bool(ledger.doing), play=loop.run_until_complete, ends=loop.close)


PLACES: dict[str, Callable[[Path], Iterator[Place]]] = {
    "jobs": jobs,
    "calls": lambda folder: calls(folder, blocks=False),
    "calls that block": lambda folder: calls(folder, blocks=True),
    "staging": staging,
    "environments": environments,
    "simulated jobs": lambda folder: simulated(folder, kind=Kind.JOB),
    "simulated calls": lambda folder: simulated(folder, kind=Kind.CALL),
}


def _lives(pid: int) -> bool:
    try:
        return "\nState:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


@pytest.fixture(params=PLACES)
def place(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Place]:
    monkeypatch.setattr(executors.Act, "draw", lambda _rng, order: ACTS[order.body["does"]])
    for place in PLACES[request.param](tmp_path):
        yield place
        place.ends()


# ── the promises ─────────────────────────────────────────────────────────────────────────────────────────────────


def test_work_that_is_done_has_an_output_also_when_it_is_done_again(place: Place) -> None:
    async def scenario() -> None:
        assignment = place.assignment(place.well)
        for _ in range(2):  # as after a crash, or a redelivery
            assert await place.again().perform(assignment) is not None

    place.play(scenario())


@pytest.mark.parametrize("place", ["jobs", "staging"], indirect=True)
def test_the_work_of_another_project_is_in_that_projects_folder(place: Place) -> None:
    assignment = place.assignment(place.well, project="physics")
    place.play(place.again().perform(assignment))
    runs = place.site.root / "runs"
    assert [*runs.glob("*"), *runs.glob("*/*")] == [runs / "physics", runs / "physics" / assignment.order.run]


def test_work_that_fails_is_a_failure_of_the_task(place: Place) -> None:
    async def scenario() -> None:
        with pytest.raises((TaskFailed, ValueError)):  # what a function raises is told as it is
            await place.again().perform(place.assignment(place.fails))

    place.play(scenario())


def test_nothing_is_left_of_work_that_was_stopped(place: Place) -> None:
    async def scenario() -> None:
        assignment, performing = await place.begun(place.again())
        assignment.stop = "cancelled"
        performing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await performing
        await place.rests(assignment)

    place.play(scenario())


@pytest.mark.parametrize("after_s", [0, 0.1], ids=["stopped at once", "stopped later"])
def test_only_what_can_outlive_a_worker_is_left_by_one_that_stops(place: Place, after_s: float) -> None:
    async def scenario() -> None:
        performer = place.again()
        assignment, performing = await place.begun(performer)
        performing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await performing
        later = place.again()
        left = await later.recover() if isinstance(later, Outliving) else ()
        if not left:
            await place.rests(assignment)
            return
        assert place.busy()
        (again,) = left
        assert (again.ref, again.token, again.boot) == (assignment.ref, assignment.token, assignment.boot)
        again.stop = "cancelled"
        joined = asyncio.ensure_future(later.perform(again))
        await asyncio.sleep(after_s)
        joined.cancel()
        with pytest.raises(asyncio.CancelledError):
            await joined
        await place.rests(again)
        assert isinstance(later, Outliving)
        await later.forget(again.ref)
        assert list(await later.recover()) == []

    place.play(scenario())


def test_light_work_ends_once_and_as_it_would_be_performed(place: Place) -> None:
    async def scenario() -> None:
        performer, ends = place.again(), list[BaseException | None]()
        assignment = place.assignment(place.endless)
        if not isinstance(performer, Light):
            return
        begun = performer.begin(assignment, lambda _, error: ends.append(error))
        if begun is None:
            assert not place.busy()  # it must be performed
            return
        await until(place.busy)
        begun.cancel()
        await until(lambda: ends)
        await place.rests(assignment)
        assert [type(error) for error in ends] == [asyncio.CancelledError]

    place.play(scenario())


def test_no_whole_log_is_kept_of_work_that_never_began(place: Place) -> None:
    async def scenario() -> None:
        if isinstance(performer := place.again(), KeepsLogs):
            assert await performer.whole_log(place.assignment(place.well).ref, 0) is None

    place.play(scenario())
