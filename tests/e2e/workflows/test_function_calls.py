"""Remote calls to the functions of a user-defined worker, through `warrener up`."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent import futures
from datetime import date
from fractions import Fraction
from importlib import import_module
from itertools import repeat
from pathlib import Path
from typing import Any

import pytest
from pydantic import SecretStr

from tests.support.asyncio_debug import DEBUG_ENV, list_unsafe_calls
from tests.support.sampling import case_count
from tests.support.servers.process import list_descendants
from tests.support.waiting import wait_until, wait_until_sync
from warrener import AsyncClient, Client, TaskFailedError
from warrener.core.errors import (
    ClientClosedError,
    ConflictError,
    FailureCause,
    GatewayUnavailableError,
    InvalidWorkflowError,
    NotFoundError,
)

ROOT = Path(__file__).parents[3]
APP_OPTIONS = ("--app=sums", "--app=images", "--app=flow")
APP = """\
import time
from pathlib import Path

import warrener


@warrener.task(worker="sums")
async def add(a: int, b: int = 0) -> int:
    return a + b


@warrener.task(worker="sums")
def is_hex(password):
    print(password[:24])
    return password.isalnum()


@warrener.task(worker="sums")
def note(name: str, n: int) -> int:
    with open(name, "a") as file:
        file.write(f"{n}\\n")
    return n


@warrener.task(worker="sums")
async def wait_for(name: str) -> str:
    import asyncio
    Path(name + ".begun").touch()
    try:
        while not Path(name).exists():
            await asyncio.sleep(0.02)
    except asyncio.CancelledError:
        Path(name + ".stopped").touch()
        raise
    return name


@warrener.task(worker="sums")
def repeat_back(once, *rest, task=None):
    print("got", once)
    return [once, rest, task]


@warrener.task(worker="sums")
def breaks(how: str):
    raise ValueError(f"no such plot: {how}")


@warrener.task(worker="sums", name="fetch", rate_limit="1/1h", limits="host:{host}", priority=7)
def limited(host: str):
    return host


@warrener.task(worker="sums", once=True, on_lost="fail")
def charge():
    return "charged"
"""
FLOW = """\
import os
from datetime import date
from fractions import Fraction

from pydantic import SecretStr
from warrener import task, workflow


class RefusedError(Exception):
    pass


@task(worker="values")
async def echo(value, /, *rest):
    if value == "refuse":
        raise RefusedError(rest)
    return value


@task(worker="values", isolate=True)
def echo_apart(value):
    if value == "refuse":
        raise RefusedError(())
    return value


@task(worker="values")
def get_pid():
    return os.getpid()


@task(worker="values")
def reverse(secret):
    return SecretStr(secret.get_secret_value()[::-1])


SETTINGS = {"size": 1}


@task(worker="values")
def get_size():
    return SETTINGS["size"]


@task
def make(value):
    return value


def catch(function, *args):
    try:
        function(*args)
    except Exception as error:
        return error


@workflow
def flow():
    values = [(1, {2}), date.max, Fraction(1, 3), b"\\0", "{{ x }}", "secret://a", {"$type": 1}, "x" * 600_000]
    for function in (echo, echo_apart):
        assert function.map(values) == function.map(make.submit_map(values)) == values
        assert make(function.submit(Fraction(1, 3))) == Fraction(1, 3)
        error = catch(function, "refuse")
        assert (type(error), error.args) == (RefusedError, ((),))
        assert make(function.submit([b"x" * 600_000] * 3)) == [b"x" * 600_000] * 3
    assert catch(echo, "refuse", "x" * 600_000).args == (("x" * 600_000,),)
    password = "-".join(["open", "sesame"] * 2)
    assert reverse(SecretStr(password)).get_secret_value() == password[::-1]
    SETTINGS["size"] = 2
    assert "has changed SETTINGS, but the worker values" in str(catch(get_size))
    return get_pid()
