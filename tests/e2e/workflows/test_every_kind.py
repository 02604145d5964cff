"""Every kind of task on one `warrener up` in asyncio's debug mode."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.asyncio_debug import DEBUG_ENV, list_unsafe_calls
from tests.support.servers.process import ManagedProcess
from tests.support.terminal import WARRENER, Terminal
from tests.support.wheels import write_wheel
from warrener import Client
from warrener.model.task_kinds import TaskKind

pytestmark = pytest.mark.expensive

WORKFLOW = """\
workflow: kinds
publish: [sum.txt]
tasks:
  fetch: {stage: [{from: "file:numbers.txt", to: in.txt}]}
  pause: {wait: {}, delay: 0.1s}
  ask: {approve: {fields: {note: ""}, timeout: 0.1s, default: approve}}
  in_thread: {call: {function: sums.add, args: {a: 1, b: 2}}}
  on_loop: {call: {function: sums.double, args: {a: 2}}}
  choose: {needs: [in_thread], switch: {on: tasks.in_thread.output, cases: {3: three}, default: other}}
  each: {needs: [{task: choose, case: three}], for_each: [1, 2], shell: "echo {{ item }}"}
  sum:
    needs: [fetch, pause, ask, each, on_loop]
    awaits: [{file: numbers.txt}]
    pip: [scoring==2]
    inputs: [in.txt]
    outputs: [sum.txt]
    shell: cat in.txt > sum.txt; python -c "import scoring; print(scoring.VERSION)" | tee -a sum.txt
  export: {needs: [sum], stage: [{from: sum.txt, to: "file:exported.txt"}]}
"""
APP = """\
import warrener


@warrener.task(worker="sums")
def add(a, b):
    print("adding")
    warrener.progress(0.5, "half")
    return a + b


@warrener.task(worker="sums")
async def double(a):
    print("doubling")
    return 2 * a
"""
SCRIPT = """\
from warrener import Executor, task, workflow


@task
def square(x):
    print("squaring")
    return x * x


@workflow
def flow():
    print("starting")
    return square(3)


if __name__ == "__main__":
    with Executor() as pool:
        print("results:", flow(), pool.submit(pow, 2, 8).result())
"""


def test_no_thread_touches_an_event_loop_in_any_kind_of_task(tmp_path: Path) -> None:
    for name, text in {"kinds.yaml": WORKFLOW, "sums.py": APP, "flow.py": SCRIPT, "numbers.txt": "1\n"}.items():
        (tmp_path / name).write_text(text)
    write_wheel(tmp_path, "scoring", 2)
    index = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path)}
    terminal = Terminal.create(tmp_path, **DEBUG_ENV, **index)
    command = [WARRENER, "up", "--slots=4", "--app=sums"]
    up = ManagedProcess.start("up", command, log=tmp_path / "up.log", env=terminal.environment, cwd=tmp_path)
    try:
        up.wait_until(lambda: "Ctrl-C to stop" in up.log.read_text(), timeout_s=240)
        run = terminal.run("run", "kinds.yaml")
        script = subprocess.run(
            [sys.executable, "flow.py"], cwd=tmp_path, env=terminal.environment, capture_output=True, text=True,
            timeout=240, check=False,
        )  # fmt: skip
        with Client(f"unix:{tmp_path}/state/gateway.sock") as client:
            kinds = {task.kind for one in client.list_runs().runs for task in client.get_status(one.id).tasks}
    finally:
        up.stop()

    assert list_unsafe_calls(up.log.read_text(), run.stdout, run.stderr, script.stderr) == []
    assert run.returncode == 0, run.stdout + run.stderr
    assert (tmp_path / "results/sum.txt").read_text() == (tmp_path / "exported.txt").read_text() == "1\n2\n"
    assert "results: 9 256" in script.stdout, script.stderr
    assert kinds == set(TaskKind)
