"""The workflows of a load. Every job and call notes in the history that it began, and has a result that can be checked.

A job's result is the number of its attempt: what the store keeps must be that of the attempt which it thinks it is.
"""

from __future__ import annotations

import shlex
from functools import cache
from pathlib import PurePath
from typing import Any

from tests.support.history.log import SHELL_PREAMBLE

WorkflowDict = dict[str, Any]

_PARAMS = {"n": 0, "code": 0, "seconds": {"type": "number", "default": 0}}
_RESULT = 'echo $WARRENER_ATTEMPT >"$WARRENER_OUTPUT"; note end; '

_LONG = '[ "$LONG" = 0 ] || sleep "$LONG"; '
_ITEMS = " ".join(map(str, range(8)))

_FIRST_IS_LONG = '[ "$WARRENER_ATTEMPT" -gt 1 ] || sleep "$LONG"; '
"""Only the first attempt takes long: whether a second one comes is what matters, not its length."""


@cache
def job(history: str) -> WorkflowDict:
    """One short job."""
    return _make_workflow("job", {"first": _make_job(history, _RESULT)})


@cache
def pinned(history: str, host: str) -> WorkflowDict:
    """One short job that only this host may do."""
    return _make_workflow("pinned", {"first": {"requires": f"host == '{host}'", **_make_job(history, _RESULT)}})


@cache
def call(history: str) -> WorkflowDict:
    """One short call."""
    return _make_workflow("call", {"double": {"call": _make_call("{{ params.n }}", "double", history)}})


@cache
def jobs(history: str) -> WorkflowDict:
    """Two jobs, of which the second takes its time."""
    return _make_workflow("jobs", _two_jobs(history))


@cache
def files(history: str) -> WorkflowDict:
    """Two jobs, of which the second fails unless it has both files, and of the attempt whose result the store has."""
    names = ["one", "two"]
    made = 'read ONE <one; read TWO <two; [ "$ONE $TWO" = "$MADE $MADE" ] || exit 9; '
    tasks = {
        "first": _make_job(history, "echo $WARRENER_ATTEMPT | tee one >two; " + _RESULT, outputs=names),
        "second": _make_last_job(history, made, inputs=names, env={"MADE": "{{ tasks.first.output }}"}),
    }
    return _make_workflow("files", tasks)


@cache
def whole(history: str) -> WorkflowDict:
    """An environment without packages, a file that is staged from it, and the two jobs in it."""
    tasks = _two_jobs(history, "[ -s data/file ] || exit 9; ", environment="python")
    tasks["first"]["needs"] = ["file"]
    return _make_workflow("whole", {**_environment_and_file(), **tasks})


@cache
def slurm(history: str) -> WorkflowDict:
    """An experiment: an environment, a file staged from it, a job that works on the file, and its result staged out."""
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
    """Jobs of three classes that are placed: by a requirement, by their weight, and together with another."""
    short = _make_job(history, _RESULT)
    tasks = {
        "urgent": {"class": "urgent", "grace": "1h", "requires": "slots >= 1", **short},
        "batch": {"class": "batch", "weight": 2, "spread": {"by": "worker", "max": 1}, **short},
        "last": {"needs": ["urgent", "batch"], "together": {"with": "urgent"}, **_make_last_job(history)},
    }
    return _make_workflow("classes", tasks) | {"concurrency": {"key": "{{ run.owner }}-{{ params.n % 8 }}", "max": 2}}


@cache
def branches(history: str) -> WorkflowDict:
    """One of two ways, a failure that is made up for, and a job that follows both."""
    short = _make_job(history, _RESULT)
    tasks = {
        "way": {"switch": {"on": "{{ params.n % 2 }}", "cases": {"0": "even", "1": "odd"}}},
        "even": {"needs": [{"task": "way", "case": "even"}], **short},
        "odd": {"needs": [{"task": "way", "case": "odd"}], **short},
        "fails": _make_job(history, "note end; exit 4"),
        "mends": {"needs": [{"task": "fails", "on": "failed"}], "recovers": True, **short},
        "last": {"needs": ["even", "odd", "mends"], "join": "none_failed", **_make_last_job(history)},
    }
    return _make_workflow("branches", tasks)


