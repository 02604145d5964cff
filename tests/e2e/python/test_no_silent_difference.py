"""A workflow does what plain Python does, or stops. Its caller's passwords are stored nowhere."""

from __future__ import annotations

import base64
import secrets
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync


@pytest.fixture
def terminal(shared_server: Terminal, tmp_path: Path) -> Terminal:
    return Terminal(tmp_path, shared_server.environment)


def run_python(terminal: Terminal, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *arguments], cwd=terminal.directory, env=terminal.environment, capture_output=True, text=True,
        check=False,
    )  # fmt: skip


PASSWORDS = """
import base64, logging, os, sys
from warrener import Executor, shell, task, workflow

AT_IMPORT = open("password").read()
SETTINGS = {}

@task
def check():
    logging.getLogger("json").info("GET /?key=%s", AT_IMPORT)
    assert SETTINGS["url"].endswith(AT_IMPORT) and os.environ["DB_PASSWORD"] == AT_IMPORT == sys.argv[1]
    assert SETTINGS["late"] == AT_IMPORT.encode()

@task(worker="w")
def check_in_worker():
    assert SETTINGS["url"].endswith(AT_IMPORT)

@task
def fail_once():
    if not os.path.exists("failed"):
        open("failed", "w").close()
        raise RuntimeError("once")

@workflow
def flow():
    local = os.environ["DB_PASSWORD"] = open("password").read()
    SETTINGS["late"] = local.encode()
    check()
    check_in_worker()

    @task
    def nested():
        return len(local)

    nested()
    shell('test "$DB_PASSWORD" = "$(cat password)"')
    fail_once()

def measure():
    return len(SETTINGS["url"])

if __name__ == "__main__":
    SETTINGS["url"] = "postgresql://me:" + AT_IMPORT
    with Executor() as executor:
        assert executor.submit(measure).result() == len(SETTINGS["url"])
    flow.run()
"""


def test_password_in_the_callers_state_is_stored_nowhere(terminal: Terminal, tmp_path: Path) -> None:
    password = secrets.token_hex(8)
    (tmp_path / "password").write_text(password)
    (tmp_path / "flow.py").write_text(PASSWORDS)

    def find_password() -> list[Path]:
        files = (path for path in Path(terminal.environment["WARRENER_STATE"]).rglob("*") if path.is_file())
        return [path for path in files if password.encode() in path.read_bytes()]

    failed = run_python(terminal, "flow.py", password)
    assert "RuntimeError: once" in failed.stderr
    assert find_password() == []
    assert "succeeded" in terminal.check_output("rerun", "last", "--watch")
    assert find_password() == []


SECRET_VALUES = """
from pydantic import BaseModel, SecretStr
from warrener import Executor, task, workflow

class Settings(BaseModel):
    password: SecretStr

def read():
    return Settings(password=open("password").read())

def echo(value):
    return value

@workflow
def flow(given):
    assert task(echo)([given] * 100) == [read()] * 100
    return task(echo, worker="w")(task(read).submit())

if __name__ == "__main__":
    with Executor() as executor:
        assert executor.submit(echo, read()).result() == read()
    assert flow.run(read()) == read()
"""


def test_secret_in_arguments_and_results_is_stored_nowhere(terminal: Terminal, tmp_path: Path) -> None:
    password = secrets.token_hex(12).encode()
    (tmp_path / "password").write_bytes(password)
    (tmp_path / "flow.py").write_text(SECRET_VALUES)
    done = run_python(terminal, "flow.py")
    assert done.returncode == 0, done.stderr
    forms = [password, *(base64.b64encode(password[start : start + 21]) for start in range(3))]
    files = (path for path in Path(terminal.environment["WARRENER_STATE"]).rglob("*") if path.is_file())
    assert [path for path in files if any(form in path.read_bytes() for form in forms)] == []


CONTEXT = """
import decimal, logging, logging.handlers
from warrener import task, workflow

log = logging.getLogger("etl")

@task
def to_cents(amount):
    log.info("rounding")
    log.debug("details")
    logging.getLogger("json").warning("hidden")
    return str(round(decimal.Decimal(amount), 2))

@workflow
def flow():
    to_cents("1")
    logging.basicConfig(filename="run.log", filemode="w", level=logging.DEBUG, format="%(name)s %(message)s")
    logging.getLogger("json").setLevel(logging.ERROR)
    log.info("start")
    with decimal.localcontext() as context:
        context.rounding = decimal.ROUND_HALF_UP
        inside = to_cents("2.665")
    amounts = inside, to_cents.options(worker="w")("2.665")
    log.info("end")
    return amounts
"""


