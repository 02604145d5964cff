"""What a workflow function observes while it waits follows from its history, so a replay observes the same."""

from __future__ import annotations

import io
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client, InvalidWorkflowError, TaskFailedError, approve

pytestmark = pytest.mark.slow

FLOWS = """
import concurrent.futures, dataclasses, datetime, os, time, typing
from pathlib import Path
from warrener import approve, as_completed, task, wait, workflow

@task
def hold(name):
    with open("calls", "a") as log:
        print(name, file=log)
    while not os.path.exists(f"go-{name}"):
        time.sleep(0.02)
    return name

@task
def release(name):
    Path(f"go-{name}").touch()

@task
def fail(error):
    raise error

@task
def record(observed):
    pass

def crash_once(observed):
    record(observed)  # The replay fails here unless it has observed the same.
    if not os.path.exists("../killed"):
        os.system("touch ../killed")
        os.kill(os.getpid(), 9)

def get_error(function, *args):
    try:
        return function(*args)
    except Exception as error:
        return type(error).__name__

@workflow
def futures():
    a, b = hold.submit_map(["a", "b"])
    seen = [a.done(), get_error(a.result, 0.05), get_error(a.exception, 0), get_error(a.result, "soon")]
    seen.append([len(part) for part in wait([a, b], timeout=0.05)])
    opener = release.submit("a")
    polls = 0
    while not a.done():  # Not even the call that ends this loop has been sent.
        polls += 1
    seen.append(wait([a, b], "1h", concurrent.futures.FIRST_COMPLETED) == ({a}, {b}))
    ordered = as_completed([b, a], timeout=0.05)
    seen += [next(ordered).result(), get_error(next, ordered)]
    failing = fail.submit(KeyError())
    seen.append(wait([b, failing, opener], return_when="FIRST_EXCEPTION").not_done >= {b})
    seen.append(type(failing.exception("1h")).__name__)
    crash_once([seen, polls])
    release.submit("b")
    return [*seen, b.result("1h"), [one.result() for one in as_completed([a, b], 3600)]]

class Busy(ConnectionError):
    pass

@task(retries={"count": 2, "delay": 0, "on": [ConnectionError], "not_on": [BrokenPipeError]})
def flaky(error):
    with open("calls", "a") as log:
        print(type(error).__name__, file=log)
    raise error

@workflow
def retries():
    seen = [get_error(flaky, error) for error in (Busy(), ValueError(), BrokenPipeError())]
    crash_once(seen)
    flaky(KeyError())

@dataclasses.dataclass
class Release:
    day: datetime.date
    channel: typing.Literal["beta", "stable"] = "beta"

@workflow
def questions():
    first = approve("Publish?", fields={"threshold": float, "comment": str, "copies": typing.Optional[int]})
    crash_once(first)
    second = approve("When?", fields=Release)
    others = [approve("Really?", fields=Release), approve("Still there?", fields=Release, timeout=0.05)]
    return repr([first, second, *others, get_error(lambda: approve("Valid?", fields={"a b": int}))])
"""


@pytest.fixture(scope="module")
def server() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        with terminal.run_up("--slots", "6"):
            yield terminal


@pytest.fixture
def client(server: Terminal, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setenv("WARRENER_STATE", server.environment["WARRENER_STATE"])
    with Client() as opened:
        yield opened


@pytest.fixture
def flows(tmp_path: Path) -> Path:
    (tmp_path / "project").mkdir()
    (path := tmp_path / "project/flows.py").write_text(FLOWS)
    return path


def test_polls_and_timeouts_survive_a_crash_and_stay_out_of_the_task_list(client: Client, flows: Path) -> None:
    run = client.submit(f"{flows}:futures")
    assert run.result(timeout=100) == [
        False, "TimeoutError", "TimeoutError", "ValueError", [0, 2], True, "a", "TimeoutError", True, "KeyError",
        "b", ["a", "b"],
    ]  # fmt: skip
    assert sorted(flows.with_name("calls").read_text().split()) == ["a", "b"]
    assert (flows.parent.parent / "killed").exists()
    assert [task.name for task in run.status().tasks] == [
        "workflow", "hold[a]", "hold[b]", "release", "fail", "record", "release-2",
    ]  # fmt: skip


def test_only_the_listed_exceptions_and_their_subclasses_are_retried(client: Client, flows: Path) -> None:
    with pytest.raises(TaskFailedError) as raised:
        client.submit(f"{flows}:retries").result(timeout=100)
    assert (raised.value.cause, type(raised.value.__cause__)) == ("error", KeyError)
    assert flows.with_name("calls").read_text() == "Busy\nBusy\nBusy\nValueError\nBrokenPipeError\nKeyError\n"


def test_approval_returns_its_fields_with_their_types(server: Terminal, client: Client, flows: Path) -> None:
    run = client.submit(f"{flows}:questions")

    def wait_for_question(name: str) -> None:
        wait_until_sync(lambda: [t for t in run.status().tasks if t.name == name and t.wait_type], timeout_s=60)

    wait_for_question("approve")
    assert "-a threshold=… -a comment=… -a copies=…" in " ".join(server.check_output("why", run.id).split())
    with pytest.raises(InvalidWorkflowError, match=r"(?s)answer.threshold.*answer.comment"):
        client.approve(run.id, "approve", {"threshold": "high"})
    server.check_output("tasks", "approve", f"{run.id}/approve", "-a", "threshold=1", "-a", "comment=1.10")
    wait_for_question("approve-2")
    client.approve(run.id, "approve-2", {"day": "2027-01-04"})
    wait_for_question("approve-3")
    client.approve(run.id, "approve-3", rejected=True)
    assert run.result(timeout=100) == (
        "[{'threshold': 1.0, 'comment': '1.10', 'copies': None}, "
        "Release(day=datetime.date(2027, 1, 4), channel='beta'), None, None, 'ValueError']"
    )


def test_approval_asks_for_its_fields_outside_a_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("y\nhigh\n\n2\n\n"))
    assert approve("Publish?", fields={"threshold": float, "note": str | None}) == {"threshold": 2.0, "note": None}
