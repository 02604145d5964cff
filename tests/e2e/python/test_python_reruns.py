"""Reruns and resumed runs of Python workflows repeat exactly the calls that they must, with a real server."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent, indent
from typing import Any

import pytest

from tests.support.terminal import Terminal
from warrener.client.sync_client import Client, Run
from warrener.core.errors import ChoiceRequiredError, ConflictError, NotFoundError

HEADER = """
import os, time
from pathlib import Path
from warrener import as_completed, current_run, task, wait, workflow

@task
def step(name):
    with open("../log", "a") as log:
        print(name, file=log)
    while os.path.exists(f"../hold-{name}"):
        print("holding", flush=True)
        time.sleep(0.05)
    assert not os.path.exists(f"../break-{name}")
    return name

@task
def read(path):
    return step.function(path.read_text())

@task
def append(name):
    with open("model", "w" if name == "a" else "a") as model:
        model.write(step.function(name))
    return Path("model") if len(name) == 1 else [Path("model"), *range(50_000)]

@workflow
def flow(extra: str = "x"):
"""
PREVIEWED_TASKS = """
class Model:
    def __repr__(self):
        return f"a model in process {os.getpid()}"

@task
def make():
    step.function("make")
    return Model()

@task(cache=True)
def use(model):
    step.function("use")
"""
READERS = {
    "passed to a program": ("cache=True", 'subprocess.check_output(["cat", "rates.csv"], text=True)'),
    "declared": ("cache=True, inputs='rates.csv'", 'subprocess.check_output(["cat", "rates.csv"], text=True)'),
    "read by a library": ("cache=True", 'str(pl.read_csv("rates.csv", has_header=False).item())'),
    "read by a library, uncached": ("", 'str(pl.read_csv("rates.csv", has_header=False).item())'),
}
"""The options of a task, and the expression with which it reads a file where Python cannot see that."""
RATES_WORKFLOW = """
import os, subprocess, time
import polars as pl
from warrener import task, workflow

def hold(name):
    while os.path.exists(b"../hold-" + name.encode()):  # With a string, the file would be an input.
        print("holding", name, flush=True)
        time.sleep(0.05)

@task({options})
def get_rate():
    rate = {expression}
    hold("read")
    return rate

@task
def after(rate):
    hold("after")
    return rate

@workflow
def flow():
    return after(get_rate())