@cache
def maps(history: str) -> WorkflowDict:
    """A job for each of eight items, and one that fails unless it has the results of all of them, in their order."""
    item = _make_job(history, 'echo "$ITEM" >"$WARRENER_OUTPUT"; note end; ', env={"ITEM": "{{ item }}"})
    made = {"MADE": "{{ tasks.each.output | join(' ') }}"}
    tasks = {
        "each": {"for_each": [int(one) for one in _ITEMS.split()], **item},
        "last": _make_last_job(history, f'[ "$MADE" = "{_ITEMS}" ] || exit 9; ', env=made),
    }
    return _make_workflow("maps", tasks)


@cache
def parts(history: str) -> WorkflowDict:
    """A job that saves its state, and is continued. It fails unless its three parts run once each, and in turn."""
    steps = '"$WARRENER_CHECKPOINT/steps-$WARRENER_ATTEMPT"'
    saves = '[ -e "$WARRENER_CHECKPOINT/state" ] || { : >"$WARRENER_CHECKPOINT/state"; note end; exit 85; }; '
    job = _make_job(
        history, f"printf main >>{steps}; {saves}{_RESULT}", checkpoint={"signal": "USR1", "exit": 85},
        before={"shell": f"printf before, >>{steps}"}, after={"shell": f'[ "$(cat {steps})" = before,main ]'},
    )  # fmt: skip
    return _make_workflow("parts", {"first": job})


@cache
def grows(history: str) -> WorkflowDict:
    """A call that adds a map of inner runs, and a job that follows all of them."""
    more = {"each": {"for_each": [1, 2], "workflow": "inner"}}
    tasks = {
        "adds": {"adds": True, "call": {"function": "load.add", "args": {"tasks": more}}},
        "last": {"needs": [{"task": "adds", "with_added": True}], **_make_last_job(history)},
    }
    return _make_workflow("grows", tasks) | {"workflows": {"inner": {"tasks": {"t1": _make_plain_call(1)}}}}


@cache
def halts(history: str) -> WorkflowDict:
    """A job whose exit code aborts the run, an inner run that ends only by that, and a closing call."""
    tasks = {
        "first": {"abort_on": {"exit": 3}, **_make_last_job(history)},
        "within": {"workflow": "inner"},
        "t1": _make_plain_call(1),
    }
    inner = {"tasks": {"t1": {"approve": True, **_make_plain_call(1)}}}
    return _make_workflow("halts", tasks) | {"workflows": {"inner": inner}, "finally": ["t1"]}


@cache
def approval(history: str) -> WorkflowDict:
    """A job that waits for a person."""
    return _make_workflow("approval", {"first": {"approve": True, **_make_last_job(history)}})


@cache
def large(history: str) -> WorkflowDict:
    """A job that may fail at first, and so many calls behind it that they are written in parts. Few of them run."""
    first = _make_job(history, _RESULT + '[ "$WARRENER_ATTEMPT" -gt 1 ] || exit "$CODE"')
    way = {"needs": ["first"], "switch": {"cases": {"params.n < 0": "most"}, "default": "few"}}
    some = {
        f"t{n}": {"needs": [{"task": "way", "case": "most" if n % 500 else "few"}], **_make_plain_call(n)}
        for n in range(5_000)
    }
    return _make_workflow("large", {"first": first, "way": way, **some})


@cache
def calls(history: str) -> WorkflowDict:
    """Two calls, the second of which must start once only."""
    tasks = {
        "double": {"call": _make_call("{{ params.n }}", "double", history)},
        "fourfold": {"call": _make_call("{{ tasks.double.output }}", "fourfold", history) | {"once": True}},
    }
    return _make_workflow("calls", tasks)


