"""The pytest fixture `run_workflow`, with which users test their own workflows."""

from __future__ import annotations

import logging
import subprocess
import sys
import threading
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import psutil
import pytest

from warrener import TaskFailedError
from warrener_plugins.workflow_testing import Files

GUIDE = Path(__file__).parents[3] / "docs/how-to/testing.md"
ETL = """
from dataclasses import dataclass
from datetime import date
from pathlib import Path

from warrener import File, shell, task, workflow

@dataclass
class Total:
    value: int

@task(awaits=File("incoming/{day}.csv"), pip=["no-such-package"], target="hpc", secrets={"KEY": "key"})
def extract(day: date) -> list[int]:
    raise RuntimeError("this must not run")

@task
def square(n: int) -> int:
    print("squaring", n)
    return n * n

@task(retries={"count": 2, "delay": "1h"})
def load(values, report=None) -> Total:
    raise RuntimeError("this must not run")

@workflow(notify="ada@example.org")
def etl(day: date):
    report = shell.options(outputs="report.txt")("no-such-program {day} > {outputs}", day=day)
    return load(square.map(extract(day)), report), load([])
"""

FLOWS = """
import time
from datetime import timedelta

from warrener import File, approve, current_run, now, shell, sleep, task, wait_for, workflow

@task
def fetch(key):
    raise RuntimeError("this must not run")

@task
def unused():
    raise RuntimeError("this must not run")

@workflow
def inner():
    try:
        fetch.map(["a"])
    except KeyError as error:
        return error.args

@task(worker="images")
def get_pid():
    return __import__("os").getpid()

@workflow
def recover():
    assert get_pid() == get_pid()
    return [inner(), *fetch.options(worker="images").map(["b"]), shell.submit("scp a b:").exception().returncode]

@workflow
def waits():
    state = current_run().state
    while now() < state["last"] + timedelta(days=2):
        sleep("1d")
    state["last"] = now()
    return approve("One?"), approve("Two?"), wait_for(File("never"))

@workflow
async def awaits():
    import asyncio
    await asyncio.sleep(86_400)
    async with asyncio.timeout(3_600):
        return await fetch.submit(1), approve("Publish?", fields={"limit": float})

@workflow
def unstable():
    fetch(time.time_ns())

@workflow
def single():
    fetch(1)
"""

PIPELINE = """
workflow: pipeline
params: {samples: [A, B]}
publish: [all.txt]
tasks:
  fetch:
    stage: [{from: "https://example.org/genome.fa", to: genome.fa}]
  align:
    for_each: params.samples
    inputs: [genome.fa, "data/{{ item }}.fastq"]
    outputs: ["mapped/{{ item }}.bam"]
    delay: 1h
    shell: cat {{ inputs }} > {{ outputs }}
  merge:
    inputs: ["mapped/*.bam"]
    outputs: [all.txt]
    shell: cat mapped/*.bam > all.txt; echo merged; echo warning >&2
"""


def define(**tasks):
    return {"workflow": "example", "tasks": tasks}


