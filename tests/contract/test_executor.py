"""Contract tests that every `TaskExecutor` must pass, including those of the simulation."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.simulation import executors
from tests.simulation.loop import SimLoop
from tests.simulation.trace import Trace
from tests.support.function_worker import load_app
from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.transfers import open_transfers
from tests.support.waiting import wait_until
from tests.support.web_server import FakeResponse, WebServer
from tests.support.worker_harness import FakeScheduler
from warrener.config.settings import Settings
from warrener.core.errors import TaskFailedError
from warrener.formats.json_utils import Json
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import InstanceId
from warrener.model.task_kinds import TaskKind
from warrener.worker.environment_executor import EnvironmentTaskExecutor
from warrener.worker.executor import (
    AssignedAttempt,
    LogRetainingExecutor,
    RecoverableExecutor,
    TaskExecutor,
)
from warrener.worker.functions.worker import FunctionCallExecutor, Worker
from warrener.worker.targets import create_provider
from warrener_services.data_staging.executor import StageExecutor
from warrener_services.job_submission.executor import JobExecutor

Spec = dict[str, Json]


@dataclass
class ExecutorTestbed:
    """An executor factory with three task specs: one succeeds, one fails, and one never finishes.

    `busy` returns whether the task that never finishes is currently running.
    """

    site: SiteLayout
    make_executor: Callable[[], TaskExecutor]
    """Creates a new executor, as a restarted worker would."""
    succeeding: Spec
    failing: Spec
    endless: Spec
    busy: Callable[[], bool]
    run: Callable[[Coroutine[Any, Any, None]], None] = asyncio.run
    close: Callable[[], object] = lambda: None
    printed: list[str] = field(default_factory=list)

    def assignment(self, body: Spec, **more: Any) -> AssignedAttempt:
        dispatch = FakeScheduler().make_dispatch(kind=self.make_executor().kind, body=body, **more)
        log = lambda _stream, text, _missing=0: self.printed.append(text)  # noqa: E731
        return AssignedAttempt(dispatch, self.site, "0" * 32, InstanceId("b"), None, log)

    async def start_endless(self, executor: TaskExecutor) -> tuple[AssignedAttempt, asyncio.Task[Json]]:
        """Start the task that never finishes, and wait until it is running."""
        assignment = self.assignment(self.endless)
        execution = asyncio.ensure_future(executor.execute(assignment))
        await wait_until(lambda: self.busy() or execution.done())
        assert self.busy(), execution
        return assignment, execution

    async def wait_until_idle(self, assignment: AssignedAttempt) -> None:
        """Wait until nothing is running, unless the assignment reports a lingering thread.

        A killed process takes a moment to exit.
        """
        if assignment.lingering_thread is None:
            await wait_until(lambda: not self.busy(), timeout_s=2)


# ── testbeds ─────────────────────────────────────────────────────────────────────────────────────────────────────


def jobs(directory: Path) -> Iterator[ExecutorTestbed]:
    site, pid = SiteLayout("local", directory / "site"), directory / "pid"

    def again() -> JobExecutor:
        return JobExecutorHarness(directory).executor

    def shell(script: str) -> Spec:
        return {"argv": ["/bin/sh", "-c", script]}

    endless = shell(f"echo $$ >{pid}.new; mv {pid}.new {pid}; exec sleep 600")
    yield ExecutorTestbed(
        site, again, shell('echo 7 >"$WARRENER_OUTPUT"'), shell("exit 3"), endless,
        busy=lambda: pid.exists() and _is_alive(int(pid.read_text())),
    )  # fmt: skip


APP = """
import asyncio, time
from pathlib import Path
from warrener import task

running = Path(__file__).with_name("running")

@task(worker="tried")
def well(): return 7

@task(worker="tried")
def fails(): raise ValueError("no")

@task(worker="tried")
async def waits():
    running.touch()
    try:
        await asyncio.sleep(600)
    finally:
        running.unlink()

