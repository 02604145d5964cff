"""An async workflow gives the results of plain asyncio, also after its process has been killed."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client, TaskFailedError

pytestmark = pytest.mark.slow

HEADER = """
import asyncio, concurrent.futures, json, os, sys, threading
from pathlib import Path
from warrener import task, workflow

def log(text):
    with open("../log", "a") as file:
        print(text, file=file)

@task
async def echo(value):
    log(value)
    assert not os.path.exists(f"../break-{value}")
    return value

@task
async def fail(message):
    raise KeyError(message)

@task
async def hang():
    log("hang")
    await asyncio.sleep(300)

@task
def plain(value):
    return value

def crash(name):
    if "WARRENER_TASK" in os.environ and not os.path.exists(f"../killed-{name}"):
        os.system(f"touch ../killed-{name}")
        os.kill(os.getpid(), 9)
"""
PLAIN_ASYNCIO = """
LIMIT = asyncio.Semaphore(2)

@workflow
async def child(value, events):
    async with LIMIT:
        events.append(value)
        return await echo(f"{await echo(value)}2")

@workflow
def plain_child():
    return plain("plain")

async def after(delay_s, events):
    await asyncio.sleep(delay_s)
    events.append(delay_s)

async def guarded(events):
    try:
        await hang()
    except asyncio.CancelledError:
        events.append("cancelled")
        raise
    finally:
        events.append(await echo(f"cleanup{len(events)}"))

@workflow
async def flow():
    seen = [await echo("a"), plain(1), plain_child()]
    events = []
    seen += [await asyncio.gather(*(child(name, events) for name in "bcd")), [*events]]
    order = [await one for one in asyncio.as_completed([child(name, []) for name in "efgh"])]
    plain(order)  # A replay fails unless it has the same order.
    crash("first")
    seen += [sorted(order), [repr(one) for one in await asyncio.gather(fail("x"), echo("i"), return_exceptions=True)]]
    events = []
    await asyncio.gather(*(after(delay_s, events) for delay_s in (0.03, 0.02, 0.01)))
    try:
        await asyncio.wait_for(guarded(events), 0.1)
    except TimeoutError:
        events.append("timeout")
    try:
        async with asyncio.timeout(3600), asyncio.TaskGroup() as group:
            group.create_task(guarded(events))
            group.create_task(fail("y"))
    except* KeyError as errors:
        events.append(repr(errors.exceptions))
    busy = asyncio.create_task(echo("j"))
    while not busy.done():
        await asyncio.sleep(0)
    loop = asyncio.get_running_loop()
    until_s = loop.time() + 0.05
    while loop.time() < until_s:
        plain(0)
    done, _ = await asyncio.wait([asyncio.create_task(echo(name)) for name in "klm"])
    plain([one.result() for one in done])
    crash("second")
    left = asyncio.create_task(guarded([]))
    await asyncio.sleep(0)
    return [*seen, events, busy.result()]

if __name__ == "__main__":
    print(json.dumps(asyncio.run(flow())))
"""
EXPECTED = [
    "a", 1, "plain", ["b2", "c2", "d2"], ["b", "c", "d"], ["e2", "f2", "g2", "h2"], ["KeyError('x')", "'i'"],
    [0.01, 0.02, 0.03, "cancelled", "cleanup4", "timeout", "cancelled", "cleanup7", "(KeyError('y'),)"], "j",
]  # fmt: skip
OWN_FEATURES = """
@workflow
async def twice(value):
    async with asyncio.timeout(3600):
        return await asyncio.gather(echo(value), plain.submit(value))

@workflow
def plain_parent():
    return [echo("c"), echo.map(["d"]), twice("e")]

@workflow
async def flow():
    cancelled = hang.submit()
    cancelled.cancel()
    seen = [type(one).__name__ for one in await asyncio.gather(cancelled, return_exceptions=True)]
    seen += [await echo.map(["a"]), await twice.map(["b"]), plain_parent(), await twice(plain.submit("f"))]
    crash("once")
    return seen

@workflow
async def stopped():
    heartbeat = asyncio.create_task(asyncio.sleep(3600))
    try:
        await asyncio.gather(hang(), twice.submit("a"))
    except asyncio.CancelledError:
        await asyncio.sleep(0.01)
        crash("cleanup")
        await echo(f"cleanup {heartbeat.done()}")
        raise

@workflow
async def chains():
    async def chain(name):
        return await echo(await echo(name) + "2")
    await asyncio.wait_for(asyncio.gather(*map(chain, "abc")), 3600)
    await echo("last")