@pytest.fixture
def project(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data/A.fastq").write_text("A\n")
    (tmp_path / "pipeline.yaml").write_text(PIPELINE)
    (tmp_path / "etl.py").write_text(ETL)
    (tmp_path / "flows.py").write_text(FLOWS)
    return tmp_path


@pytest.mark.slow
def test_python_workflow_runs_with_stubs(run_workflow, project, monkeypatch):
    monkeypatch.delitem(sys.modules, "etl", raising=False)  # Another test may have loaded a file of this name.
    reports = []

    def load(values, report=None):
        reports.extend([report.read_text()] if report else [])
        if len(reports) == 1 and report:
            raise ConnectionError("the database is down")
        return date(2026, 1, 1 + sum(values))

    stubs = {"extract": [2, 3], "square[1]": 10, "no-such-program": Files({"*": "text"}), "load": load}
    run = run_workflow(project / "etl.py", {"day": date(2026, 12, 1)}, stubs=stubs)
    assert run.result == (date(2026, 1, 15), date(2026, 1, 1))
    assert run.tasks["extract"].calls == [{"day": date(2026, 12, 1)}]
    assert [run.tasks[f"square[{n}]"].output for n in range(2)] == [4, 10]
    assert run.tasks["square[0]"].log == "squaring 2\n"
    assert (run.tasks["load"].attempts, reports) == (2, ["text", "text"])
    assert run.tasks["load-2"].output == date(2026, 1, 1)
    assert "etl" not in sys.modules


@pytest.mark.slow
def test_workflow_function_catches_the_exception_of_a_stub(run_workflow, project):
    stubs = {"fetch": Mock(side_effect=KeyError("a")), "fetch[b]": 2, "scp": Mock(side_effect=OSError), "unused": 0}
    run = run_workflow(f"{project}/flows.py:recover", stubs=stubs)
    assert run.result == [("a",), 2, 1]
    unstubbed = {"get_pid": "succeeded", "get_pid-2": "succeeded"}
    assert run.states == {"inner.fetch[a]": "failed", "fetch[b]": "succeeded", "scp": "failed", **unstubbed}


@pytest.mark.slow
def test_clock_approvals_sensors_and_state_have_stubs(run_workflow, project):
    start = datetime(2026, 12, 1, tzinfo=UTC)
    stubs = {"now": start, "approve": True, "approve-2": False, "wait": [{"files": ["a"]}], "state": {"last": start}}
    run = run_workflow(f"{project}/flows.py:waits", stubs=stubs)
    assert run.result == (True, False, [{"files": ["a"]}])
    assert run.saved_state == {"last": start + timedelta(days=2)}


@pytest.mark.slow
def test_workflow_function_that_does_not_repeat_itself_fails(run_workflow, project):
    with pytest.raises(TaskFailedError, match=r"flows.py:\d+: the workflow function does not repeat itself"):
        run_workflow(f"{project}/flows.py:unstable", stubs={"fetch": None})


@pytest.mark.slow
def test_unknown_stub_of_a_python_workflow_is_an_error(run_workflow, project):
    with pytest.raises(ValueError, match=r"no task 'fetsh'.*did you mean 'fetch'"):
        run_workflow(f"{project}/flows.py:single", stubs={"fetsh": None, "fetch": None})


@pytest.mark.slow
def test_python_workflow_works_where_the_test_has_gone(run_workflow, tmp_path, monkeypatch):
    (tmp_path / "writes.py").write_text(
        "from warrener import task, workflow\n"
        "@task\n"
        "def save(): open('model.txt', 'w').close()\n"
        "@workflow\n"
        "def flow(): save()"
    )
    (tmp_path / "scratch").mkdir()
    monkeypatch.chdir(tmp_path / "scratch")
    run_workflow(tmp_path / "writes.py")
    assert [*tmp_path.rglob("model.txt")] == [tmp_path / "scratch/model.txt"]


@pytest.mark.slow
def test_files_of_stubs_do_not_stay_in_the_project(run_workflow, tmp_path):
    (tmp_path / "reads.py").write_text(
        "from warrener import shell, workflow\n"
        "@workflow\n"
        "def flow(): return [path.read_text() for path in shell('fetch', outputs=['old.txt', 'new.txt'])]"
    )
    (tmp_path / "old.txt").write_text("real")
    run = run_workflow(tmp_path / "reads.py", stubs={"fetch": Files({"*.txt": "stub"})})
    assert run.result == ["stub", "stub"]
    assert {path.name: path.read_text() for path in tmp_path.glob("*.txt")} == {"old.txt": "real"}


@pytest.mark.slow
def test_file_pipeline_leaves_the_project_and_the_process_as_they_were(run_workflow, project, monkeypatch, capsys):
    monkeypatch.chdir(project)
    monkeypatch.setenv("WARRENER_STATE", str(project / ".warrener"))
    monkeypatch.setenv("WARRENER_GATEWAY", "http://127.0.0.1:1")
    (project / "warrener.toml").write_text("not TOML")

    def observe():
        handlers = [(handler, handler.level) for handler in logging.root.handlers]
        return sorted(project.rglob("*")), logging.root.level, handlers

    before, threads, children = observe(), {*threading.enumerate()}, {*psutil.Process().children()}
    stubs = {"fetch": Files({"genome.fa": "genome\n"}), "align[B]": Files({"mapped/*.bam": b"stub\n"})}
    run = run_workflow(project / "pipeline.yaml", stubs=stubs)
    assert (run.published / "all.txt").read_text() == "genome\nA\nstub\n"
    assert (run.directory / "mapped/B.bam").read_text() == "stub\n"
    assert run.states == dict.fromkeys(["fetch", "align", "align[A]", "align[B]", "merge"], "succeeded")
    assert sorted(run.tasks["merge"].log.split()) == ["merged", "warning"]
    (command,) = run.tasks["align"].calls
    assert (command.task, command.outputs) == ("align[B]", ["mapped/B.bam"])
    assert "data/B.fastq" in command.text
    assert {name: path.read_text() for name, path in command.inputs.items()} == {"genome.fa": "genome\n"}
    assert observe() == before
    for thread in {*threading.enumerate()} - threads:
        thread.join(60)  # The database's idle threads have been told to exit.
        assert not thread.is_alive()
    assert {*psutil.Process().children()} <= children
    assert capsys.readouterr() == ("", "")


@pytest.mark.slow
def test_yaml_workflow_gets_a_code_package(run_workflow, tmp_path):
    (tmp_path / "maths.py").write_text("def pair(n):\n    return n, n\n")
    run = run_workflow(define(pair={"function": "maths:pair", "kwargs": {"n": 1}}), code=tmp_path)
    assert run.tasks["pair"].output == (1, 1)


def test_failed_run_raises_with_the_task_and_its_log(run_workflow):
    with pytest.raises(TaskFailedError, match=r"(?s)Task broken failed: .*exit code 3.*\| s3 is missing"):
        run_workflow(define(broken={"shell": "echo s3 is missing; exit 3"}))


@pytest.mark.slow
async def test_expected_failure_can_be_examined_in_an_async_test(run_workflow):
    upload, alert = Mock(side_effect=subprocess.CalledProcessError(75, "scp")), AsyncMock()
    definition = define(
        upload={"shell": "scp a b:", "retries": {"count": 2, "delay": "1h", "on": ["exit:75"]}},
        alert={"needs": [{"task": "upload", "on": "failed"}], "call": {"function": "chat.post", "args": {"n": 1}}},
        forgotten={"call": {"function": "chat.post"}},
    )
    run = run_workflow(definition, stubs={"upload": upload, "alert": alert}, check=False)
    assert (run.state, run.result) == ("failed", None)
    assert run.states == {"upload": "failed", "alert": "succeeded", "forgotten": "failed"}
    assert upload.call_count == 3
    assert "CalledProcessError" in run.tasks["upload"].log
    assert "stubs={'forgotten'" in run.tasks["forgotten"].error
    alert.assert_awaited_once_with(n=1)


def test_failed_assertion_in_a_stub_fails_the_test_even_if_the_run_succeeds(run_workflow):
    with pytest.raises(AssertionError, match="wrong command"):
        run_workflow(
            define(a={"shell": "true", "allow_failure": True}),
            stubs={"a": Mock(side_effect=AssertionError("wrong command"))},
        )


def test_approvals_external_jobs_and_secrets(run_workflow):
    definition = define(
        today={"function": "clock:today"},
        ask={"approve": {"fields": {"ok": False}}},
        simulate={"external": {"name": "cluster", "args": {"ok": "{{ tasks.ask.output.ok }}"}}},
        watch={"awaits": {"event": "go"}, "argv": ["echo", "{{ awaited[0].level }}"]},
        login={"shell": 'test "$KEY" = hunter22', "env": {"KEY": "secret://key"}, "resources": {"cpus": 512}},
    )
    stubs = {"ask": {"ok": True}, "simulate": 7, "watch": None}
    stubs["today"] = date(2026, 12, 1)
    run = run_workflow(definition, stubs=stubs, secrets={"key": "hunter22"})
    assert run.tasks["today"].output == date(2026, 12, 1)
    assert (run.tasks["simulate"].calls, run.tasks["simulate"].output) == ([{"ok": True}], 7)


@pytest.mark.parametrize(
    ("name", "message"), [("alig", "no task 'alig'.*did you mean"), ("align[C]", r"no task 'align\[C\]'.*align\[A\]")]
)
def test_unknown_stub_is_an_error(run_workflow, name, message):
    with pytest.raises(ValueError, match=message):
        run_workflow(define(align={"for_each": ["A"], "shell": "true"}), stubs={name: None})


@pytest.mark.slow
def test_timeout_explains_the_wait_and_stops_the_jobs(run_workflow, tmp_path):
    definition = define(
        slow={"shell": f"echo $$ > {tmp_path}/pid; exec sleep 600"}, wait={"awaits": {"event": "go"}, "shell": "true"}
    )
    with pytest.raises(TimeoutError, match=r"(?s)after 2 s.*wait: .*go"):
        run_workflow(definition, timeout=2)
    for path in tmp_path.glob("pid"):  # On a very busy machine, the job may not have started.
        assert not psutil.pid_exists(int(path.read_text()))


@pytest.mark.slow
def test_loading_the_plugin_imports_nothing_of_the_engine():
    code = "import sys, warrener_plugins.workflow_testing.plugin; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True).stdout.split()
    assert not {"warrener", "warrener_services", "pydantic"} & {*modules}


@pytest.mark.slow
def test_fixture_is_available_in_another_project(pytester):
    pytester.makepyfile(
        etl=ETL,
        test_guide=GUIDE.read_text().partition("```python\n")[2].partition("```")[0],
        test_etl="""
        from unittest.mock import Mock

        from etl import Total, etl, extract, load
        from warrener import task, workflow
        from warrener_plugins.workflow_testing import Files

        STUBS = {extract: [], "no-such-program": Files({"report.txt": ""})}

        def test_passes(run_workflow):
            run = run_workflow(etl, {"day": "2026-12-01"}, stubs={**STUBS, load: Total(1), "load-2": Total(2)})
            assert run.result == (Total(1), Total(2))

        def test_local_workflow(run_workflow):
            @task
            def double(n):
                return 2 * n

            @workflow
            def local():
                return double(2)

            assert run_workflow(local).result == 4

        def test_fails(run_workflow):
            run_workflow(etl, {"day": "2026-12-01"}, stubs={**STUBS, load: Mock(side_effect=OSError("no route"))})
        """,
    )
    result = pytester.runpytest_subprocess("-W", "error", "-p", "no:asyncio", "-p", "no:cacheprovider")
    result.assert_outcomes(passed=3, failed=1)
    result.stdout.fnmatch_lines(
        ["*OSError: no route", "*direct cause*", "*Task load* failed after 3 attempts: OSError: no route"]
    )
    assert not [*Path(pytester.path).glob(".warrener")]


@pytest.mark.slow
def test_async_workflow_skips_its_sleep_but_not_its_timeout(run_workflow, project):
    result = run_workflow(f"{project}/flows.py:awaits", stubs={"fetch": 5, "approve": {"limit": 2}})
    assert repr(result.result) == "(5, {'limit': 2.0})"