@cache
def timed(history: str) -> WorkflowDict:
    """A job that fails at first, and is retried after a delay, within a deadline."""
    job = _make_job(history, '[ "$WARRENER_ATTEMPT" -gt 1 ] || exit 3; ' + _RESULT)
    again = {**job, "retry": {"count": 3, "delay": "2s"}, "grace": "10m", "deadline": "10m"}
    return _make_workflow("timed", {"again": again})


@cache
def long(history: str, lease_s: float | None, call: bool) -> WorkflowDict:
    """A job, or a call, that takes long, under a lease; and a call that follows it."""
    first: dict[str, Any] = _make_job(history, _FIRST_IS_LONG + _RESULT)
    if call:
        first = {"call": _make_call("{{ params.n }}", "long", history) | {"once": True}}
    if lease_s is not None:
        first["lease"] = f"{lease_s:g}s"
    after = {"needs": ["long"], "call": {"function": "load.plain", "args": {"n": 1}}}
    return _make_workflow("long", {"long": first, "after": after})


@cache
def many(tasks: int, gate: str) -> WorkflowDict:
    """So many calls that note nothing; they wait until the gate is there, if there is to be one."""
    some: WorkflowDict = {f"t{n}": _make_plain_call(n) for n in range(tasks)}
    if gate:
        shell = f"until [ -e {shlex.quote(gate)} ]; do sleep 0.1; done; echo $WARRENER_ATTEMPT >$WARRENER_OUTPUT"
        some = {"gate": {"job": {"shell": shell}}} | {name: {**call, "needs": ["gate"]} for name, call in some.items()}
    return _make_workflow("many", some)


@cache
def escapes(_history: str) -> WorkflowDict:
    """Calls that raise what is no Exception; each fails, and nothing else does."""
    errors = ("SystemExit", "KeyboardInterrupt", "GeneratorExit", "Panic")
    return _make_workflow(
        "escapes", {e.lower(): {"call": {"function": "load.escape", "args": {"error": e}}} for e in errors}
    )


@cache
def blocks(_history: str) -> WorkflowDict:
    """A call that blocks its loop for longer than a worker lets others wait for it."""
    args = {"n": "{{ params.n }}", "seconds": 5}
    return _make_workflow("blocks", {"double": {"call": {"function": "load.block", "args": args}}})


def _make_workflow(name: str, tasks: WorkflowDict) -> WorkflowDict:
    return {"workflow": name, "params": _PARAMS, "tasks": tasks}


def _environment_and_file() -> WorkflowDict:
    source = "file:{{ tasks.python.output.path }}/pyvenv.cfg"
    return {"python": {"env": {"requirements": []}}, "file": {"stage": [{"from": source, "to": "data/file"}]}}


def _two_jobs(history: str, before: str = "", **within: Any) -> dict[str, Any]:
    return {
        "first": _make_job(history, before + _RESULT, **within),
        "second": {"needs": ["first"], **_make_last_job(history, **within)},
    }


def _make_last_job(history: str, before: str = "", **within: Any) -> dict[str, Any]:
    """Return a job that takes its time, and may fail."""
    return _make_job(history, before + _LONG + _RESULT + 'exit "$CODE"', **within)


def _make_job(history: str, script: str, env: dict[str, str] | None = None, **within: Any) -> dict[str, Any]:
    known = {"HISTORY": history, "LONG": "{{ params.seconds }}", "CODE": "{{ params.code }}"}
    return {"job": {**within, "shell": SHELL_PREAMBLE + script, "env": known | (env or {})}}


def _make_plain_call(n: int) -> dict[str, Any]:
    return {"call": {"function": "load.plain", "args": {"n": n}}}


def _make_call(n: str, task: str, history: str) -> dict[str, Any]:
    args = {"n": n, "run": "{{ run.id }}", "task": task, "history": history, "seconds": "{{ params.seconds }}"}
    return {"function": "load.double", "args": args}
