"""Tests of `warrener run` and of resuming, with real servers and jobs."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest

from tests.support.terminal import WARRENER, Terminal
from tests.support.waiting import wait_until_sync
from warrener.api.runs import MAX_OUTPUT_ITEMS
from warrener.client.sync_client import Client
from warrener.client.workflow_files import LoadedWorkflow, load_workflow_file
from warrener.config.state_directory import read_record
from warrener.core.errors import ConflictError
from warrener.local.resuming import RunStarter, StartedRun
from warrener.local.run_progress.follower import RunFollower
from warrener.local.run_progress.task_output import MAX_TASK_LINES
from warrener.local.run_progress.updates import RunProgress
from warrener.local.run_summary import summarize_run
from warrener.local.runner import preview_run, run_to_end

GATED = """\
workflow: gated
params:
  control: {type: string}
  label: {type: string, default: a}
tasks:
  first:
    inputs: [source.txt]
    env: {CONTROL: "{{ params.control }}"}
    shell: echo x >> "$CONTROL/count"
  second:
    needs: [first]
    env: {CONTROL: "{{ params.control }}"}
    shell: echo $$ > "$CONTROL/pid"; echo begun; until [ -e "$CONTROL/gate" ]; do sleep 0.05; done
"""


@dataclass
class Project:
    """A workflow whose second task runs until the gate is opened. Its control files are not in its directory."""

    root: Path

    def __post_init__(self) -> None:
        self.directory = self.root / "project"
        self.directory.mkdir()
        (self.directory / "gated.yaml").write_text(GATED)
        (self.directory / "source.txt").write_text("one")

    @property
    def first_task_runs(self) -> int:
        return len((self.root / "count").read_text().split())

    def open_gate(self) -> None:
        (self.root / "gate").touch()

    def load(self, **params: Any) -> LoadedWorkflow:
        return replace(load_workflow_file(self.directory / "gated.yaml"), params={"control": str(self.root), **params})

    def load_text(self, tasks: str) -> LoadedWorkflow:
        (self.directory / "other.yaml").write_text(f"workflow: other\n{tasks}")
        return load_workflow_file(self.directory / "other.yaml")


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    created = Project(tmp_path)
    yield created
    created.open_gate()


# ── the decisions, against one shared server ────────────────────────────────────────────────────────────────────


@pytest.fixture
def server(shared_server: Terminal) -> Path:
    """Provide the state directory of the shared server."""
    return shared_server.directory / "state"


@pytest.fixture
def client(server: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setenv("WARRENER_STATE", str(server))
    with Client() as opened:
        yield opened


@dataclass
class Command:
    """The part of one `warrener run` that starts and stops its run. Closing `alive` is like `kill -9`."""

    starter: RunStarter
    run: StartedRun
    notices: list[str]
    alive: ExitStack = field(default_factory=ExitStack)

    def interrupt(self) -> None:
        self.starter.stop(self.notices.append)


@pytest.fixture
def start(client: Client, server: Path, project: Project) -> Iterator[Any]:
    """Provide a function that starts a command, and returns once the second task of its run is running."""

    def start_command(workflow: LoadedWorkflow | None = None, **options: Any) -> Command:
        notices: list[str] = []
        follower = RunFollower(client, lambda progress: notices.extend(progress.notices))
        starter = RunStarter(follower, workflow or project.load(), server, {})
        command = Command(starter, starter.start(**options), notices)
        commands.enter_context(command.alive).push(starter)
        for run in client.get_run(command.run.id).watch():
            if [task.state for task in run.tasks] == ["succeeded", "running"]:
                break
        return command

    with ExitStack() as commands:
        yield start_command


@pytest.mark.slow
def test_same_command_resumes_after_a_named_file_has_gone(client: Client, project: Project, start: Any) -> None:
    (project.directory / "begun").touch()
    first = start()
    first.interrupt()
    (project.directory / "begun").unlink()
    second = start()
    assert second.notices[0] == f"Resuming run {first.run.id} of gated."
    project.open_gate()
    assert (client.get_run(second.run.id).wait().state, project.first_task_runs) == ("succeeded", 1)


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True])
def test_same_command_resumes_with_its_own_limit(client: Client, project: Project, start: Any, is_killed: bool) -> None:
    first = start(jobs=1)
    first.alive.close() if is_killed else first.interrupt()
    assert client.get_status(first.run.id).state == ("running" if is_killed else "cancelled")
    (project.directory / "source.txt").touch()
    second = start(jobs=3)
    assert second.notices[0] == f"Resuming run {first.run.id} of gated."
    project.open_gate()
    run = client.get_run(second.run.id).wait()
    assert run.continues == (None if is_killed else first.run.id)
    assert (run.state, run.max_parallel, project.first_task_runs) == ("succeeded", 3, 1)


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True])
def test_resuming_repeats_task_whose_source_changed(
    client: Client, project: Project, start: Any, is_killed: bool
) -> None:
    first = start()
    first.alive.close() if is_killed else first.interrupt()
    (project.directory / "source.txt").write_text("two")
    second = start()
    assert (client.get_status(second.run.id).continues, project.first_task_runs) == (first.run.id, 2)
    assert client.get_task(second.run.id, "first").cache_miss == "source.txt changed"


@pytest.mark.slow
def test_changed_source_of_running_task_is_noticed(client: Client, project: Project, server: Path) -> None:
    wait = f"until [ -e {project.root}/gate ]; do sleep 0.05; done"
    command = f"cp source.txt out; mkdir -p {project.root}/begun; {wait}"
    workflow = project.load_text(f"publish: [out]\ntasks:\n  copy: {{outputs: out, shell: '{command}'}}\n")
    with RunStarter(RunFollower(client), workflow, server, {}) as killed:
        run = killed.start().id
        wait_until_sync((project.root / "begun").is_dir)
    (project.directory / "source.txt").write_text("two")
    with RunStarter(RunFollower(client), workflow, server, {}) as starter:
        linked = starter.start().id
        project.open_gate()
        assert client.get_run(linked).wait().continues == run
    assert (project.directory / "results/out").read_text() == "two"


@pytest.mark.slow
def test_run_is_not_resumed_after_a_newer_run_has_published(client: Client, project: Project, server: Path) -> None:
    wait = f"until [ -e {project.root}/gate ]; do sleep 0.05; done"
    task = f"{{outputs: out, shell: '{wait}; echo {{{{ params.x }}}} > out'}}"
    workflow = project.load_text(f"params: {{x: 0}}\npublish: [out]\ntasks:\n  write: {task}\n")
    with RunStarter(RunFollower(client), replace(workflow, params={"x": 1}), server, {}) as interrupted:
        interrupted.start()
        interrupted.stop(print)
    project.open_gate()
    for x in (2, 1):
        with RunStarter(RunFollower(client), replace(workflow, params={"x": x}), server, {}) as starter:
            client.get_run(starter.start().id).wait()
        assert (project.directory / "results/out").read_text() == f"{x}\n"


@pytest.mark.slow
def test_paused_run_whose_source_changed_must_be_rerun(client: Client, project: Project, start: Any) -> None:
    run = start().run.id
    client.pause(run)
    (project.directory / "source.txt").write_text("two")
    with pytest.raises(ConflictError, match=r"source\.txt changed.*warrener cancel.*warrener rerun"):
        client.resume(run)
    client.cancel(run)
    client.get_run(run).wait()
    project.open_gate()
    assert (client.get_run(client.rerun(run).id).wait().state, project.first_task_runs) == ("succeeded", 2)


@pytest.mark.slow
def test_changed_source_leaves_run_of_live_command_alone(client: Client, project: Project, start: Any) -> None:
    first = start()
    (project.directory / "source.txt").write_text("two")
    second = start()
    assert "is not resumed, because source.txt changed" in second.notices[0]
    assert (second.run.id != first.run.id, client.get_status(first.run.id).state) == (True, "running")


@pytest.mark.slow
def test_run_is_resumed_through_symlink_to_its_project(project: Project, start: Any) -> None:
    first = start()
    first.alive.close()
    (link := project.root / "link").symlink_to(project.directory)
    linked = replace(load_workflow_file(link / "gated.yaml"), params=project.load().params)
    assert start(linked).run.id == first.run.id


def test_copy_of_project_stops_abandoned_run_of_original(client: Client, project: Project) -> None:
    copy = project.root / "copy"
    with RunStarter(RunFollower(client), project.load(), project.directory / ".warrener", {}) as killed:
        abandoned = killed.start()
    shutil.copytree(project.directory, copy)
    workflow = replace(load_workflow_file(copy / "gated.yaml"), params=project.load().params)
    with RunStarter(RunFollower(client), workflow, copy / ".warrener", {}) as starter:
        starter.start()
    assert client.get_status(abandoned.id).state == "cancelled"


@pytest.mark.slow
@pytest.mark.usefixtures("client")
def test_dry_run_passes_cached_results_to_functions(project: Project) -> None:
    (path := project.directory / "chain.py").write_text(
        "from warrener import task, workflow\n"
        "@task(cache=True)\ndef make(n):\n    return [n] * 7_000\n"
        "@task(cache=True)\ndef count(values):\n    return len(values)\n"
        "@workflow\ndef chain():\n    return count(make(count(make.map(list(range(10, 26))))))\n"
    )
    workflow = load_workflow_file(path, read_params=lambda _: {})
    with run_to_end(workflow):
        assert {(task.action, task.reason[:8]) for task in preview_run(workflow).tasks} == {("cached", "computed")}


@pytest.mark.slow
def test_other_work_stops_only_abandoned_runs(client: Client, project: Project, start: Any) -> None:
    live, detached, killed = start(), start(project.load(label="b"), detach=True), start(project.load(label="c"))
    detached.alive.close()
    killed.alive.close()
    start(project.load(label="d")).interrupt()
    states = [client.get_status(command.run.id).state for command in (live, detached, killed)]
    assert states == ["running", "running", "cancelled"]
    assert client.get_status(start(project.load(label="c")).run.id).continues == killed.run.id


@pytest.mark.slow
def test_identical_commands_share_run_until_last_is_interrupted(client: Client, start: Any) -> None:
    first, second = start(), start()
    assert first.run.id == second.run.id
    first.interrupt()
    assert "another command is following it" in first.notices[-1]
    assert client.get_status(first.run.id).state == "running"
    second.interrupt()
    assert client.get_status(first.run.id).state == "cancelled"


@pytest.mark.slow
def test_force_and_explicit_cancellation_start_new_runs(client: Client, start: Any) -> None:
    first = start()
    first.interrupt()
    forced = start(force=True)
    client.cancel(forced.run.id)
    client.get_run(forced.run.id).wait()
    assert len({first.run.id, forced.run.id, start().run.id}) == 3


@pytest.mark.slow
def test_success_of_killed_command_is_reported_once(client: Client, project: Project, start: Any) -> None:
    killed = start()
    killed.alive.close()
    project.open_gate()
    client.get_run(killed.run.id).wait()
    with run_to_end(project.load()) as reported, run_to_end(project.load()) as fresh:
        assert reported.id == killed.run.id != fresh.id
        assert reported.summary.run.state == fresh.summary.run.state == "succeeded"


@pytest.mark.slow
def test_run_is_not_continued_if_its_published_results_are_gone(client: Client, project: Project, server: Path) -> None:
    workflow = project.load_text("publish: [out]\ntasks:\n  make: {outputs: out, shell: echo new > out}\n")
    with RunStarter(RunFollower(client), workflow, server, {}) as killed:
        client.get_run(killed.start().id).wait()
    (result := project.directory / "results/out").unlink()
    with run_to_end(workflow) as finished:
        assert finished.summary.format_headline().endswith(": 0 ran, 1 cached.")
        assert (finished.summary.published, result.read_text()) == ([str(result)], "new\n")


@pytest.mark.slow
@pytest.mark.usefixtures("client")
def test_error_shows_first_failed_item_with_its_log(project: Project) -> None:
    workflow = project.load_text("""