"""


class UpProcess:
    """A restartable `warrener up` process that serves `APP` and the example app from the documentation."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.gateway = f"unix:{directory / 'state/gateway.sock'}"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        ours = {name: value for name, value in os.environ.items() if not name.startswith("WARRENER_")} | DEBUG_ENV
        ours["WARRENER_RELEASE_WAIT"] = "0.2s"
        screen = self.directory / "screen"
        with screen.open("wb") as file:
            self._process = subprocess.Popen(
                [Path(sys.executable).with_name("warrener"), "up", "--slots=8", *APP_OPTIONS],
                cwd=self.directory, stdout=file, stderr=subprocess.STDOUT,
                env=ours | {"WARRENER_STATE": str(self.directory / "state"), "WARRENER_LOAD_THROTTLE": "false"},
            )  # fmt: skip
        wait_until_sync(lambda: "Ctrl-C to stop" in screen.read_text(), timeout_s=240)

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def kill(self) -> None:
        assert self._process is not None
        self._process.kill()
        self._process.wait()


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[UpProcess]:
    up = UpProcess(tmp_path_factory.mktemp("calls"))
    guide = (ROOT / "docs/how-to/call-functions.md").read_text()
    (images,) = re.findall(r"^```python\n(from warrener import task\n.*?)^```$", guide, re.MULTILINE | re.DOTALL)
    (up.directory / "images.py").write_text(images)
    (up.directory / "sums.py").write_text(APP)
    (up.directory / "flow.py").write_text(FLOW)
    up.start()
    yield up
    up.kill()
    assert list_unsafe_calls((up.directory / "screen").read_text()) == []


@pytest.fixture
def client(up: UpProcess) -> Iterator[Client]:
    with Client(up.gateway) as client:
        yield client


@pytest.mark.slow
def test_call_returns_function_result(client: Client) -> None:
    assert client.call("sums.add", a=1, b=2).result(60) == 3
    assert client.call("sums.add", a="{{ params.args }}", b="").result(60) == "{{ params.args }}"
    assert client.call("sums.add", a=1, once=True, task={"priority": 9}).result(60) == 1


def test_failed_call_raises_error_with_cause_and_message(client: Client) -> None:
    with pytest.raises(TaskFailedError, match=r"sums\.breaks \(run \w{16}\): ValueError: no such plot: x") as raised:
        client.call("sums.breaks", how="x").result(60)
    assert raised.value.cause is FailureCause.ERROR
    assert repr(raised.value.__cause__) == "ValueError('no such plot: x')"
    with pytest.raises(TaskFailedError, match=r"no function 'sums\.ad'; did you mean sums\.add") as raised:
        client.call("sums.ad", a=1).result(60)
    assert raised.value.cause is FailureCause.REJECTED
    with pytest.raises(TaskFailedError) as raised:
        client.call("sums.wait_for", name="never", task={"timeout": 0.2}).result(60)
    assert raised.value.cause is FailureCause.TIMEOUT
    with pytest.raises(InvalidWorkflowError, match=r"'add' is not a valid function name.*images\.thumbnail"):
        client.call("add", a=1).result(60)


@pytest.fixture
def sums(up: UpProcess, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.syspath_prepend(up.directory)
    return import_module("sums")


def test_calls_are_stored_although_their_caller_is_killed_at_once(client: Client, up: UpProcess) -> None:
    program = """
import os, sys, sums, warrener
client = warrener.Client()
calls = [client.call(sums.note, "killed", n) for n in range(5)]
calls.append(sums.note.delay("killed", 5))
if os.fork():
    os.wait()
else:
    calls = [sums.note.delay("killed", n=6)]
print(*(call.id for call in calls), flush=True)
os.kill(os.getpid(), 9)
"""
    env = os.environ | {"WARRENER_GATEWAY": up.gateway}
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=up.directory, env=env, stdout=subprocess.PIPE, check=False
    )
    assert done.returncode == -9
    assert [client.get_call(call).result(60) for call in done.stdout.decode().split()] == [6, *range(6)]


def test_call_raises_if_it_cannot_be_stored(client: Client, sums: Any, tmp_path: Path) -> None:
    with Client(f"unix:{tmp_path}/none.sock") as lost, pytest.raises(GatewayUnavailableError):
        lost.call("sums.add", a=1)
    with pytest.raises(InvalidWorkflowError, match="cannot be serialized as JSON"):
        client.call("sums.add", a=object())
    with pytest.raises(TypeError, match=r"add\(\): missing a required argument: 'a'"):
        client.call(sums.add, b=1)
    with pytest.raises(ValueError, match="the argument a is a secret"):
        client.call(sums.add, SecretStr("password"))


