"""The embedded server as a real process: how it starts, is shared, restarts and stops."""

from __future__ import annotations

import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Barrier

import psutil
import pytest

from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.config.state_directory import IDLE_FILE, connect_to_server, hold_start_lock, read_record
from warrener.core.errors import InvalidSettingsError
from warrener.local.embedded import connect, start_early

IDLE = "WARRENER_IDLE_TIMEOUT"
BLOCKING = """\
workflow: blocking
tasks:
  wait:
    shell: echo $$ >> "$PROJECT/starts"; seq 300000; until [ -e "$PROJECT/go" ]; do sleep 0.05; done
"""
LOOK_FOR_STATE = """\
from pathlib import Path

from warrener import workflow


@workflow
def look() -> list[str]:
    root = Path(__file__).parents[1]
    return [str(path.relative_to(root)) for path in root.rglob(".warrener")]
"""


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Provide a project whose path is too long for a socket, as the current directory."""
    (directory := tmp_path / ("a long name " * 10).strip()).mkdir()
    (directory / "blocking.yaml").write_text(BLOCKING)
    (directory / "queue.py").write_text("raise SystemExit('the server has imported a file of the project')")
    monkeypatch.chdir(directory)
    monkeypatch.delenv("WARRENER_STATE", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PROJECT", str(directory))
    yield directory
    if (record := read_record(directory / ".warrener")) is not None and is_running(record.pid):
        os.kill(record.pid, signal.SIGTERM)


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


def get_server_pid(project: Path) -> int:
    record = read_record(project / ".warrener")
    assert record is not None
    return record.pid


def list_job_pids(project: Path) -> list[int]:
    return [int(pid) for pid in (project / "starts").read_text().split()] if (project / "starts").exists() else []


@pytest.mark.slow
def test_clients_share_one_server_that_restarts_after_a_crash_and_stops_with_them(project: Path) -> None:
    barrier = Barrier(2, timeout=90)

    def follow() -> tuple[int, int]:
        with connect(project, slots=3) as connection:
            first = get_server_pid(project)
            run = connection.client.submit("blocking.yaml", key="same")
            wait_until_sync(lambda: list_job_pids(project))
            if barrier.wait():
                with pytest.warns(UserWarning, match="with 3 slots, so 4 jobs"), connect(project, slots=4):
                    pass
                os.kill(first, signal.SIGKILL)
                (project / "go").touch()
            assert run.wait(timeout=90).state == "succeeded"
            barrier.wait()
            return first, get_server_pid(project)

    with ThreadPoolExecutor() as pool:
        (pids,) = {future.result() for future in [pool.submit(follow), pool.submit(follow)]}
    assert pids[0] != pids[1]
    # A client that is not the parent of the server sees its socket close just before the process ends.
    wait_until_sync(lambda: not any(map(is_running, pids)))
    assert len(list_job_pids(project)) == 1


@pytest.mark.slow
def test_killed_client_leaves_no_process_and_its_run_waits_for_variables(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = (
        "from warrener.local.embedded import connect\n"
        "with connect(None) as connection: connection.client.submit('blocking.yaml').wait()"
    )
    monkeypatch.setenv("WARRENER_SLOTS", "1")  # The waiting run must leave it to the other one.
    with subprocess.Popen([sys.executable, "-P", "-c", script], env=os.environ | {IDLE: "1h"}) as process:
        try:
            (job,) = wait_until_sync(lambda: list_job_pids(project), timeout_s=90)
            server = get_server_pid(project)
        finally:
            process.kill()
    wait_until_sync(lambda: not is_running(job))  # The next client may meet a server that is stopping.
    (project / "below").mkdir()
    os.chdir(project / "below")
    with Client() as client:
        (waiting,) = client.list_runs().runs
        assert waiting.state == "running"
        assert not is_running(server)
        assert client.get_status(waiting.id).interruption
        client.submit({"workflow": "other", "tasks": {"a": {"argv": ["true"]}}}).result(timeout=90)
        server = get_server_pid(project)
        assert "environment variables" in client.explain_run(waiting.id).model_dump_json()
        assert list_job_pids(project) == [job]
        monkeypatch.setenv("SEED", "resumed")
        client.resume(waiting.id)
    (second,) = wait_until_sync(lambda: list_job_pids(project)[1:])
    assert psutil.Process(second).environ()["SEED"] == "resumed"
    assert is_running(server)
    (project / "go").touch()
    wait_until_sync(lambda: not is_running(server))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("queries", "idle"),
    [([], "1h"), (["runs"], "1h"), (["runs"], "0s")],
    ids=["no server", "reader", "reader left"],
)
def test_down_stops_the_job_of_a_killed_server(project: Path, queries: list[str], idle: str) -> None:
    terminal = Terminal(project, os.environ | {IDLE: idle})
    terminal.check_output("run", "--detach", "blocking.yaml")
    try:
        (job,) = wait_until_sync(lambda: list_job_pids(project), timeout_s=90)
        os.kill(get_server_pid(project), signal.SIGKILL)
        for query in queries:
            assert "so no more of their tasks are started" in terminal.run(query).stderr
        assert "Stopped 1 job that an earlier server had left running" in terminal.check_output("down")
        assert not is_running(job)
    finally:
        (project / "go").touch()


NOTES = """\
workflow: notes
tasks:
  note: {shell: 'echo "${SEED-none} ${OTHER-none}" >> "$PROJECT/seen"'}