tasks:
  allowed: {allow_failure: true, shell: exit 9}
  each:
    needs: [{task: allowed, on: done}]
    for_each: [ok, bad]
    shell: seq 50; printf '\\033[2Jthe reason'; test {{ item }} = ok
  later: {needs: [each], shell: "true"}
""")
    with run_to_end(workflow) as finished:
        headline, cause, *tail, script, command, debug = str(finished.summary.build_error()).splitlines()
    assert headline.endswith("1 ran, 0 cached, 2 failed, 1 not started.")
    assert cause == "Task each[bad] failed: the command ended with exit code 1"
    assert tail == [f"  | {line}" for line in (*range(32, 51), "the reason")]
    assert re.fullmatch(r"Full log: warrener logs \w+ 'each\[bad\]'", command)
    assert script == r"Command: seq 50; printf '\033[2Jthe reason'; test 'bad' = ok"
    assert debug == command.replace("Full log: warrener logs", "To debug it: warrener debug")


def test_output_is_capped_with_pointers_to_logs(client: Client, project: Project) -> None:
    tasks = f"tasks:\n  long: {{shell: seq 500}}\n  many: {{for_each: {[*range(12)]}, shell: echo hi}}\n"
    updates: list[RunProgress] = []
    with run_to_end(project.load_text(tasks), on_progress=updates.append) as finished:
        assert summarize_run(client, finished.id).counts["ran"] == 13
    lines = [line for update in updates for line in update.output]
    assert [line.text for line in lines if line.task == "long"] == [str(n + 1) for n in range(MAX_TASK_LINES)]
    assert sum(line.task.startswith("many[") for line in lines) == MAX_OUTPUT_ITEMS
    assert sum("warrener logs" in notice for update in updates for notice in update.notices) == 2


# ── the command, with an embedded server ────────────────────────────────────────────────────────────────────────


def _create_terminal(project: Project) -> Terminal:
    """Create a terminal without a configured state, and with a home directory in which no server is running."""
    terminal = Terminal.create(project.directory, HOME=str(project.root / "home"))
    del terminal.environment["WARRENER_STATE"]
    return terminal


@contextmanager
def _run_until(terminal: Terminal, text: str, *args: str) -> Iterator[subprocess.Popen[str]]:
    """Start `warrener run`, and yield its process once it has printed a text."""
    with terminal.start_until(text, "run", *args) as (process, _):
        yield process


def _kill_server(project: Project) -> None:
    record = read_record(project.directory / ".warrener")
    assert record is not None
    os.kill(record.pid, signal.SIGKILL)


@pytest.mark.parametrize(
    "number",
    [signal.SIGINT, *(pytest.param(number, marks=pytest.mark.slow) for number in (signal.SIGTERM, signal.SIGHUP))],
)
def test_signal_stops_job_and_same_command_resumes(project: Project, number: int) -> None:
    terminal, args = _create_terminal(project), ("gated.yaml", "-p", f"control={project.root}")
    with _run_until(terminal, "second | begun", *args) as process:
        process.send_signal(number)
        rest, _ = process.communicate()
    assert process.returncode == 130
    assert "Repeat the command to resume" in rest
    with pytest.raises(ProcessLookupError):
        os.kill(int((project.root / "pid").read_text()), 0)
    project.open_gate()
    resumed = terminal.check_output("run", *args)
    assert resumed.startswith("Resuming run ")
    assert ": 1 ran, 1 cached.\n" in resumed
    assert "exit_code" not in resumed
    assert project.first_task_runs == 1


@pytest.mark.slow
@pytest.mark.parametrize("victims", ["command", "server", "command and server"])
def test_run_continues_after_kill(project: Project, victims: str) -> None:
    terminal, args = _create_terminal(project), ("gated.yaml", "-p", f"control={project.root}")
    with _run_until(terminal, "second | begun", *args) as process:
        if "command" in victims:
            process.send_signal(signal.SIGSTOP)  # Otherwise it could restart the server before it is killed.
        if "server" in victims:
            _kill_server(project)
        if victims == "server":
            project.open_gate()
            rest, _ = process.communicate()
            assert process.returncode == 0, rest
    if victims != "server":
        with _run_until(terminal, "Resuming run", *args) as process:
            project.open_gate()
            rest, _ = process.communicate()
            assert process.returncode == 0, rest
    assert project.first_task_runs == 1


@pytest.mark.slow
def test_second_interrupt_does_not_wait_for_finally_task(project: Project) -> None:
    wait = f"echo begun; until [ -e {project.root}/gate ]; do sleep 0.05; done"
    project.load_text(f"finally: [last]\ntasks:\n  work: {{shell: '{wait}'}}\n  last: {{shell: '{wait}'}}\n")
    terminal = _create_terminal(project)
    with _run_until(terminal, "work | begun", "other.yaml") as process:
        process.send_signal(signal.SIGINT)
        assert process.stdout is not None
        assert any("Press Ctrl-C again" in line for line in process.stdout)
        process.send_signal(signal.SIGINT)
        assert process.wait() == 130
    project.open_gate()
    assert terminal.check_output("run", "other.yaml").startswith(("Resuming run", "Waiting for run"))


@pytest.mark.slow
def test_detached_run_survives_interruption_of_command_that_follows_it(project: Project) -> None:
    terminal, args = _create_terminal(project), ("gated.yaml", "-p", f"control={project.root}")
    run = terminal.check_output("run", *args, "--detach").strip()
    with _run_until(terminal, f"Run {run} of gated is already doing the same work", *args) as process:
        process.send_signal(signal.SIGINT)
        assert f"Run {run} continues" in process.communicate()[0]
    project.open_gate()
    assert ": 2 ran, 0 cached.\n" in terminal.check_output("status", run, "--watch")


@pytest.mark.slow
def test_command_outlasts_restart_of_shared_server(project: Project) -> None:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory, ExitStack() as first_server:
        terminal = Terminal.create(project.directory, WARRENER_STATE=directory, WARRENER_STOP_TIMEOUT="1s")
        first_server.enter_context(terminal.run_up())
        with _run_until(terminal, "second | begun", "gated.yaml", "-p", f"control={project.root}") as process:
            first_server.close()
            assert process.stdout is not None
            assert any(line.startswith("The server is unavailable") for line in process.stdout)
            project.open_gate()
            with terminal.run_up():
                assert process.wait() == 0
    assert project.first_task_runs == 1


@pytest.mark.slow
def test_summary_shows_return_value_of_python_workflow(project: Project) -> None:
    (project.directory / "etl.py").write_text(
        "from warrener import task, workflow\n"
        "@task\ndef double(x):\n    print('doubling')\n    return {'twice': 2 * x}\n"
        "@workflow\ndef daily(n: int):\n    return double(n)\n"
        "@workflow\ndef other():\n    double(0)\n"
    )
    shown = _create_terminal(project).check_output("run", "etl.py:daily", "-p", "n=21")
    assert "double | doubling\n" in shown
    assert "Returned: {'twice': 42}\n" in shown


@pytest.mark.slow
def test_task_that_cannot_start_says_why(project: Project) -> None:
    project.load_text("tasks:\n  big: {slots: 64, shell: 'true'}\n")
    with _run_until(_create_terminal(project), "it needs 64 slots", "other.yaml", "-j", "1") as process:
        process.terminate()
        assert process.wait() == 130


@pytest.mark.slow
def test_failed_run_exits_with_1_and_json_names_task(project: Project) -> None:
    project.load_text("tasks:\n  boom: {shell: echo why >&2; exit 3}\n")
    done = _create_terminal(project).run("run", "other.yaml:other", "--json")
    result = json.loads(done.stdout)
    assert (done.returncode, result["failure"]) == (1, {"run": result["id"], "task": "boom", "log_tail": ["why"]})


@pytest.mark.slow
def test_invalid_parameter_is_reported_before_server_starts(project: Project) -> None:
    done = _create_terminal(project).run("run", "gated.yaml", "-p", "contol=x")
    assert (done.returncode, "did you mean 'control'?" in done.stderr) == (2, True)
    assert not (project.directory / ".warrener").exists()


@pytest.mark.slow
def test_job_that_fills_disk_fails_and_gives_its_space_back(project: Project) -> None:
    namespace = ["unshare", "--user", "--map-root-user", "--mount"]
    if shutil.which("unshare") is None or subprocess.run([*namespace, "true"], check=False).returncode:
        pytest.skip("mounting a small file system needs user namespaces")
    project.load_text("tasks:\n  fill: {outputs: out, shell: head -c 100000000 /dev/zero > out}\n")
    script = f"mkdir .warrener; mount -t tmpfs -o size=24m tmpfs .warrener; {WARRENER} run other.yaml; ls .warrener"
    done = subprocess.run(
        [*namespace, "sh", "-c", script],
        cwd=project.directory, env=_create_terminal(project).environment, capture_output=True, text=True, timeout=100,
        check=False,
    )  # fmt: skip
    assert "No space left on device" in done.stdout, done.stdout + done.stderr
    assert "0 ran, 0 cached, 1 failed" in done.stdout
    assert "reserve" not in done.stdout


OVERSIZED = """\
workflow: large
params: {threads: 64}
publish: [n/*]
defaults: {resources: {cpus: 64, memory: 900TiB}}
tasks:
  constant: {shell: "true"}
  plain: {cache: false, outputs: n/plain, shell: &write "echo {{ resources.cpus }} > {{ outputs }}"}
  map: {for_each: [a, b], resources: {cpus: "{{ params.threads }}"}, outputs: "n/{{ item }}", shell: *write}
  small: {resources: {cpus: 2, memory: 1GiB}, outputs: n/small, shell: *write}
  check: {shell: "test {{ resources.cpus }} = 3"}
"""


@pytest.mark.slow
def test_requests_above_the_own_machine_are_reduced_with_a_warning(tmp_path: Path) -> None:
    (tmp_path / "large.yaml").write_text(OVERSIZED)
    env = os.environ | {"WARRENER_CPUS": "3", "WARRENER_STATE": str(tmp_path / ".warrener")}
    output = subprocess.check_output([WARRENER, "run", "large.yaml"], cwd=tmp_path, env=env, text=True, timeout=200)
    threads = {path.name: int(path.read_text()) for path in (tmp_path / "results/n").iterdir()}
    assert threads == {"plain": 3, "a": 3, "b": 3, "small": 2}
    assert "and 4 more: warning: reduced cpus from 64 to 3 and memory from" in output


def test_failed_samples_are_named_and_logs_needs_no_task(tmp_path: Path) -> None:
    check = "for_each: [a, bad1, b, bad2], shell: 'echo is {{ item }}; test {{ item }} = a -o {{ item }} = b'"
    (tmp_path / "w.yaml").write_text(f"workflow: w\ntasks:\n  check: {{{check}}}\n")
    (tmp_path / "ok.yaml").write_text("workflow: ok\ntasks: {one: {shell: echo 1}, two: {shell: echo 2}}\n")
    terminal = Terminal.create(tmp_path)
    with terminal.run_up():
        lines = terminal.run("run", "w.yaml").stdout.splitlines()
        assert "check[bad2] failed: the command ended with exit code 1" in lines
        assert "Failed: check[bad1], check[bad2]" in lines
        logs = terminal.run("logs", "last")
        assert logs.stdout == "is bad1\nis bad2\n"
        assert logs.stderr == "==> check[bad1] <==\n==> check[bad2] <==\n"
        assert "need one task" in terminal.run("logs", "last", "--follow").stderr
        terminal.check_output("run", "ok.yaml")
        assert terminal.check_output("logs", "last") == "1\n2\n"


@pytest.mark.parametrize("command", ["submit", "validate"])
def test_snakefile_gets_directions(tmp_path: Path, command: str) -> None:
    (tmp_path / "Snakefile").write_text('rule all:\n    input: "a.txt"\n')
    done = Terminal.create(tmp_path).run(command, "Snakefile")
    assert done.returncode == 2
    assert "only `warrener run` takes" in done.stderr