@task(worker="tried")
def holds():
    running.touch()
    time.sleep(600)
"""


@dataclass
class SharedApp:
    """A worker for all tests, with the event loop to which its processes belong."""

    worker: Worker
    runner: asyncio.Runner
    running: Path


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedApp]:
    directory = tmp_path_factory.mktemp("app")
    worker = load_app(directory, APP)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        stack = AsyncExitStack()
        runner.run(stack.enter_async_context(worker.code))
        yield SharedApp(worker, runner, directory / "running")
        runner.run(stack.aclose())


def calls(app: SharedApp, endless: str) -> Iterator[ExecutorTestbed]:
    bodies: list[Spec] = [{"function": f"tried.{name}", "args": {}} for name in ("well", "fails", endless)]
    yield ExecutorTestbed(
        SiteLayout("here", Path()), lambda: FunctionCallExecutor(app.worker), *bodies, busy=app.running.exists,
        run=app.runner.run, close=lambda: app.running.unlink(missing_ok=True),
    )  # fmt: skip


def staging(directory: Path) -> Iterator[ExecutorTestbed]:
    site = SiteLayout("here", directory / "site")
    with WebServer().serve() as web:
        web.pages |= {"/a": FakeResponse(b"a"), "/slow": FakeResponse(b"x" * 4_000_000, stalls=True)}
        items: list[Spec] = [{"items": [{"from": web.url(path), "to": "x"}]} for path in ("/a", "/none", "/slow")]
        arriving = site.root / "runs"
        yield ExecutorTestbed(
            site, lambda: StageExecutor(open_transfers(site, stage_hosts=("127.0.0.1",))), *items,
            busy=lambda: any(path.is_file() for path in arriving.rglob("*")),
        )  # fmt: skip


def environments(directory: Path) -> Iterator[ExecutorTestbed]:
    site, pid = SiteLayout("here", directory / "site"), directory / "pid"
    for name, build in {
        "slow": f"import os, time; open({str(pid)!r}, 'w').write(str(os.getpid())); time.sleep(600)",
        "broken": "raise SystemExit('it cannot be built')",
    }.items():
        (directory / name).mkdir()
        (directory / name / "setup.py").write_text(build)
    specs: list[Spec] = [
        {"pip": some} for some in ([], [f"broken @ file://{directory}/broken"], [f"slow @ file://{directory}/slow"])
    ]
    yield ExecutorTestbed(
        site, lambda: EnvironmentTaskExecutor(create_provider(Settings(site_root=site.root))), *specs,
        busy=lambda: pid.exists() and pid.read_text() != "" and _is_alive(int(pid.read_text())),
    )  # fmt: skip


BEHAVIORS = {
    "well": executors.TaskBehavior(0.5, "success", 0.1),
    "fails": executors.TaskBehavior(0.5, "exit", 0.1),
    "endless": executors.TaskBehavior(1e6, "hang", 0.1),
}


def simulated(_directory: Path, *, kind: TaskKind) -> Iterator[ExecutorTestbed]:
    loop = SimLoop(Random(1))
    trace = Trace(loop.time)
    execution_log, site = executors.ExecutionLog(loop, trace), SiteLayout("here", Path())
    runners = executors.SimJobRunners("w", loop, execution_log, Random(1))

    def again() -> TaskExecutor:
        if kind is TaskKind.JOB:
            return executors.SimJobExecutor(runners, site, loop, Random(1))
        return executors.SimInProcessExecutor(kind, "w", execution_log, Random(1))

    bodies: list[Spec] = [{"does": name} for name in BEHAVIORS]
    yield ExecutorTestbed(
        site, again, *bodies, busy=lambda: bool(execution_log.active), run=loop.run_until_complete, close=loop.close
    )


TESTBEDS: dict[str, Callable[[Path], Iterator[ExecutorTestbed]]] = {
    "jobs": jobs,
    "staging": staging,
    "environments": environments,
    "simulated jobs": lambda directory: simulated(directory, kind=TaskKind.JOB),
    "simulated calls": lambda directory: simulated(directory, kind=TaskKind.CALL),
}
ENDLESS_FUNCTIONS = {"calls": "waits", "calls that block": "holds"}


def _is_alive(pid: int) -> bool:
    try:
        return "\nState:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


@pytest.fixture(params=[*TESTBEDS, *ENDLESS_FUNCTIONS])
def testbed(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[ExecutorTestbed]:
    monkeypatch.setattr(executors.TaskBehavior, "draw", lambda _rng, dispatch: BEHAVIORS[dispatch.body["does"]])
    endless = ENDLESS_FUNCTIONS.get(request.param)
    for place in calls(request.getfixturevalue("app"), endless) if endless else TESTBEDS[request.param](tmp_path):
        yield place
        place.close()


# ── contract ─────────────────────────────────────────────────────────────────────────────────────────────────────


def test_successful_task_returns_output_also_when_repeated(testbed: ExecutorTestbed) -> None:
    async def scenario() -> None:
        assignment = testbed.assignment(testbed.succeeding)
        for _ in range(2):  # The second execution simulates a crash or a redelivery.
            assert await testbed.make_executor().execute(assignment) is not None

    testbed.run(scenario())


@pytest.mark.parametrize("testbed", ["staging"], indirect=True)
def test_task_of_named_project_runs_in_project_directory(testbed: ExecutorTestbed) -> None:
    assignment = testbed.assignment(testbed.succeeding, project="physics")
    testbed.run(testbed.make_executor().execute(assignment))
    runs = testbed.site.root / "runs"
    assert [*runs.glob("*"), *runs.glob("*/*")] == [runs / "physics", runs / "physics" / assignment.dispatch.run]


def test_failing_task_raises_error(testbed: ExecutorTestbed) -> None:
    async def scenario() -> None:
        with pytest.raises(TaskFailedError):
            await testbed.make_executor().execute(testbed.assignment(testbed.failing))

    testbed.run(scenario())


def test_stopped_task_leaves_nothing_running(testbed: ExecutorTestbed) -> None:
    async def scenario() -> None:
        assignment, execution = await testbed.start_endless(testbed.make_executor())
        assignment.stop_reason = "cancelled"
        execution.cancel()
        with pytest.raises(asyncio.CancelledError):
            await execution
        await testbed.wait_until_idle(assignment)

    testbed.run(scenario())


@pytest.mark.parametrize("after_s", [0, 0.1], ids=["stopped at once", "stopped later"])
def test_only_recoverable_tasks_survive_worker_shutdown(testbed: ExecutorTestbed, after_s: float) -> None:
    async def scenario() -> None:
        executor = testbed.make_executor()
        assignment, execution = await testbed.start_endless(executor)
        execution.cancel()
        with pytest.raises(asyncio.CancelledError):
            await execution
        later = testbed.make_executor()
        left = await later.recover() if isinstance(later, RecoverableExecutor) else ()
        if not left:
            await testbed.wait_until_idle(assignment)
            return
        assert testbed.busy()
        (again,) = left
        assert (again.ref, again.token, again.instance_id) == (assignment.ref, assignment.token, assignment.instance_id)
        again.stop_reason = "cancelled"
        joined = asyncio.ensure_future(later.execute(again))
        await asyncio.sleep(after_s)
        joined.cancel()
        with pytest.raises(asyncio.CancelledError):
            await joined
        await testbed.wait_until_idle(again)
        assert isinstance(later, RecoverableExecutor)
        await later.clean_up(again.ref)
        assert list(await later.recover()) == []

    testbed.run(scenario())


def test_full_log_is_none_for_task_that_never_started(testbed: ExecutorTestbed) -> None:
    async def scenario() -> None:
        if isinstance(executor := testbed.make_executor(), LogRetainingExecutor):
            assert await executor.read_full_log(testbed.assignment(testbed.succeeding).ref, 0) is None

    testbed.run(scenario())