"""


@pytest.fixture(scope="module")
def server() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        with terminal.run_up("--slots", "4"):
            yield terminal


@dataclass
class Project:
    """A workflow whose calls log their argument. Files beside its directory make them fail or wait."""

    client: Client
    terminal: Terminal
    root: Path

    def write(self, body: str) -> Path:
        (path := self.terminal.directory / "flow.py").write_text(HEADER + indent(dedent(body), "    "))
        return path

    def fail(self, body: str, broken: str) -> Run:
        """Run a workflow until a call has failed, and repair that."""
        (self.root / f"break-{broken}").touch()
        run = self.client.get_run(self.terminal.submit(str(self.write(body))).split()[0])
        assert run.wait(60).state == "failed"
        (self.root / f"break-{broken}").unlink()
        self.take_log()
        return run

    def rerun(self, *arguments: str) -> str:
        """Rerun the latest run to its success, and return the calls that have run."""
        self.terminal.check_output("rerun", "last", "--watch", *arguments)
        return self.take_log()

    def take_log(self) -> str:
        names = (self.root / "log").read_text().split()
        (self.root / "log").write_text("")
        return " ".join(names)


@pytest.fixture
def project(server: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Project]:
    monkeypatch.setenv("WARRENER_STATE", server.environment["WARRENER_STATE"])
    (tmp_path / "project").mkdir()
    with Client() as client:
        yield Project(client, Terminal(tmp_path / "project", server.environment), tmp_path)


def test_rerun_continues_in_a_linked_run(project: Project) -> None:
    run = project.fail('return [step("a"), step.map(["b"]), step("c"), step("d")]', "c")
    failed = run.id
    with pytest.raises(ConflictError, match="its workflow function decides"):
        project.client.skip(failed, "step-3")
    with pytest.raises(ConflictError, match="--from TASK"):
        project.client.rerun(failed, ["step"], skip_downstream=True)
    with pytest.raises(NotFoundError, match="no task 'stop'"):
        project.client.rerun(failed, ["stop"])

    assert run.rerun().continues == failed
    assert (run.result(60), project.take_log()) == (["a", ["b"], "c", "d"], "c d")
    assert project.client.rerun_many([failed])[0].problem.startswith(f"run {run.id} has no failed or cancelled tasks")
    with pytest.raises(ConflictError, match="has succeeded"):
        run.rerun()


@pytest.mark.slow
def test_preview_of_an_argument_is_no_part_of_the_cache_key(project: Project) -> None:
    path = project.write("use(make())")
    path.write_text(path.read_text() + PREVIEWED_TASKS)
    previews = set()
    for calls in ("make use", "make"):
        run = project.client.get_run(project.terminal.submit(str(path)).split()[0])
        assert (run.result(60), project.take_log()) == (None, calls)
        previews.add(project.client.get_task(run.id, "make").output["preview"]["text"])
    assert len(previews) == 2


@pytest.mark.slow
def test_options_choose_what_is_repeated(project: Project) -> None:
    run = project.fail('step("a"); step.map(["b"]); step(extra); step("d")', "d")
    assert not project.client.rerun_many([run])[0].problem
    assert (project.client.get_run("last").result(60), project.take_log()) == (None, "d")
    assert project.rerun("--from", "step-2") == "b x d"
    assert project.rerun("--from", "workflow") == "a b x d"
    assert project.rerun("-p", "extra=y") == "y d"
    project.write('step("a"); step(extra); step("d")')  # The later calls may have depended on the removed one.
    assert project.rerun("--with", "flow.py") == "y d"


@pytest.mark.slow
def test_calls_after_a_changed_input_or_a_repaired_failure_run_again(project: Project) -> None:
    (data := project.terminal.directory / "data").write_text("old")
    body = """
        step("a")
        read(Path("data"))
        step("b")
        step.submit("handled").exception()
        step("c")
        step("d")
    """
    (project.root / "break-handled").touch()
    project.fail(body, "d")
    assert project.rerun() == "handled d"  # It has failed again, so nothing is new to the calls after it.
    data.write_text("new")
    assert project.rerun("--from", "step-5") == "new b handled c d"
    (project.root / "break-handled").unlink()
    assert project.rerun("--from", "step-5") == "handled c d"


@pytest.mark.slow
def test_calls_after_a_changed_state_run_again(project: Project) -> None:
    run = project.fail('step("a"); current_run().state["done"] = True; step("b"); step("c")', "c")
    project.terminal.check_output("run", "flow.py")
    run.rerun()
    assert (run.result(60), project.take_log()) == (None, "a b c b c")


@pytest.mark.slow
def test_call_runs_again_if_its_returned_file_was_replaced_after_the_run(project: Project) -> None:
    project.fail('model = append("a"); append("b"); step("c"); return read(model)', "c")
    assert project.rerun() == "c ab"
    (project.terminal.directory / "model").write_text("other")
    assert "Returned: 'ab'" in project.terminal.check_output("rerun", "last", "--from", "step", "--watch")
    assert project.take_log() == "a b c ab"


@pytest.mark.slow
def test_call_runs_again_if_a_large_result_has_its_file(project: Project) -> None:
    project.fail('model = append("ab")[0]; step("c"); return read(model)', "c")
    (project.terminal.directory / "model").write_text("other")
    assert project.rerun().startswith("ab c")


@pytest.mark.slow
def test_calls_before_a_given_start_are_reused_despite_cleanup(project: Project) -> None:
    project.fail('step("start")\ntry:\n    step("work")\nfinally:\n    step("stop")', "work")
    assert project.rerun("--from", "step-2") == "work stop"


@pytest.mark.slow
@pytest.mark.parametrize(("choice", "expected"), [("keep-work", "work stop"), ("repeat-work", "start work stop")])
def test_cleanup_needs_a_choice(project: Project, choice: str, expected: str) -> None:
    run = project.fail('step("start")\ntry:\n    step("work")\nfinally:\n    step("stop")', "work")
    with pytest.raises(ChoiceRequiredError, match="the cleanup step-3 has run after step,") as raised:
        run.rerun()
    assert [one.choose for one in raised.value.choices] == [["keep-work"], ["repeat-work"]]
    assert project.rerun("--choose", choice) == expected


@pytest.mark.slow
def test_cleanup_runs_again_after_the_same_failure(project: Project) -> None:
    run = project.fail('try:\n    step("work")\nfinally:\n    step("stop")\n    step("tell")', "work")
    (project.root / "break-work").touch()
    run.rerun()  # No work has finished, so there is nothing to choose.
    assert (run.wait(60).state, project.take_log()) == ("failed", "work stop tell")


@pytest.mark.slow
def test_cleanup_after_cached_calls_needs_no_choice(project: Project) -> None:
    body = 'step.options(cache=True)("kept")\ntry:\n    step("work")\nfinally:\n    step("stop")'
    project.fail(body, "work")
    assert project.rerun() == "work stop"


@pytest.mark.slow
def test_finally_block_of_a_succeeded_run_needs_a_choice(project: Project) -> None:
    project.write('step("start")\ntry:\n    step(extra)\nfinally:\n    step("stop")')
    project.terminal.check_output("run", "flow.py")
    project.take_log()
    assert "the cleanup step-3 has run after step" in project.terminal.run("rerun", "last", "-p", "extra=y").stderr
    assert project.rerun("-p", "extra=y", "--choose", "repeat-work") == "start y stop"


@pytest.mark.slow
def test_interrupted_script_resumes_only_with_a_choice(project: Project) -> None:
    project.write('step("start")\ntry:\n    step("hold")\nfinally:\n    step("stop")')
    (project.root / "hold-hold").touch()
    argv = [sys.executable, "-c", "import os, flow; flow.flow.options(choose=os.getenv('CHOICE')).run()"]
    options: dict[str, Any] = {"cwd": project.terminal.directory, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(argv, env=project.terminal.environment, **options) as process:
        assert process.stderr is not None
        assert any("holding" in line for line in process.stderr)
        process.send_signal(signal.SIGINT)
        process.stderr.read()
    (project.root / "hold-hold").unlink()
    assert project.take_log() == "start hold stop"
    refused = subprocess.run(argv, env=project.terminal.environment, check=False, **options)
    assert "flow.options(choose=['keep-work'])" in refused.stderr
    subprocess.run(argv, env=project.terminal.environment | {"CHOICE": "keep-work"}, check=True, **options)
    assert project.take_log() == "hold stop"


@pytest.mark.slow
@pytest.mark.parametrize(("number", "expected"), [(signal.SIGINT, "hold hold z"), (signal.SIGKILL, "z")])
def test_repeated_command_resumes(project: Project, number: signal.Signals, expected: str) -> None:
    project.write("""
        for future in as_completed(step.submit_map([*"abc"])):
            step.submit(future.result().upper())
        step.map([*"def"])
        return step("hold") + step("z")
    """)
    (project.root / "hold-hold").touch()
    logs = []
    for text, options in (("holding", ["--force"]), ("holding" if number == signal.SIGINT else "Resuming run", [])):
        with project.terminal.start_until(text, "run", "flow.py", *options) as (process, _):
            process.send_signal(number)
            process.communicate(timeout=60)
        logs.append(project.take_log())
    (project.root / "hold-hold").unlink()
    assert "Returned: 'holdz'" in project.terminal.check_output("run", "flow.py")
    assert f"{logs[1]} {project.take_log()}".strip() == expected


@pytest.mark.slow
def test_interrupted_script_has_a_short_traceback(project: Project) -> None:
    project.write('step("hold")')
    (project.root / "hold-hold").touch()
    with subprocess.Popen(
        [sys.executable, "-c", "from flow import flow; flow.run()"],
        cwd=project.terminal.directory, env=project.terminal.environment, stderr=subprocess.PIPE, text=True,
    ) as process:  # fmt: skip
        assert process.stderr is not None
        assert any("holding" in line for line in process.stderr)
        process.send_signal(signal.SIGINT)
        rest = process.stderr.read()
    assert re.findall(r", in (\S+)", rest) == ["<module>", "run", "run_workflow"], rest
    assert "was interrupted. Repeat the command to resume." in rest


@pytest.mark.slow
def test_call_with_an_unknown_target_stops_its_run(project: Project) -> None:
    project.write('try:\n    step.options(target="hpc")("work")\nfinally:\n    step("stop")')
    done = project.terminal.run("run", "flow.py")
    assert "step: there is no target 'hpc'. Set `target`" in done.stdout, done.stdout + done.stderr
    assert (done.returncode, project.take_log()) == (1, "stop")


@pytest.mark.slow
def test_killed_command_is_not_resumed_with_a_changed_input(project: Project) -> None:
    (data := project.terminal.directory / "data").write_text("old")
    project.write('return step("a") + read(Path("data")) + step("hold")')
    (project.root / "hold-hold").touch()
    with project.terminal.start_until("holding", "run", "flow.py"):
        project.client.pause("run/last")
    data.write_text("new")
    assert "cannot be resumed, because data changed" in project.terminal.run("resume", "last").stderr
    (project.root / "hold-hold").unlink()
    assert "Returned: 'anewhold'" in project.terminal.check_output("run", "flow.py")
    assert project.take_log() == "a old hold new hold"


def _write_rates_workflow(project: Project, options: str, expression: str) -> Path:
    """Write a workflow whose two calls both wait, and return the file that the first one reads."""
    (project.terminal.directory / "flow.py").write_text(RATES_WORKFLOW.format(options=options, expression=expression))
    (project.root / "hold-read").touch()
    (project.root / "hold-after").touch()
    (rates := project.terminal.directory / "rates.csv").write_text("1")
    return rates


def _interrupt_second_call(project: Project, during_first: Callable[[], object] = lambda: None) -> None:
    with project.terminal.start_until("holding read", "run", "flow.py", "--force") as (process, _):
        during_first()
        (project.root / "hold-read").unlink()
        assert process.stdout is not None
        assert any("holding after" in line for line in process.stdout)
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=60)
    (project.root / "hold-after").unlink()


@pytest.mark.slow
@pytest.mark.parametrize("reader", READERS)
def test_resume_repeats_a_call_whose_input_was_edited_while_it_ran(project: Project, reader: str) -> None:
    rates = _write_rates_workflow(project, *READERS[reader])
    _interrupt_second_call(project, lambda: rates.write_text("2"))
    choice = ()
    if reader != "declared":
        assert "rates.csv changed while get_rate was using it" in project.terminal.run("run", "flow.py").stderr
        choice = ("--choose", "repeat-work")
    assert "Returned: '2'" in project.terminal.check_output("run", "flow.py", *choice)
    rates.unlink()  # The repeated call must not have been cached as one that needs no file.
    assert project.terminal.run("run", "flow.py").returncode == 1


@pytest.mark.slow
@pytest.mark.parametrize("reader", READERS)
def test_resume_repeats_an_uncollected_call_whose_input_was_edited(project: Project, reader: str) -> None:
    rates = _write_rates_workflow(project, *READERS[reader])
    (project.root / "hold-after").unlink()
    with project.terminal.start_until("holding read", "run", "flow.py", "--force"):
        pass
    rates.write_text("2")
    with project.terminal.start_until("Resuming run", "run", "flow.py") as (process, _):
        (project.root / "hold-read").unlink()
        assert process.stdout is not None
        assert "Returned: '2'" in process.stdout.read()


@pytest.mark.slow
@pytest.mark.parametrize("command", ["run flow.py", "rerun last --watch"])
@pytest.mark.parametrize("reader", READERS)
def test_call_fails_like_a_new_one_if_its_input_was_deleted(project: Project, reader: str, command: str) -> None:
    rates = _write_rates_workflow(project, *READERS[reader])
    _interrupt_second_call(project)
    rates.unlink()
    done = project.terminal.run(*command.split(), *(["--choose", "repeat-work"] if "uncached" in reader else []))
    assert done.returncode == 1
    assert "rates.csv" in done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "command", "expected"),
    [
        ("outputs='rates.csv'", '["sed", "-i", "s/1/11/", "rates.csv"]', "11"),
        ("cache=True, outputs='rates.csv'", '["sed", "-i", "s/1/11/", "rates.csv"]', "11"),
        ("", '"printf 2 >> rates.csv", shell=True', "12"),
    ],
)
def test_resume_keeps_a_call_whose_program_has_changed_its_file(
    project: Project, options: str, command: str, expected: str
) -> None:
    rates = _write_rates_workflow(project, options, f"subprocess.call({command})")
    _interrupt_second_call(project)
    project.terminal.check_output("run", "flow.py")
    assert rates.read_text() == expected


def _append(path: Path, text: str) -> None:
    with path.open("a") as file:
        file.write(text)


@pytest.mark.slow
@pytest.mark.parametrize(("choice", "expected"), [("repeat-work", "'12'"), ("keep-work", "'1'")])
def test_resume_asks_who_has_appended_to_the_input_of_a_program(project: Project, choice: str, expected: str) -> None:
    rates = _write_rates_workflow(project, *READERS["passed to a program"])
    _interrupt_second_call(project, lambda: _append(rates, "2"))
    refused = project.terminal.run("run", "flow.py")
    assert refused.returncode != 0
    assert "rates.csv changed while get_rate was using it" in refused.stderr
    assert f"Returned: {expected}" in project.terminal.check_output("run", "flow.py", "--choose", choice)
    assert "Returned: '12'" in project.terminal.check_output("run", "flow.py")


@pytest.mark.slow
def test_killed_command_asks_too_who_has_appended_to_an_input(project: Project) -> None:
    rates = _write_rates_workflow(project, *READERS["passed to a program"])
    with project.terminal.start_until("holding read", "run", "flow.py", "--force") as (process, _):
        _append(rates, "2")
        (project.root / "hold-read").unlink()
        assert process.stdout is not None
        assert any("holding after" in line for line in process.stdout)
    assert "rates.csv changed while get_rate was using it" in project.terminal.run("run", "flow.py").stderr


@pytest.mark.slow
def test_file_that_grows_during_every_call_stays_an_input(project: Project) -> None:
    rates = _write_rates_workflow(project, *READERS["passed to a program"])
    rates.write_text("5")  # Other tests have cached a result for the usual content.
    (project.root / "hold-after").unlink()
    for row in "34":
        (project.root / "hold-read").touch()
        with project.terminal.start_until("holding read", "run", "flow.py") as (process, _):
            _append(rates, row)
            (project.root / "hold-read").unlink()
            process.communicate(timeout=60)
    assert "Returned: '534'" in project.terminal.check_output("run", "flow.py")


@pytest.mark.slow
def test_timeouts_and_polls_do_not_keep_later_calls_from_being_reused(project: Project) -> None:
    body = """
        if os.path.exists("../break-last"):  # The first run is slow, and so has more timers and polls.
            Path("../hold-a").touch()
        first = step.submit("a")
        for _ in range(3):
            wait([first], timeout=0.01)
            first.done()
        Path("../hold-a").unlink(missing_ok=True)
        first.result(timeout=100)
        pending = step.submit_map(["b", "c"])
        while pending:
            pending = wait(pending, 100, "FIRST_COMPLETED").not_done
        step("d")
        step("last")
    """
    project.fail(body, "last")
    assert project.rerun() == "last"
