"""The workflows of the generated load. Jobs and calls log their start to the history and have verifiable results.

A job's result is its attempt number, so the checker can verify that the stored result comes from the attempt that the
store names.
"""

from __future__ import annotations

import shlex
from functools import cache
from pathlib import PurePath
from typing import Any

from scripts.orchestrator.history.log import SHELL_PREAMBLE

WorkflowDict = dict[str, Any]

_PARAMS = {"n": 0, "code": 0, "seconds": {"type": "number", "default": 0}}
_RESULT = 'echo $WARRENER_ATTEMPT >"$WARRENER_OUTPUT"; note end; '

_LONG = '[ "$LONG" = 0 ] || sleep "$LONG"; '
_ITEMS = " ".join(map(str, range(8)))

_FIRST_IS_LONG = '[ "$WARRENER_ATTEMPT" -gt 1 ] || sleep "$LONG"; '
"""Only the first attempt is slow. What matters is whether a second attempt starts, and not how long it takes."""


@cache
def job(history: str) -> WorkflowDict:
    """Return a workflow with one short job."""
    return _make_workflow("job", {"first": _make_job(history, _RESULT)})


@cache
def pinned(history: str, host: str) -> WorkflowDict:
    """Return a workflow with one short job that can run only on `host`."""
    return _make_workflow("pinned", {"first": {"requires": f"host == '{host}'", **_make_job(history, _RESULT)}})


@cache
def call(history: str) -> WorkflowDict:
    """Return a workflow with one short call."""
    return _make_workflow("call", {"double": {"call": _make_call("{{ params.n }}", "double", history)}})


@cache
def jobs(history: str) -> WorkflowDict:
    """Return a workflow with two jobs, the second of which can be slow."""
    return _make_workflow("jobs", _two_jobs(history))


@cache
def files(history: str) -> WorkflowDict:
    """Return a workflow with two jobs that pass two files.

    The second job fails unless both files come from the attempt of the first job whose result was stored.
    """
    names = ["one", "two"]
    made = 'read ONE <one; read TWO <two; [ "$ONE $TWO" = "$MADE $MADE" ] || exit 9; '
    tasks = {
        "first": _make_job(history, "echo $WARRENER_ATTEMPT | tee one >two; " + _RESULT, outputs=names),
        "second": _make_last_job(history, made, inputs=names, env={"MADE": "{{ tasks.first.output }}"}),
    }
    return _make_workflow("files", tasks)


@cache
def whole(history: str) -> WorkflowDict:
    """Return a workflow that builds an empty environment, stages a file from it, and runs two jobs in it."""
    tasks = _two_jobs(history, "[ -s data/file ] || exit 9; ", pip=[])
    tasks["first"]["needs"] = ["file"]
    return _make_workflow("whole", {**_environment_and_file(), **tasks})


@cache
def slurm(history: str) -> WorkflowDict:
    """Return a typical experiment: build an environment, stage a file in, run a job, and stage the result out."""
    works = "[ -s data/file ] || exit 9; mkdir -p results; cp data/file results/file; "
    result = f"file:{PurePath(history).parent}/results/{{{{ run.id }}}}"
    return _make_workflow(
        "slurm",
        {
            **_environment_and_file(),
            "compute": {"needs": ["file"], **_make_last_job(history, works, inputs=["data/file"], outputs=["results"])},
            "deliver": {"needs": ["compute"], "stage": [{"from": "results/file", "to": result}]},
        },
    )


@cache
def classes(history: str) -> WorkflowDict:
    """Return a workflow with jobs of three classes that use placement rules: `requires`, slots and `together`."""
    short = _make_job(history, _RESULT)
    tasks = {
        "urgent": {"task_class": "urgent", "start_timeout": "1h", "requires": "slots >= 1", **short},
        "batch": {"task_class": "batch", "slots": 2, "spread": {"by": "worker", "max": 1}, **short},
        "last": {"needs": ["urgent", "batch"], "together": {"with": "urgent"}, **_make_last_job(history)},
    }
    return _make_workflow("classes", tasks) | {"concurrency": {"key": "{{ run.owner }}-{{ params.n % 8 }}", "max": 2}}


