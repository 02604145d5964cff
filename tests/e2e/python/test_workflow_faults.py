"""Whatever goes wrong in a Python workflow has a clear outcome, and harms no other run."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client, TaskFailedError

pytestmark = pytest.mark.slow

FLOWS = """
import random
import ctypes, glob, itertools, multiprocessing, os, sqlite3, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from pathlib import Path
import numpy
from warrener import File, approve, shell, sleep, task, wait_for, workflow

class Disconnected(OSError):
    def __init__(self):
        super().__init__("lost")
        self.connection = sqlite3.connect(":memory:")

ACTIONS = {
    "lock": threading.Lock,
    "connection": lambda: (_ for _ in ()).throw(Disconnected()),
    "crash": lambda: ctypes.string_at(0),
    "exit": lambda: sys.exit(3),
    "divide": lambda: 1 / 0,
    "hang": lambda: time.sleep(300),
}

@task
def do(action):
    return ACTIONS[action]()

@task
def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

def get_error(function, *args):
    try:
        return function(*args)
    except BaseException as error:
        return type(error).__name__

@workflow
def caught():
    errors = [get_error(do, action) for action in ("lock", "connection", "crash", "exit")]
    errors += [get_error(do, threading.Lock()), get_error(do.options(timeout="1s"), "hang"), get_error(shell, "exit 4")]
    future = do.submit("hang")
    note("started")
    assert future.cancel() is True
    errors += [get_error(future.result), get_error(wait_for, File("absent", timeout="1s"))]
    assert future.cancel() is True
    failed = do.submit("divide")
    failed.exception()
    assert failed.cancel() is False
    return [*errors, approve("Go on?", timeout=1)]

@workflow
def fails(how: str):
    note(time.time_ns() if how == "clock" else how)
    if how == "clock" and not Path("killed").exists():
        Path("killed").touch()
        os.kill(os.getpid(), 9)
    if how == "unawaited":
        do.submit("divide")
    if how == "generator":
        draw.map([new, new])
    if how == "replaced":
        path = shell("echo own > {outputs}", outputs="a.txt")
        os.system(f"echo other > {os.fspath(path)}")
        path.read_text()
    if how == "thread":
        ThreadPoolExecutor(1).submit(note, 1).result()
    if how == "process":
        paths = shell.map("echo {item} > {outputs}", ["a", "b", "c", "d"], outputs="{item}")
        with multiprocessing.get_context("fork").Pool(4) as pool:
            pool.map(note, pool.map(Path.read_text, paths))
        note(1)
    return ACTIONS[how]() if how in ACTIONS else None

random.seed(0)
numpy.random.seed(0)
GENERATORS = [random, numpy.random, own := random.Random(0), new := numpy.random.default_rng(0)]

@task
def draw(n):
    return [generator.random() for generator in GENERATORS]

@workflow
def draws():
    return [draw(0), draw(0), *draw.map([0, 0]), draw.function(0)]

@task
def store(value):
    Path("a.txt").write_text(value)

@workflow
def queries(value: str, overwrites: bool = False):
    made = shell("date +%N > {outputs}", outputs="a.txt" if overwrites else "made.txt")
    store(value)
    hidden = f"{os.getcwd()}/a.txt".replace("/", "@")  # Like a database, it is not seen as an input.
    found = shell("cat $(echo {table} | tr @ /) > {outputs}", table=made if overwrites else hidden, outputs="out")
    return made.read_text(), found.read_text()

@workflow
def endless():
    try:
        for n in itertools.count():
            note(n)
    finally:
        note("cleaned up")

@workflow
def sleeps():
    note(os.getpid())
    sleep("1d")

@workflow
def marks():
    start = time.monotonic()
    note(date.today().year > 2000)
    mark = time.time_ns()
    note("begun")
    if not Path("killed").exists():
        Path("killed").touch()
        os.kill(os.getpid(), 9)
    print("took", time.monotonic() - start)
    return mark

@task
def list_files(directory):
    return sorted(os.listdir(directory))

@workflow
def _get(settings):
    return settings["n"]

@workflow
def overwrites():
    seen, settings, futures = [], {}, []
    for settings["n"] in (3, 1):
        futures.append(_get.submit(settings))
        futures.append(shell.options(needs=futures[-1], env=settings).submit("echo $n > $WARRENER_OUTPUT"))
    for n in (3, 1, 2):
        directory = shell("rm -rf d; mkdir d; cd d; touch $(seq {n})", n=n, outputs="d")
        seen.append(list_files(directory) if n == 1 else sorted(os.listdir("d")))
        parts = shell("mkdir -p p{n}; echo {n} > p{n}/new.txt", n=n, outputs="p{n}/*.txt")
        seen += [shell("cat {inputs} > all", inputs=parts, outputs="all").read_text(), glob.glob(f"p{n}/new*")]
    _, older = shell("echo 1 | tee a b", outputs=["a", "b"])
    both, newer = shell("echo 2 | tee a c", outputs=["a", "c"])
    seen += [newer.read_text(), older.read_text(), both.read_text()]
    shell("rm a; echo 3 > undeclared")
    seen += [both.exists(), os.path.exists("undeclared"), get_error(newer.write_text, "")]
    seen += [future.result() for future in futures]
    note(seen)
    if not Path("killed").exists():
        Path("killed").touch()
        os.kill(os.getpid(), 9)
    return seen