def test_passwords_in_calls_are_stored_nowhere(
    client: Client, up: UpProcess, sums: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    password = os.urandom(12).hex()
    monkeypatch.setenv("DB_PASSWORD", password)
    assert client.call(sums.is_hex, password=password[::-1]).result(60)
    assert client.call("sums.is_hex", password=password[::-1]).result(60)
    assert client.call("sums.is_hex", password * 50_000).result(60)
    error = client.submit_call(sums.breaks, [f"https://example.org/?key={password}"]).exception(60)
    assert error.args == ("no such plot: https://example.org/?key=***",)
    first = client.submit_call(sums.is_hex, [password], key="login")
    monkeypatch.chdir(up.directory)  # Here the user has another key.
    with Client(up.gateway) as other:
        assert other.submit_call(sums.is_hex, [password], key="login").id == first.id
    assert first.result(60)
    assert first.logs() == "***\n"
    contents = [path.read_bytes() for path in (up.directory / "state").rglob("*") if path.is_file()]
    assert not any(one.encode() in content for content in contents for one in (password, password[::-1]))


@pytest.mark.parametrize("size", [70_000, 900_000])
def test_values_have_any_size(client: Client, sums: Any, size: int) -> None:
    text = "é" * size
    assert client.call("sums.add", text, b="!").result(60) == f"{text}!"
    assert client.get_call(client.submit_call(sums.add, [b"a" * size, b"b"]).id).result(60) == b"a" * size + b"b"
    assert client.call(sums.add, [*range(size // 9)], [text]).result(60) == [*range(size // 9), text]
    assert client.submit_call(sums.breaks, [text]).exception(60).args == (f"no such plot: {text}",)


def test_json_that_looks_like_a_stored_value_stays_json(client: Client) -> None:
    value = {"$type": "stored", "value": "0" * 64, "format": "text"}
    assert client.call("sums.repeat_back", value, 1).result(60) == [value, [1], None]
    assert client.call("values.echo", value).result(60) == value


def test_options_of_the_decorator_apply_and_an_administrator_overrides_the_rate(client: Client, sums: Any) -> None:
    client.apply({"limits": {"host:*": 2}})
    first, second = (client.submit_call(sums.limited, ["a"]) for _ in range(2))
    assert first.result(60) == "a"
    wait_until_sync(lambda: "to 1/1h, which is its rate_limit" in second.wait_reason())
    assert client.get_task(second.id, "fetch").priority == 7
    assert {limit.name for limit in client.get("limits") if limit.waiting} == {
        "host:a",
        "project:default:rate:sums.limited",
    }
    client.apply({"limits": {"project:default:rate:sums.limited": {"rate": "100/1s"}}})
    assert second.result(60) == "a"


def test_call_by_name_cannot_evade_the_options_that_protect_a_function(client: Client) -> None:
    with pytest.raises(TaskFailedError, match="has once=True, on_lost='fail', which a call by name does not get"):
        client.call("sums.charge").result(60)
    with pytest.raises(TaskFailedError, match="has on_lost='fail', which"):
        client.call("sums.charge", once=True).result(60)
    with pytest.raises(TaskFailedError, match=r"has rate_limit='1/1h', limits='host:\{host\}', which"):
        client.call("sums.limited", "b").result(60)
    assert client.call("sums.charge", once=True, task={"on_lost": "fail"}).result(60) == "charged"


def test_futures_of_a_named_worker_need_a_workflow(sums: Any) -> None:
    with pytest.raises(TypeError, match=r"add\.submit is for workflows; write add\.delay"):
        sums.add.submit(1)
    with pytest.raises(TypeError, match=r"add\.submit_map is for workflows"):
        sums.add.submit_map([1])


def test_key_tells_equal_values_of_different_types_apart(client: Client) -> None:
    client.submit_call("sums.add", [1], key="typed")
    for other in (True, 1.0):
        with pytest.raises(ConflictError):
            client.submit_call("sums.add", [other], key="typed")


def test_map_takes_positional_arguments(client: Client, sums: Any) -> None:
    assert [*client.map(sums.add, [1, 2], b=[10, 20, 30])] == [*client.map("sums.add", [1, 2], [10, 20])] == [11, 22]


def test_up_takes_over_from_the_server_that_a_call_has_started_and_stops_cleanly(tmp_path: Path) -> None:
    (tmp_path / "idle.py").write_text('import warrener\n@warrener.task(worker="idle")\ndef unused(): ...\n')
    (tmp_path / "sums.py").write_text(APP)
    (tmp_path / "warrener.toml").touch()
    env = {name: value for name, value in os.environ.items() if not name.startswith("WARRENER_")}
    program = "import sums; call = sums.add.delay(7); print(flush=True); print(call.result(120))"
    warrener = Path(sys.executable).with_name("warrener")
    with subprocess.Popen([sys.executable, "-c", program], cwd=tmp_path, env=env, stdout=subprocess.PIPE) as caller:
        assert caller.stdout.readline() == b"\n"
        with subprocess.Popen([warrener, "up", "--app=sums"], cwd=tmp_path, env=env) as first:
            result = caller.stdout.read()
            first.terminate()
    assert (result, first.returncode) == (b"7\n", 0)
    with subprocess.Popen(
        [warrener, "up", "--app=idle"], cwd=tmp_path, env=env, stderr=subprocess.STDOUT, stdout=subprocess.PIPE
    ) as unused:
        assert any(b"Ctrl-C to stop" in line for line in unused.stdout)
        unused.terminate()
        unused.communicate()
    assert unused.returncode == 0


def test_state_says_that_no_worker_has_the_name(client: Client) -> None:
    call = client.submit_call("summs.add", [1])
    wait_until_sync(lambda: call.state() == "no_worker")
    with pytest.raises(TimeoutError, match=r"no worker.*summs"):
        call.result(0)
    assert call.cancel()


def test_restart_loads_an_edit_and_loses_no_call(client: Client, up: UpProcess) -> None:
    def restart(name: str, code: str) -> subprocess.CompletedProcess[str]:
        (up.directory / "sums.py").write_text(APP + code)
        command = [Path(sys.executable).with_name("warrener"), "workers", "restart", name]
        env = os.environ | {"WARRENER_GATEWAY": up.gateway}
        return subprocess.run(command, env=env, capture_output=True, text=True, check=False)

    running = client.submit_call("sums.wait_for", ["restart"])
    wait_until_sync((up.directory / "restart.begun").exists)
    broken = restart("sums", "def (")
    assert (broken.returncode, "was not restarted" in broken.stderr, "sums.py:" in broken.stderr) == (1, True, True), (
        broken
    )
    assert client.call("sums.add", 1).result(60) == client.call("values.echo_apart", 1).result(60) == 1
    with futures.ThreadPoolExecutor() as pool:
        hanging = pool.submit(restart, "sums", 'Path("importing").touch()\ntime.sleep(1000)\n')
        wait_until_sync((up.directory / "importing").exists)
        assert "Restarted" in restart("sums", '@warrener.task(worker="sums")\ndef new():\n    return 7\n').stdout
        assert "a later restart has replaced this one" in hanging.result(60).stderr
    assert client.call("sums.new").result(60) == 7
    (up.directory / "restart").touch()
    assert running.result(60) == "restart"
    assert (client.get_task(running.id, "wait_for").attempt, running.logs()) == (1, "")
    with pytest.raises(NotFoundError, match="sums"):
        client.restart_workers("summs")


def test_callback_of_a_future_can_exit_or_wait_for_a_call(client: Client, up: UpProcess) -> None:
    second = futures.Future[Any]()
    first = client.call("sums.wait_for", name="callback")
    first.add_done_callback(sys.exit)
    first.add_done_callback(lambda _: second.set_result(client.call("sums.note", name="chained", n=1).result(60)))
    (up.directory / "callback").touch()
    assert second.result(60) == 1
    assert (up.directory / "chained").read_text() == "1\n"


@pytest.mark.parametrize("keywords", [{"once": True}, {"task": {"retries": 1}}])
def test_keyword_that_suits_an_option_and_a_parameter_is_refused(client: Client, sums: Any, keywords: Any) -> None:
    with pytest.raises(TypeError, match="is both an option and a parameter of repeat_back; use submit_call"):
        client.call(sums.repeat_back, **keywords)


def test_another_client_reads_and_cancels_a_call_by_its_id(client: Client, up: UpProcess, sums: Any) -> None:
    with Client(up.gateway) as first:
        done = first.call(sums.repeat_back, date.max, b"a", task="own").id
        failed = first.submit_call(sums.breaks, ["x"]).id
        running = first.submit_call("sums.wait_for", kwargs={"name": "by-id"}).id
        waiting = first.submit_call(sums.add, [1], task={"delay": "1h"}).id
        workflow = first.submit({"workflow": "other", "tasks": {"add": {"call": {"function": "sums.add"}}}}).id
    assert client.get_call(done).result(60) == [date.max, (b"a",), "own"]
    assert wait_until_sync(client.get_call(done).logs) == "got 9999-12-31\n"
    with pytest.raises(TaskFailedError) as raised:
        client.get_call(failed).result(60)
    assert repr(raised.value.__cause__) == "ValueError('no such plot: x')"
    wait_until_sync(lambda: client.get_call(running).state() == "running")
    assert [client.get_call(call).state() for call in (done, failed, waiting)] == ["succeeded", "failed", "waiting"]
    with pytest.raises(TimeoutError, match="not cancelled"):
        client.get_call(running).result(0)
    assert [client.get_call(call).cancel() for call in (done, running, waiting)] == [False, True, True]
    wait_until_sync(lambda: client.get_call(running).state() == "cancelled")
    for unknown in ("last", done[:8], "0" * 16, workflow):
        with pytest.raises(NotFoundError):
            client.get_call(unknown)


def test_key_stands_for_one_call(client: Client, up: UpProcess, sums: Any) -> None:
    first, second = (client.submit_call(sums.note, ["keyed", 1], key="order-1") for _ in range(2))
    assert (first.id, first.new, second.new, second.result(60)) == (second.id, True, False, 1)
    with pytest.raises(ConflictError, match=f"belongs to run {first.id}"):
        client.submit_call(sums.note, ["keyed", 2], key="order-1")
    assert (up.directory / "keyed").read_text() == "1\n"


async def test_async_client_stores_its_calls(up: UpProcess, sums: Any) -> None:
    async with AsyncClient(up.gateway) as client:
        assert await client.call(sums.repeat_back, once=1) == [1, (), None]
        assert await (await client.submit_call(sums.add, [1, 2])).result(60) == 3
        for n in range(5):
            client.call("sums.note", name="unawaited", n=n)
    notes = up.directory / "unawaited"
    await wait_until(lambda: notes.exists() and sorted(notes.read_text().split()) == [*"01234"])


def test_cancelling_future_stops_function(client: Client, up: UpProcess) -> None:
    call = client.call("sums.wait_for", name="cancelled")
    wait_until_sync((up.directory / "cancelled.begun").exists)
    with pytest.raises(futures.TimeoutError):
        call.result(0.01)
    assert not (up.directory / "cancelled.stopped").exists()
    assert call.cancel()
    wait_until_sync((up.directory / "cancelled.stopped").exists)


def test_closing_client_sends_pending_cancellations_and_leaves_other_calls(up: UpProcess) -> None:
    with Client(up.gateway) as client:
        unwanted, expected = (client.call("sums.wait_for", name=name) for name in ("unwanted", "wanted"))
        wait_until_sync((up.directory / "unwanted.begun").exists)
        wait_until_sync((up.directory / "wanted.begun").exists)
        unwanted.cancel()
    with pytest.raises(RuntimeError, match="the client is closed"):
        client.call("sums.add", a=1)
    with pytest.raises(ClientClosedError, match=r"the client was closed, but run \w{16} continues") as raised:
        expected.result(1)
    wait_until_sync((up.directory / "unwanted.stopped").exists)
    (up.directory / "wanted").touch()
    run = str(raised.value).split("run ")[1].split()[0]
    with Client(up.gateway) as client:
        assert client.get_run(run).result(60) == {"wait_for": "wanted"}


@pytest.mark.slow
def test_map_preserves_order_and_limits_calls_in_flight(client: Client) -> None:
    taken = 0

    def numbers() -> Iterator[int]:
        nonlocal taken
        while True:
            taken += 1
            yield taken

    results = client.map("sums.add", a=numbers(), b=repeat(-1), in_flight=50)
    for n in range(500):
        assert next(results) == n
        assert taken <= n + 50
    results.close()


def test_slow_call_does_not_delay_other_results(client: Client, up: UpProcess) -> None:
    slow = client.call("sums.wait_for", name="slow")
    wait_until_sync((up.directory / "slow.begun").exists)
    quick = [client.call("sums.add", a=n) for n in range(20)]
    ended = futures.as_completed([slow, *quick], timeout=60)
    assert sorted(next(ended).result() for _ in quick) == list(range(20))
    (up.directory / "slow").touch()
    assert next(ended) is slow


@pytest.mark.slow
def test_threads_can_share_client(client: Client) -> None:
    totals: Counter[int] = Counter()

    def work(n: int) -> None:
        totals[n] = sum(client.map("sums.add", a=range(50), b=repeat(n)))

    threads = [threading.Thread(target=work, args=(n,)) for n in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert totals == {n: 1225 + 50 * n for n in range(8)}


def test_task_object_takes_and_returns_python_values(client: Client, sums: Any) -> None:
    assert client.call(sums.add, a=(1,), b=(date.min,)).result(60) == (1, date.min)
    assert list(client.map(sums.add, a=[b"a", b"b"], b=repeat(b"{{"))) == [b"a{{", b"b{{"]
    assert client.call("sums.add", a=[{"$type": "int", "value": "1"}], b=[]).result(60)[0]["value"] == "1"
    assert str(client.submit_call(sums.breaks, [Fraction(1, 3)]).exception(60)) == "no such plot: 1/3"
    with pytest.raises(TaskFailedError, match="longer than its timeout"):
        client.call(sums.wait_for.options(timeout=0.2), name="never").result(60)


@pytest.mark.slow
def test_workflow_passes_secrets_and_large_values_to_a_named_worker(up: UpProcess, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(FLOW)
    env = os.environ | {"WARRENER_STATE": str(up.directory / "state")}
    command = [sys.executable, "-c", "import flow; print(flow.flow.run())"]
    done = subprocess.run(command, cwd=tmp_path, env=env, stdout=subprocess.PIPE, text=True, timeout=200, check=True)
    assert int(done.stdout) in list_descendants(up.pid)
    files = [path for directory in (up.directory, tmp_path) for path in directory.rglob("*") if path.is_file()]
    assert up.directory / "state/warrener.db" in files
    assert [path for path in files if re.search(b"open-sesame|emases-nepo", _read_if_present(path))] == []


def _read_if_present(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:  # The server is still running.
        return b""


@pytest.mark.slow
async def test_async_client_calls_are_awaitable(up: UpProcess) -> None:
    async with AsyncClient(up.gateway) as client:
        assert await client.call("sums.add", a=1) == 1
        assert [n async for n in client.map("sums.add", a=range(300), in_flight=40)] == list(range(300))
        call = client.call("sums.wait_for", name="awaited")
        await wait_until((up.directory / "awaited.begun").exists)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(call, 0.01)
        await wait_until((up.directory / "awaited.stopped").exists)


async def test_sync_client_works_inside_running_event_loop(client: Client) -> None:
    assert client.call("sums.add", a=1).result(60) == 1
    assert await asyncio.wrap_future(client.call("sums.add", a=2)) == 2


@pytest.mark.slow
def test_calls_survive_crash_of_up_without_loss_or_duplication(client: Client, up: UpProcess) -> None:
    count = case_count(1_000)
    earlier = _runs(client, "sums-note")
    results = client.map("sums.note", name=repeat("notes"), n=range(count), in_flight=count // 2)
    seen = [next(results) for _ in range(count // 5)]
    up.kill()
    up.start()
    assert seen + list(results) == list(range(count))
    assert _runs(client, "sums-note") == earlier + count


def _runs(client: Client, workflow: str) -> int:
    page = client.list_runs(workflow=workflow, limit=400)
    number = len(page.runs)
    while page.next:
        page = client.list_runs(workflow=workflow, limit=400, before=page.next)
        number += len(page.runs)
    return number


@pytest.mark.slow
def test_calls_example_prints_expected_output(up: UpProcess) -> None:
    done = subprocess.run(
        [sys.executable, ROOT / "examples/calls.py"],
        env=os.environ | {"WARRENER_GATEWAY": up.gateway}, capture_output=True, text=True, timeout=240, check=True,
    )  # fmt: skip
    lines = done.stdout.splitlines()
    assert lines[:2] == ["{'path': 'photo-128.png', 'size': 128}", "photo-0-64.png"]
    assert "{'path': 'a-128.png', 'size': 128}" in lines[-2:]
    assert any(line.startswith("None failed: error images.thumbnail (run ") for line in lines[-2:])