@workflow
async def rejected():
    async def attempt(start):
        try:
            await start()
        except (RuntimeError, TypeError) as error:
            return str(error)[:70]
    return [await attempt(start) for start in (
        lambda: asyncio.to_thread(print),
        lambda: asyncio.open_connection("localhost", 1),
        lambda: asyncio.create_subprocess_shell("true"),
        lambda: next(asyncio.as_completed({echo(name) for name in "ab"})),
    )]

@workflow
async def stuck():
    await asyncio.wrap_future(concurrent.futures.Future())
"""


@pytest.fixture(scope="module")
def server() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        with terminal.run_up("--slots", "4"):
            yield terminal


@pytest.fixture
def client(server: Terminal, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setenv("WARRENER_STATE", server.environment["WARRENER_STATE"])
    with Client() as opened:
        yield opened


@pytest.fixture
def project(server: Terminal, tmp_path: Path) -> Terminal:
    (directory := tmp_path / "project").mkdir()
    (directory / "flows.py").write_text(HEADER + OWN_FEATURES)
    (tmp_path / "log").touch()
    return Terminal(directory, server.environment)


def start_script(project: Terminal, text: str) -> subprocess.Popen[str]:
    (project.directory / "script.py").write_text(text)
    command = [sys.executable, "script.py"]
    return subprocess.Popen(command, cwd=project.directory, env=project.environment, stdout=subprocess.PIPE, text=True)


def run_script(project: Terminal, text: str) -> object:
    with start_script(project, text) as process:
        return json.loads(process.communicate()[0])


def read_log(project: Terminal) -> list[str]:
    return (project.directory.parent / "log").read_text().splitlines()


def test_workflow_gives_the_result_of_plain_asyncio_although_it_is_killed_twice(project: Terminal) -> None:
    assert run_script(project, HEADER + PLAIN_ASYNCIO) == EXPECTED
    calls = [name for name in read_log(project) if name != "hang"]
    assert (len(calls), len({*calls})) == (23, 23)
    assert sorted(path.name for path in project.directory.parent.glob("killed-*")) == ["killed-first", "killed-second"]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("from warrener import task, workflow", "task = workflow = lambda function: function"),
        ("run(flow())", "run(flow.options(in_process=True)())"),
        ("asyncio.run(flow())", "flow.options(in_process=True).run()"),
    ],
)
def test_result_is_the_same_without_decorators_and_in_process(project: Terminal, old: str, new: str) -> None:
    assert run_script(project, (HEADER + PLAIN_ASYNCIO).replace(old, new)) == EXPECTED


def test_futures_maps_and_plain_workflows_mix_with_await(project: Terminal, client: Client) -> None:
    assert client.submit(f"{project.directory}/flows.py:flow").result(timeout=100) == [
        "CancelledError", ["a"], [["b", "b"]], ["c", ["d"], ["e", "e"]], ["f", "f"],
    ]  # fmt: skip
    assert read_log(project) == [*"abcdef"]


def test_interrupt_cancels_the_function_whose_cleanup_can_await(project: Terminal, client: Client) -> None:
    main = 'if __name__ == "__main__":\n    asyncio.run(stopped())'
    with start_script(project, HEADER + OWN_FEATURES + main) as process:
        wait_until_sync(lambda: {"hang", "a"} == {*read_log(project)}, timeout_s=100)
        process.send_signal(signal.SIGINT)
        assert process.wait(100) == -signal.SIGINT
    assert client.get_run("last").wait(timeout=100).state == "cancelled"
    assert read_log(project)[2:] == ["cleanup False"]


def test_rerun_reuses_concurrent_calls_and_a_dry_run_lists_the_first(project: Terminal, client: Client) -> None:
    assert project.check_output("run", "flows.py:chains", "--dry-run").count("echo") >= 3
    (broken := project.directory.parent / "break-last").touch()
    run = client.submit(f"{project.directory}/flows.py:chains")
    assert run.wait(timeout=100).state == "failed"
    broken.unlink()
    run.rerun()
    run.result(timeout=100)
    assert read_log(project)[6:] == ["last", "last"]


def test_waiting_for_anything_outside_the_history_is_a_clear_error(project: Terminal, client: Client) -> None:
    assert client.submit(f"{project.directory}/flows.py:rejected").result(timeout=100) == [
        "an async workflow function cannot wait for a thread, because a replay ",
        "an async workflow function cannot wait for the network, because a repl",
        "an async workflow function cannot wait for a child process, because a ",
        "in a workflow, asyncio.as_completed needs its coroutines in a list, so",
    ]
    with pytest.raises(TaskFailedError, match=r"would wait forever in line \d+ of stuck\(\)"):
        client.submit(f"{project.directory}/flows.py:stuck").result(timeout=100)