"""


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with (
        tempfile.TemporaryDirectory(prefix="warrener-") as directory,
        Terminal.create(Path(directory)).run_up(),
        Client(f"unix:{directory}/state/gateway.sock") as opened,
    ):
        yield opened


@pytest.fixture
def flows(tmp_path: Path) -> Path:
    (path := tmp_path / "flows.py").write_text(FLOWS)
    return path


def read_notes(flows: Path) -> list[str]:
    return path.read_text().splitlines() if (path := flows.with_name("notes")).exists() else []


def test_workflow_can_catch_every_failure_of_a_call(client: Client, flows: Path) -> None:
    assert client.submit(f"{flows}:caught").result(timeout=100) == [
        "SerializationError", "Disconnected", "TaskFailedError", "SystemExit", "SerializationError", "TimeoutError",
        "CalledProcessError", "CancelledError", "TimeoutError", False,
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("how", "message"),
    [
        ("lock", "the result has the type _thread.lock, which cannot be pickled"),
        ("crash", "killed by SIGSEGV"),
        ("exit", r"flows.py:\d+: SystemExit: 3"),
        ("clock", r"flows.py:\d+: .* does not repeat itself: .* time\.time_ns\(\) would .* warrener\.now\(\)"),
        ("unawaited", "ZeroDivisionError"),
        ("generator", "would draw the same numbers"),
        ("replaced", r"another run or program has replaced a\.txt"),
        ("thread", "cannot make calls from its own threads"),
        ("process", "cannot make calls from its own threads or processes"),
    ],
)
def test_run_fails_with_the_reason_and_repeats_no_call(client: Client, flows: Path, how: str, message: str) -> None:
    with pytest.raises(TaskFailedError, match=message):
        client.submit(f"{flows}:fails", {"how": how}).result(timeout=100)
    assert len(read_notes(flows)) == 1


def test_rerun_continues_a_replay_that_has_stopped_at_the_clock(client: Client, flows: Path) -> None:
    line = FLOWS.splitlines().index("    mark = time.time_ns()") + 1
    run = client.submit(f"{flows}:marks")
    with pytest.raises(TaskFailedError, match=rf"flows.py:{line}: .* warrener\.now\(\)"):
        run.result(timeout=100)
    assert client.get_run(client.rerun(run.id).id).result(timeout=100) > 0
    assert len(read_notes(flows)) == 2


def test_seeded_generators_give_each_call_other_numbers_and_each_run_the_same(client: Client, flows: Path) -> None:
    first, second = (client.submit(f"{flows}:draws").result(timeout=100) for _ in range(2))
    assert first == second
    assert [len({*numbers}) for numbers in zip(*first, strict=True)] == [5] * 4


def test_command_does_not_miss_the_side_effect_of_an_earlier_call(client: Client, flows: Path) -> None:
    first, second = (client.submit(f"{flows}:queries", {"value": value}).result(timeout=100) for value in "12")
    assert (first[0], first[1], second[1]) == (second[0], "1", "2")
    with pytest.raises(TaskFailedError, match=r"store has changed a\.txt"):
        client.submit(f"{flows}:queries", {"value": "3", "overwrites": True}).result(timeout=100)


def test_endless_loop_lets_other_runs_finish_and_cleans_up_when_cancelled(client: Client, flows: Path) -> None:
    run = client.submit(f"{flows}:endless")
    wait_until_sync(lambda: len(read_notes(flows)) > 5)
    assert client.submit({"workflow": "other", "tasks": {"a": {"shell": "true"}}}).wait(100).state == "succeeded"
    run.cancel()
    assert run.wait(timeout=100).state == "cancelled"
    *numbers, last = read_notes(flows)
    assert (numbers, last) == ([*map(str, range(len(numbers)))], "cleaned up")


def test_long_sleep_holds_no_process(client: Client, flows: Path) -> None:
    run = client.submit(f"{flows}:sleeps")
    (pid,) = wait_until_sync(lambda: read_notes(flows))
    wait_until_sync(lambda: not Path(f"/proc/{pid}").exists(), timeout_s=50)
    assert run.status().finished_at is None
    run.cancel()


def test_function_sees_files_and_arguments_as_they_are_at_each_line_also_in_a_replay(
    client: Client, flows: Path
) -> None:
    (left_over := flows.parent / "p1" / "old.txt").parent.mkdir()
    left_over.write_text("from elsewhere")
    assert client.submit(f"{flows}:overwrites").result(timeout=100) == [
        ["1", "2", "3"], "3\n", ["p3/new.txt"], ["1"], "1\n", ["p1/new.txt"], ["1", "2"], "2\n", ["p2/new.txt"],
        "2\n", "1\n", "2\n", False, True, "RuntimeError", 3, 3, 1, 1,
    ]  # fmt: skip
    assert (len(read_notes(flows)), left_over.read_text()) == (1, "from elsewhere")