@cache
def branches(history: str) -> WorkflowDict:
    """Return a workflow with a two-way switch, a failure that another task handles, and a job that joins both."""
    short = _make_job(history, _RESULT)
    tasks = {
        "way": {"switch": {"on": "{{ params.n % 2 }}", "cases": {"0": "even", "1": "odd"}}},
        "even": {"needs": [{"task": "way", "case": "even"}], **short},
        "odd": {"needs": [{"task": "way", "case": "odd"}], **short},
        "fails": _make_job(history, "note end; exit 4"),
        "repairs": {"needs": [{"task": "fails", "on": "failed"}], "handles_failure": True, **short},
        "last": {"needs": ["even", "odd", "repairs"], "join": "none_failed", **_make_last_job(history)},
    }
    return _make_workflow("branches", tasks)


@cache
def maps(history: str) -> WorkflowDict:
    """Return a workflow that maps a job over eight items, followed by a job that checks the results and their order."""
    item = _make_job(history, 'echo "$ITEM" >"$WARRENER_OUTPUT"; note end; ', env={"ITEM": "{{ item }}"})
    made = {"MADE": "{{ tasks.each.output | join(' ') }}"}
    tasks = {
        "each": {"for_each": [int(item) for item in _ITEMS.split()], **item},
        "last": _make_last_job(history, f'[ "$MADE" = "{_ITEMS}" ] || exit 9; ', env=made),
    }
    return _make_workflow("maps", tasks)


@cache
def parts(history: str) -> WorkflowDict:
    """Return a workflow with a job that writes a checkpoint and is resumed.

    The job fails unless its `before`, main and `after` commands each run once, in that order.
    """
    steps = '"$WARRENER_CHECKPOINT/steps-$WARRENER_ATTEMPT"'
    saves = '[ -e "$WARRENER_CHECKPOINT/state" ] || { : >"$WARRENER_CHECKPOINT/state"; note end; exit 85; }; '
    job = _make_job(
        history, f"printf main >>{steps}; {saves}{_RESULT}", checkpoint={"signal": "USR1", "exit": 85},
        before={"shell": f"printf before, >>{steps}"}, after={"shell": f'[ "$(cat {steps})" = before,main ]'},
    )  # fmt: skip
    return _make_workflow("parts", {"first": job})


@cache
def grows(history: str) -> WorkflowDict:
    """Return a workflow with a map whose items come from the output of a call, and a job that waits for all of them."""
    tasks = {
        "t1": _make_plain_call(1),
        "each": {
            "for_each": "{{ [tasks.t1.output, 3] }}",
            "call": {"function": "load.plain", "args": {"n": "{{ item }}"}},
        },
        "last": {"needs": ["each"], **_make_last_job(history)},
    }
    return _make_workflow("grows", tasks)


@cache
def halts(history: str) -> WorkflowDict:
    """Return a workflow with a job whose failure halts the run, a call that the halt ends, and a `finally` call."""
    tasks = {
        "first": _make_last_job(history),
        "t2": {"approve": True, **_make_plain_call(2)},
        "t1": _make_plain_call(1),
    }
    return _make_workflow("halts", tasks) | {"on_failure": "fail_fast", "finally": ["t1"]}


@cache
def approval(history: str) -> WorkflowDict:
    """Return a workflow with a job that waits for approval."""
    return _make_workflow("approval", {"first": {"approve": True, **_make_last_job(history)}})


@cache
def large(history: str) -> WorkflowDict:
    """Return a workflow with a job that may fail once, followed by enough calls to need chunked expansion.

    A switch skips all but a few of the calls.
    """
    first = _make_job(history, _RESULT + '[ "$WARRENER_ATTEMPT" -gt 1 ] || exit "$CODE"')
    branch = {"needs": ["first"], "switch": {"cases": {"params.n < 0": "most"}, "default": "few"}}
    some = {
        f"t{n}": {"needs": [{"task": "way", "case": "most" if n % 500 else "few"}], **_make_plain_call(n)}
        for n in range(5_000)
    }
    return _make_workflow("large", {"first": first, "way": branch, **some})


@cache
def calls(history: str) -> WorkflowDict:
    """Return a workflow with two calls, the second of which is marked `once`."""
    tasks = {
        "double": {"call": _make_call("{{ params.n }}", "double", history)},
        "fourfold": {"call": _make_call("{{ tasks.double.output }}", "fourfold", history) | {"once": True}},
    }
    return _make_workflow("calls", tasks)