"""


@pytest.mark.slow
def test_run_and_rerun_get_the_variables_of_their_own_command(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (project / "notes.yaml").write_text(NOTES)
    monkeypatch.setenv("OTHER", "server")
    with connect(project):
        monkeypatch.delenv("OTHER")
        monkeypatch.setenv("SEED", "first")
        monkeypatch.setenv("UNUSED", "correct-horse")
        with Client() as client:
            (run := client.submit("notes.yaml")).result(timeout=90)
        monkeypatch.setenv("SEED", "second")
        with Client() as client:
            client.get_run(client.rerun(run.id, ["note"]).id).result(timeout=90)
            monkeypatch.setenv("SEED", "linked")
            (project / "notes.yaml").write_text(NOTES.replace("OTHER-none", "OTHER-unset"))
            client.get_run(client.rerun(run.id, workflow="notes.yaml").id).result(timeout=90)
    assert (project / "seen").read_text() == "first none\nsecond none\nlinked unset\n"
    stored = [path for path in (project / ".warrener").rglob("*") if path.is_file()]
    assert [path for path in stored if b"correct-horse" in path.read_bytes()] == []


@pytest.mark.slow
def test_connected_client_supplies_its_variables_again_after_a_crash(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    then = """  then: {needs: [wait], shell: 'echo $SEED > "$PROJECT/seen"'}\n"""
    (project / "blocking.yaml").write_text(BLOCKING + then)
    monkeypatch.setenv("SEED", "submitted")
    with connect(project) as connection:
        run = connection.client.submit("blocking.yaml")
        wait_until_sync(lambda: list_job_pids(project), timeout_s=90)
        os.kill(get_server_pid(project), signal.SIGKILL)
        monkeypatch.setenv("SEED", "later")
        (project / "go").touch()
        run.result(timeout=90)
    assert (project / "seen").read_text() == "submitted\n"


DATES = """\
from datetime import date
from warrener import Client, task, workflow

@task
def list_days(count: int) -> list[date]:
    return [date.fromordinal(n + 1) for n in range(count)]

@workflow
def days(count: int) -> tuple[list[date], int]:
    return list_days(count), count

if __name__ == "__main__":
    with Client() as client:
        found, count = client.submit(days, {"count": 5_000}).result(timeout=100)
    print(repr(found[0]), len(found), count)