def test_task_has_its_callers_decimal_context_and_logging(terminal: Terminal, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(CONTEXT)
    assert '["2.67", "2.66"]' in terminal.check_output("run", "flow.py").replace("'", '"').replace("(", "[").replace(
        ")", "]"
    )
    assert (tmp_path / "run.log").read_text().split("\n") == [
        "etl start",
        *["etl rounding", "etl details"] * 2,
        "etl end",
        "",
    ]
    first = terminal.run("logs", "last/to_cents")
    assert "INFO etl: rounding\nWARNING json: hidden" in first.stdout + first.stderr


CHANGES = """
from warrener import task, workflow

@task(cache=True, {options})
def drop_missing(readings):
    readings.remove(-999)
    return readings

@task
def mean(readings):
    return sum(readings) / len(readings)

@workflow
def flow(keeps_result: bool = False):
    readings = [10, -999, 20]
    cleaned = drop_missing.submit(readings)
    if keeps_result:
        return mean(cleaned), cleaned.result()
    cleaned.result()
    return mean(readings)
"""


def test_changed_argument_fails_only_a_function_that_uses_the_original(terminal: Terminal, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(CHANGES.format(options=""))
    assert "15.0, [10, 20]" in terminal.check_output("run", "flow.py", "-p", "keeps_result=true")
    cached = terminal.run("run", "flow.py")
    assert "flow.py:20: drop_missing has changed its argument readings" in cached.stdout + cached.stderr
    (tmp_path / "flow.py").write_text(CHANGES.format(options="private_arguments=True"))
    assert "Returned: -323.0" in terminal.check_output("run", "flow.py")


NAMED_VARIABLE = """
import os
from warrener import task, workflow

@task(cache=True)
def read_limit():
    return os.getenv("MIN_AMOUNT", "none")

@workflow
def flow():
    return "limit " + read_limit()
"""


def test_cached_task_runs_again_if_a_variable_that_it_names_has_changed(terminal: Terminal, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(NAMED_VARIABLE)
    assert "limit 11" in terminal.run("run", "flow.py", MIN_AMOUNT="11").stdout
    assert "limit 12" in terminal.run("run", "flow.py", MIN_AMOUNT="12").stdout
    assert "$MIN_AMOUNT changed" in terminal.check_output("status", "last")
    assert "1 cached" in terminal.run("run", "flow.py", MIN_AMOUNT="12", UNREAD="1").stdout


CHANGE_BEFORE_FAILURE = """
from warrener import task, workflow

@task
def load(rows):
    rows.pop()
    raise ValueError

@workflow
def flow():
    rows = [1, 2]
    try:
        load(rows)
    except ValueError:
        return len(rows)
"""


def test_change_counts_although_the_task_has_then_raised(terminal: Terminal, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(CHANGE_BEFORE_FAILURE)
    done = terminal.run("run", "flow.py")
    assert "flow.py:15: load has changed its argument rows" in done.stdout + done.stderr


REDACTION = """
import logging, threading
from warrener import task, workflow

@task
def fetch():
    logging.getLogger("json").info("GET hunter%d", 2)
    logging.info("own record")

@workflow
def flow(has_filter: bool):
    lock = threading.Lock()
    handler = logging.StreamHandler() if has_filter else logging.Handler()
    if has_filter:
        handler.addFilter(lambda record: lock.locked())
    else:
        handler.emit = lambda record: lock.locked()
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    fetch()
"""


def test_logging_that_cannot_reach_a_task_stores_no_record_of_a_library(terminal: Terminal, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(REDACTION)
    done = terminal.run("run", "flow.py", "-p", "has_filter=true")
    assert "a filter of the logger root cannot be sent" in done.stdout + done.stderr
    terminal.check_output("run", "flow.py", "-p", "has_filter=false")
    log = terminal.run("logs", "last/fetch")
    assert "own record" in log.stdout + log.stderr
    assert "hunter2" not in log.stdout + log.stderr


EARLIER_COMMAND = """
from warrener.local import resuming
from warrener_services.cli.__main__ import main
resuming._get_version_tag = lambda: "warrener:0.0.1"
main()
"""


@pytest.mark.parametrize(("options", "event"), [([], "interrupted"), (["--detach"], "started")])
def test_run_that_another_version_has_left_is_not_started_again(
    terminal: Terminal, tmp_path: Path, options: list[str], event: str
) -> None:
    flow = f"from warrener import sleep, workflow\n@workflow\ndef {event}():\n    sleep({{}})"
    (tmp_path / "flow.py").write_text(flow.format("'1h'"))
    argv = [sys.executable, "-P", "-c", EARLIER_COMMAND, "run", "flow.py", *options]
    with subprocess.Popen(argv, cwd=tmp_path, env=terminal.environment) as command:
        try:
            wait_until_sync(lambda: "running" in terminal.run("runs", "--workflow", event).stdout)
        finally:
            command.kill()
    (tmp_path / "flow.py").write_text(flow.format(0))
    refusal = terminal.run("run", "flow.py").stderr
    assert f"{event} under another version" in refusal
    terminal.check_output("run", "flow.py", "--force")
    terminal.run("cancel", refusal.partition("warrener: run ")[2].split()[0])


def test_server_of_another_version_gets_no_work(terminal: Terminal, tmp_path: Path) -> None:
    (tmp_path / "w.yaml").write_text("workflow: w\ntasks: {a: {shell: 'true'}}")
    metadata = tmp_path / "earlier/warrener-0.0.1.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text("Name: warrener\nVersion: 0.0.1\n")
    done = terminal.run("run", "w.yaml", PYTHONPATH=str(metadata.parent))
    assert (done.returncode, "runs another version of Warrener; stop it" in done.stderr) == (2, True), done.stderr


def test_variable_of_the_caller_is_in_no_file_while_a_job_runs(terminal: Terminal, tmp_path: Path) -> None:
    search = f'grep -rlF -D skip "$DB_PASSWORD" {terminal.environment["WARRENER_STATE"]} > found || test "$DB_PASSWORD"'
    flow = f"from warrener import *\n@workflow\ndef flow():\n    shell.options(workdir='project')({search!r})"
    (tmp_path / "flow.py").write_text(flow)
    done = terminal.run("run", "flow.py", DB_PASSWORD=secrets.token_hex())
    assert done.returncode == 0, done.stdout + done.stderr
    assert (tmp_path / "found").read_text() == ""


WATERMARK = """
import time
from warrener import sleep, task, workflow

@task
def extract():
    return time.time()

@workflow
def flow():
    watermark = time.time()
    extracted = extract()
    sleep(0.1)
    return watermark <= extracted

if __name__ == "__main__":
    print(flow.run())
"""
ENDLESS_MAP = """
from warrener import task, workflow

@task
def send(n):
    open("sent", "w").close()

@workflow
def flow():
    send.map(range(10**12))
"""
DEVICES = """
import os
from warrener import task, workflow

@task
def show():
    return os.environ.get("CUDA_VISIBLE_DEVICES")

@workflow
def flow():
    return show(), show{}()

if __name__ == "__main__":
    print(flow.run())
"""


def test_clock_is_not_read_again_after_a_wait(terminal: Terminal, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(WATERMARK)
    assert run_python(terminal, "flow.py").stdout == "True\n"


def test_map_above_the_limit_makes_no_call(terminal: Terminal, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(ENDLESS_MAP)
    done = terminal.run("run", "flow.py")
    assert "at most 100,000 tasks" in done.stdout + done.stderr
    assert not (tmp_path / "sent").exists()


@pytest.mark.slow
def test_tasks_see_the_gpus_of_their_command_unless_one_requests_some(terminal: Terminal, tmp_path: Path) -> None:
    variables = {"WARRENER_STATE": str(tmp_path / "state"), "WARRENER_GPUS": "0", "CUDA_VISIBLE_DEVICES": "0"}
    own = Terminal(tmp_path, {**terminal.environment, **variables})
    try:
        for options, seen in [("", ("0", "0")), (".options(gpus=1)", ("", "0"))]:
            (tmp_path / "flow.py").write_text(DEVICES.format(options))
            assert run_python(own, "flow.py").stdout == f"{seen}\n"
    finally:
        own.run("down")