@cache
def timed(history: str) -> WorkflowDict:
    """Return a workflow with a job that fails once, and is retried after a delay and within a deadline."""
    job = _make_job(history, '[ "$WARRENER_ATTEMPT" -gt 1 ] || exit 3; ' + _RESULT)
    again = {**job, "retries": {"count": 3, "delay": "2s"}, "start_timeout": "10m", "deadline": "10m"}
    return _make_workflow("timed", {"again": again})


@cache
def long(history: str, lease_s: float | None, *, call: bool) -> WorkflowDict:
    """Return a workflow with a slow job or call that has the given lease, followed by a short call."""
    first: dict[str, Any] = _make_job(history, _FIRST_IS_LONG + _RESULT)
    if call:
        first = {"call": _make_call("{{ params.n }}", "long", history) | {"once": True}}
    if lease_s is not None:
        first["lease"] = f"{lease_s:g}s"
    after = {"needs": ["long"], "call": {"function": "load.plain", "args": {"n": 1}}}
    return _make_workflow("long", {"long": first, "after": after})


@cache
def many(tasks: int, gate: str) -> WorkflowDict:
    """Return a workflow with `tasks` calls that log nothing. If `gate` is given, they wait until that file exists."""
    some: WorkflowDict = {f"t{n}": _make_plain_call(n) for n in range(tasks)}
    if gate:
        shell = f"until [ -e {shlex.quote(gate)} ]; do sleep 0.1; done; echo $WARRENER_ATTEMPT >$WARRENER_OUTPUT"
        some = {"gate": {"shell": shell}} | {name: {**call, "needs": ["gate"]} for name, call in some.items()}
    return _make_workflow("many", some)


@cache
def escapes(_history: str) -> WorkflowDict:
    """Return a workflow with calls that raise `BaseException` subclasses. Each must fail without affecting others."""
    errors = ("SystemExit", "KeyboardInterrupt", "GeneratorExit", "Panic")
    return _make_workflow(
        "escapes", {e.lower(): {"call": {"function": "load.escape", "args": {"error": e}}} for e in errors}
    )


@cache
def blocks(_history: str) -> WorkflowDict:
    """Return a workflow with a call that blocks the event loop for longer than the worker lets other calls wait."""
    args = {"n": "{{ params.n }}", "seconds": 5}
    return _make_workflow("blocks", {"double": {"call": {"function": "load.block", "args": args}}})


def _make_workflow(name: str, tasks: WorkflowDict) -> WorkflowDict:
    return {"workflow": name, "params": _PARAMS, "tasks": tasks}


def _environment_and_file() -> WorkflowDict:
    source = "file:{{ tasks.python.output.path }}/pyvenv.cfg"
    return {"python": {"environment": {"pip": []}}, "file": {"stage": [{"from": source, "to": "data/file"}]}}


def _two_jobs(history: str, before: str = "", **job_fields: Any) -> dict[str, Any]:
    return {
        "first": _make_job(history, before + _RESULT, **job_fields),
        "second": {"needs": ["first"], **_make_last_job(history, **job_fields)},
    }


def _make_last_job(history: str, before: str = "", **job_fields: Any) -> dict[str, Any]:
    """Return a job whose duration and exit code come from the run's parameters."""
    return _make_job(history, before + _LONG + _RESULT + 'exit "$CODE"', **job_fields)


def _make_job(history: str, script: str, env: dict[str, str] | None = None, **job_fields: Any) -> dict[str, Any]:
    known = {"HISTORY": history, "LONG": "{{ params.seconds }}", "CODE": "{{ params.code }}"}
    return {**job_fields, "shell": SHELL_PREAMBLE + script, "env": known | (env or {})}


def _make_plain_call(n: int) -> dict[str, Any]:
    return {"call": {"function": "load.plain", "args": {"n": n}}}


def _make_call(n: str, task: str, history: str) -> dict[str, Any]:
    args = {"n": n, "run": "{{ run.id }}", "task": task, "history": history, "seconds": "{{ params.seconds }}"}
    return {"function": "load.double", "args": args}