"""


@pytest.mark.slow
def test_client_creates_a_project_and_returns_the_value_of_a_python_workflow(project: Path) -> None:
    (project / "queue.py").unlink()
    (project / "days.py").write_text(DATES)
    done = subprocess.run([sys.executable, "days.py"], capture_output=True, text=True, check=False)
    assert done.stdout == "datetime.date(1, 1, 1) 5000 5000\n", done.stderr
    assert (project / ".warrener/warrener.db").exists()


@pytest.mark.slow
@pytest.mark.parametrize("first", ["deploy", "up"])
def test_deploy_and_up_share_a_new_project_in_either_order(project: Path, first: str) -> None:
    (flows := project / "flows").mkdir()
    (flows / "nightly.yaml").write_text(f"{BLOCKING}schedule: {{cron: '0 2 * * *'}}\n")
    terminal = Terminal(project, dict(os.environ))
    if first == "deploy":
        terminal.check_output("deploy", "flows/nightly.yaml")
    else:
        (project / "warrener.toml").touch()
    with terminal.run_up() as banner:
        assert f"{project}/.warrener" in banner
        if first == "up":
            terminal.check_output("deploy", "flows/nightly.yaml")
        with Client(f"unix:{project}/.warrener/gateway.sock") as client:
            assert len(client.list_schedules()) == 1
        with connect(flows) as connection:
            assert connection.state_dir == project / ".warrener"


@pytest.mark.slow
def test_dry_run_starts_no_scheduler_and_opens_nothing_that_project_file_names(project: Path, tmp_path: Path) -> None:
    (project / "warrener.toml").write_text("listen = 'unix:queue.py'\nhealth = 'unix:queue.py'\nkeys = '../keys'")
    (project / ".warrener").mkdir(mode=0o700)
    (project / ".warrener/server.log").touch()
    assert "1 to run" in Terminal(project, dict(os.environ)).check_output("run", "--dry-run", "blocking.yaml")
    assert not (tmp_path / "keys").exists()
    assert not (project / ".warrener/site/spool").exists()


def test_server_of_a_new_project_leaves_nothing_if_it_is_not_needed(project: Path) -> None:
    with start_early(project):
        server = get_server_pid(project)
    assert not is_running(server)
    assert not (project / ".warrener").exists()


@pytest.mark.parametrize("options", [(), ("--quiet",)])
def test_python_file_in_a_subdirectory_starts_only_the_server_of_its_project(
    project: Path, options: tuple[str, ...]
) -> None:
    (project / "queue.py").unlink()
    (project / "pyproject.toml").touch()
    (project / "flows").mkdir()
    (project / "flows/look.py").write_text(LOOK_FOR_STATE)
    output = Terminal(project / "flows", dict(os.environ)).check_output("run", "look.py", *options)
    assert "Returned: ['.warrener']\nTo see it in a browser: warrener ui " in output


def test_server_stays_for_later_commands_until_one_differs(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def run(slots: int) -> tuple[int, set[str]]:
        with start_early(project, slots=slots), connect(project, slots=slots) as connection:
            connection.client.submit(workflow).result(timeout=90)
            wait_until_sync(lambda: {worker.slots for worker in connection.client.list_workers()} == {slots})
        with closing(sqlite3.connect(project / ".warrener/warrener.db")) as database:
            return get_server_pid(project), {row[0] for row in database.execute("SELECT instance_id FROM workers")}

    workflow = {"workflow": "w", "tasks": {"a": {"shell": 'echo $$ >> "$PROJECT/starts"'}}}
    monkeypatch.setenv(IDLE, "1h")
    monkeypatch.setenv("WARRENER_SLOTS", "1")
    first, workers = run(3)
    assert run(3) == (first, workers)
    server, fewer_workers = run(1)
    assert (server, len(list_job_pids(project))) == (first, 3)
    assert fewer_workers != workers
    with Client() as client:  # The idle scheduler must not start the runs of a schedule.
        client.deploy(workflow | {"schedule": {"cron": "* * * * *"}})
        with closing(sqlite3.connect(project / ".warrener/warrener.db")) as database:
            assert set(database.execute("SELECT leader FROM shards")) == {(None,)}
    monkeypatch.setenv("SSH_AUTH_SOCK", "/another/agent")
    with connect(project, read_only=True):
        second = get_server_pid(project)
    assert second != first
    shutil.rmtree(project / ".warrener")
    wait_until_sync(lambda: not (is_running(first) or is_running(second)))
    assert not (project / ".warrener").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    "event", ["down", "up", "other host", "no socket", "moved", "updated", "timeout", "CI", "SLURM_JOB_ID"]
)
def test_idle_server_exits(project: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, event: str) -> None:
    monkeypatch.delenv(IDLE)
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.setenv("PYTHONUSERBASE", str(tmp_path))
    monkeypatch.setenv({"timeout": IDLE}.get(event, event), "1")
    state, terminal = project / ".warrener", Terminal(project, dict(os.environ))
    with connect(project):
        server = get_server_pid(project)
    match event:
        case "down":
            Terminal(state, os.environ | {"OTHER": "variable"}).check_output("runs")  # A reader does not replace it.
            assert f"Stopped the embedded server (process {server})" in terminal.check_output("down")
        case "up":
            with terminal.start_until("Ctrl-C to stop", "up") as (up, _):
                assert "Stopped `warrener up`" in terminal.check_output("down")
                assert up.wait() == 0
        case "other host":
            monkeypatch.setattr("warrener.config.state_directory.get_host_name", lambda: "login2")
            with hold_start_lock(state):
                assert connect_to_server(state) is None
        case "no socket":
            shutil.rmtree(json.loads((state / "server.lock").read_text())["socket_dir"])
            terminal.check_output("runs")
        case "moved":
            state.rename(project / "moved")
        case "updated":
            Path(sysconfig.get_path("purelib", "posix_user", {"userbase": tmp_path})).mkdir(parents=True)
    wait_until_sync(lambda: not is_running(server))
    assert state.exists() == (event != "moved")


@pytest.mark.slow
def test_deleting_the_state_directory_ends_a_busy_server_and_its_jobs(project: Path) -> None:
    with connect(project) as connection:
        connection.keep_running()
        connection.client.submit("blocking.yaml")
        processes = [get_server_pid(project), *wait_until_sync(lambda: list_job_pids(project), timeout_s=90)]
    shutil.rmtree(project / ".warrener", ignore_errors=True)
    wait_until_sync(lambda: not any(map(is_running, processes)))


@pytest.mark.slow
def test_failed_start_gives_the_reason(project: Path) -> None:
    (project / ".warrener").mkdir(mode=0o700)
    (project / ".warrener/warrener.db").write_text("not a database" * 100)
    with pytest.raises(InvalidSettingsError, match=r"is corrupt.*move it away"), connect(project):
        pass
    assert read_record(project / ".warrener") is None


@pytest.mark.slow
def test_commands_work_in_a_project_that_was_moved(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (project / "go").touch()
    with connect(project) as connection:
        connection.client.submit("blocking.yaml").result(timeout=90)
    wait_until_sync(lambda: read_record(project / ".warrener") is None)
    copy = Terminal(shutil.copytree(project, project.with_name("copy"), symlinks=True), dict(os.environ))
    assert "of which this project is a copy" in copy.run("rerun", "last", "--from", "wait").stderr
    moved = Path(shutil.move(project, project.with_name("moved")))
    monkeypatch.setenv("PROJECT", str(moved))
    terminal = Terminal(moved, dict(os.environ))
    assert "\n150000\n" in terminal.check_output("logs", "last", "wait", "--full")
    assert "--with FILE" in terminal.run("rerun", "last", "--from", "wait").stderr
    terminal.check_output("rerun", "last", "--with", "blocking.yaml")  # The job runs again, as $PROJECT has changed.
    wait_until_sync(lambda: read_record(moved / ".warrener") is None)
    assert len(list_job_pids(moved)) == 2
    (moved / "nightly.yaml").write_text(f"{BLOCKING}schedule: {{cron: '0 2 * * *'}}\n")
    assert "start `warrener up`" in terminal.run("deploy", "nightly.yaml").stderr
    with terminal.run_up() as banner:
        assert f"{moved}/.warrener" in banner
        assert "run on this machine" in banner
        assert "succeeded" in terminal.check_output("runs")
        assert terminal.run("admin", "health").returncode == 0


@pytest.mark.slow
def test_server_stays_for_the_linked_run_that_a_rerun_starts(project: Path) -> None:
    (project / "queue.py").unlink()  # A Python workflow could import it.
    (project / "flow.py").write_text(
        "from warrener import shell, workflow\n@workflow\ndef flow():\n    shell('cd \"$PROJECT\"; ls fixed')\n"
    )
    terminal = Terminal(project, dict(os.environ))
    run = terminal.run("run", "flow.py")
    (project / "fixed").touch()
    terminal.check_output("rerun", (run.stdout + run.stderr).partition("Started run ")[2][:16])
    wait_until_sync(lambda: read_record(project / ".warrener") is None, timeout_s=100)
    assert json.loads(terminal.check_output("status", "last", "--json"))["state"] == "succeeded"


@pytest.mark.slow
def test_idle_servers_give_way_unless_they_have_deployments(project, tmp_path, monkeypatch):
    monkeypatch.setenv(IDLE, "1h")
    pids = []
    try:
        for name in ("deployed", "oldest", "newer", "newest"):
            (tmp_path / name).mkdir()
            with connect(tmp_path / name, read_only=True) as connection:
                if name == "deployed":
                    connection.client.deploy(
                        {"workflow": "w", "schedule": "0 5 * * *", "tasks": {"a": {"shell": "true"}}}
                    )
            record = read_record(tmp_path / name / ".warrener")
            pids.append(record.pid)
            if name != "deployed":
                wait_until_sync(Path(record.socket_dir, IDLE_FILE).exists)
        wait_until_sync(lambda: not is_running(pids[1]))
        assert [*map(is_running, pids)] == [True, False, True, True]
    finally:
        with connect(tmp_path / "newest", read_only=True):
            argv = [sys.executable, "-m", "warrener_services.cli", "down", "--all"]
            output = subprocess.run(argv, check=True, text=True, capture_output=True).stdout
        os.kill(pids[-1], signal.SIGTERM)
    assert (output.count("Stopped"), output.count("Kept")) == (2, 1)
    wait_until_sync(lambda: not any(map(is_running, pids)))


def test_run_works_with_lazy_imports(project, monkeypatch):
    monkeypatch.setenv("PYTHON_LAZY_IMPORTS", "all")
    (project / "w.yaml").write_text("{workflow: w, publish: a, tasks: {a: {outputs: a, shell: echo 1 > a}}}")
    subprocess.run([sys.executable, "-P", "-m", "warrener_services.cli", "run", "w.yaml"], check=True)
    assert (project / "results/a").read_text() == "1\n"
