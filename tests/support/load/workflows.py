"""The workflows of a load. Every job and call notes in the history that it began, and has a result that can be checked.

A job's result is the number of its attempt: what the store keeps must be that of the attempt which it thinks it is.
"""

from __future__ import annotations

import shlex
from functools import cache
from pathlib import PurePath
from typing import Any

from tests.support.history.log import SHELL_START

Definition = dict[str, Any]

_PARAMS = {"n": 0, "code": 0, "seconds": {"type": "number", "default": 0}}
_RESULT = 'echo $WARRENER_ATTEMPT >"$WARRENER_OUTPUT"; note end; '

_LONG = '[ "$LONG" = 0 ] || sleep "$LONG"; '
_ITEMS = " ".join(map(str, range(8)))

_FIRST_IS_LONG = '[ "$WARRENER_ATTEMPT" -gt 1 ] || sleep "$LONG"; '
"""Only the first attempt takes long: whether a second one comes is what matters, not its length."""


@cache
def job(history: str) -> Definition:
    """One short job."""
    return _defined("job", {"first": _job(history, _RESULT)})


@cache
def pinned(history: str, host: str) -> Definition:
    """One short job that only this host may do."""
    return _defined("pinned", {"first": {"requires": f"host == '{host}'", **_job(history, _RESULT)}})


@cache
def call(history: str) -> Definition:
    """One short call."""
    return _defined("call", {"double": {"call": _call("{{ params.n }}", "double", history)}})


@cache
def jobs(history: str) -> Definition:
    """Two jobs, of which the second takes its time."""
    return _defined("jobs", _two_jobs(history))


@cache
def files(history: str) -> Definition:
    """Two jobs, of which the second fails unless it has both files, and of the attempt whose result the store has."""
    names = ["one", "two"]
    made = 'read ONE <one; read TWO <two; [ "$ONE $TWO" = "$MADE $MADE" ] || exit 9; '
    tasks = {
        "first": _job(history, "echo $WARRENER_ATTEMPT | tee one >two; " + _RESULT, outputs=names),
        "second": _last(history, made, inputs=names, env={"MADE": "{{ tasks.first.output }}"}),
    }
    return _defined("files", tasks)


@cache
def whole(history: str) -> Definition:
    """An environment without packages, a file that is staged from it, and the two jobs in it."""
    tasks = _two_jobs(history, "[ -s data/file ] || exit 9; ", environment="python")
    tasks["first"]["needs"] = ["file"]
    return _defined("whole", {**_environment_and_file(), **tasks})


@cache
def slurm(history: str) -> Definition:
    """An experiment: an environment, a file staged from it, a job that works on the file, and its result staged out."""
    works = "[ -s data/file ] || exit 9; mkdir -p results; cp data/file results/file; "
    result = f"file:{PurePath(history).parent}/results/{{{{ run.id }}}}"
    return _defined(
        "slurm",
        {
            **_environment_and_file(),
            "compute": {"needs": ["file"], **_last(history, works, inputs=["data/file"], outputs=["results"])},
            "deliver": {"needs": ["compute"], "stage": [{"from": "results/file", "to": result}]},
        },
    )


@cache
def classes(history: str) -> Definition:
    """Jobs of three classes that are placed: by a requirement, by their weight, and together with another."""
    short = _job(history, _RESULT)
    tasks = {
        "urgent": {"class": "urgent", "grace": "1h", "requires": "slots >= 1", **short},
        "batch": {"class": "batch", "weight": 2, "spread": {"by": "worker", "max": 1}, **short},
        "last": {"needs": ["urgent", "batch"], "together": {"with": "urgent"}, **_last(history)},
    }
    return _defined("classes", tasks) | {"concurrency": {"key": "{{ run.owner }}-{{ params.n % 8 }}", "max": 2}}


@cache
def branches(history: str) -> Definition:
    """One of two ways, a failure that is made up for, and a job that follows both."""
    short = _job(history, _RESULT)
    tasks = {
        "way": {"switch": {"on": "{{ params.n % 2 }}", "cases": {"0": "even", "1": "odd"}}},
        "even": {"needs": [{"task": "way", "case": "even"}], **short},
        "odd": {"needs": [{"task": "way", "case": "odd"}], **short},
        "fails": _job(history, "note end; exit 4"),
        "mends": {"needs": [{"task": "fails", "on": "failed"}], "recovers": True, **short},
        "last": {"needs": ["even", "odd", "mends"], "join": "none_failed", **_last(history)},
    }
    return _defined("branches", tasks)


@cache
def maps(history: str) -> Definition:
    """A job for each of eight items, and one that fails unless it has the results of all of them, in their order."""
    item = _job(history, 'echo "$ITEM" >"$WARRENER_OUTPUT"; note end; ', env={"ITEM": "{{ item }}"})
    made = {"MADE": "{{ tasks.each.output | join(' ') }}"}
    tasks = {
        "each": {"for_each": [int(one) for one in _ITEMS.split()], **item},
        "last": _last(history, f'[ "$MADE" = "{_ITEMS}" ] || exit 9; ', env=made),
    }
    return _defined("maps", tasks)


@cache
def parts(history: str) -> Definition:
    """A job that saves its state, and is continued. It fails unless its three parts run once each, and in turn."""
    steps = '"$WARRENER_CHECKPOINT/steps-$WARRENER_ATTEMPT"'
    saves = '[ -e "$WARRENER_CHECKPOINT/state" ] || { : >"$WARRENER_CHECKPOINT/state"; note end; exit 85; }; '
    job = _job(
        history, f"printf main >>{steps}; {saves}{_RESULT}", checkpoint={"signal": "USR1", "exit": 85},
        before={"shell": f"printf before, >>{steps}"}, after={"shell": f'[ "$(cat {steps})" = before,main ]'},
    )  # fmt: skip
    return _defined("parts", {"first": job})


@cache
def grows(history: str) -> Definition:
    """A call that adds a map of inner runs, and a job that follows all of them."""
    more = {"each": {"for_each": [1, 2], "workflow": "inner"}}
    tasks = {
        "adds": {"adds": True, "call": {"function": "load.add", "args": {"tasks": more}}},
        "last": {"needs": [{"task": "adds", "with_added": True}], **_last(history)},
    }
    return _defined("grows", tasks) | {"workflows": {"inner": {"tasks": {"t1": _plain(1)}}}}


@cache
def halts(history: str) -> Definition:
    """A job whose exit code aborts the run, an inner run that ends only by that, and a closing call."""
    tasks = {"first": {"abort_on": {"exit": 3}, **_last(history)}, "within": {"workflow": "inner"}, "t1": _plain(1)}
    inner = {"tasks": {"t1": {"approve": True, **_plain(1)}}}
    return _defined("halts", tasks) | {"workflows": {"inner": inner}, "finally": ["t1"]}


@cache
def asks(history: str) -> Definition:
    """A job that waits for a person."""
    return _defined("asks", {"first": {"approve": True, **_last(history)}})


@cache
def large(history: str) -> Definition:
    """A job that may fail at first, and so many calls behind it that they are written in parts. Few of them run."""
    first = _job(history, _RESULT + '[ "$WARRENER_ATTEMPT" -gt 1 ] || exit "$CODE"')
    way = {"needs": ["first"], "switch": {"cases": {"params.n < 0": "most"}, "default": "few"}}
    some = {
        f"t{n}": {"needs": [{"task": "way", "case": "most" if n % 500 else "few"}], **_plain(n)} for n in range(5_000)
    }
    return _defined("large", {"first": first, "way": way, **some})


@cache
def calls(history: str) -> Definition:
    """Two calls, the second of which must start once only."""
    tasks = {
        "double": {"call": _call("{{ params.n }}", "double", history)},
        "fourfold": {"call": _call("{{ tasks.double.output }}", "fourfold", history) | {"once": True}},
    }
    return _defined("calls", tasks)


@cache
def timed(history: str) -> Definition:
    """A job that fails at first, and is retried after a delay, within a deadline."""
    job = _job(history, '[ "$WARRENER_ATTEMPT" -gt 1 ] || exit 3; ' + _RESULT)
    again = {**job, "retry": {"count": 3, "delay": "2s"}, "grace": "10m", "deadline": "10m"}
    return _defined("timed", {"again": again})


@cache
def long(history: str, lease_s: float | None, call: bool) -> Definition:  # noqa: FBT001 - cached, so by position
    """A job, or a call, that takes long, under a lease; and a call that follows it."""
    first: dict[str, Any] = _job(history, _FIRST_IS_LONG + _RESULT)
    if call:
        first = {"call": _call("{{ params.n }}", "long", history) | {"once": True}}
    if lease_s is not None:
        first["lease"] = f"{lease_s:g}s"
    after = {"needs": ["long"], "call": {"function": "load.plain", "args": {"n": 1}}}
    return _defined("long", {"long": first, "after": after})


@cache
def many(tasks: int, gate: str) -> Definition:
    """So many calls that note nothing; they wait until the gate is there, if there is to be one."""
    some: Definition = {f"t{n}": _plain(n) for n in range(tasks)}
    if gate:
        shell = f"until [ -e {shlex.quote(gate)} ]; do sleep 0.1; done; echo $WARRENER_ATTEMPT >$WARRENER_OUTPUT"
        some = {"gate": {"job": {"shell": shell}}} | {name: {**call, "needs": ["gate"]} for name, call in some.items()}
    return _defined("many", some)


@cache
def escapes(_history: str) -> Definition:
    """Calls that raise what is no Exception; each fails, and nothing else does."""
    errors = ("SystemExit", "KeyboardInterrupt", "GeneratorExit", "Panic")
    return _defined("escapes", {e.lower(): {"call": {"function": "load.escape", "args": {"error": e}}} for e in errors})


@cache
def blocks(_history: str) -> Definition:
    """A call that blocks its loop for longer than a worker lets others wait for it."""
    args = {"n": "{{ params.n }}", "seconds": 5}
    return _defined("blocks", {"double": {"call": {"function": "load.block", "args": args}}})


def _defined(name: str, tasks: Definition) -> Definition:
    return {"workflow": name, "params": _PARAMS, "tasks": tasks}


def _environment_and_file() -> Definition:
    source = "file:{{ tasks.python.output.path }}/pyvenv.cfg"
    return {"python": {"env": {"requirements": []}}, "file": {"stage": [{"from": source, "to": "data/file"}]}}


def _two_jobs(history: str, before: str = "", **within: Any) -> dict[str, Any]:
    return {
        "first": _job(history, before + _RESULT, **within),
        "second": {"needs": ["first"], **_last(history, **within)},
    }


def _last(history: str, before: str = "", **within: Any) -> dict[str, Any]:
    """Return a job that takes its time, and may fail."""
    return _job(history, before + _LONG + _RESULT + 'exit "$CODE"', **within)


def _job(history: str, script: str, env: dict[str, str] | None = None, **within: Any) -> dict[str, Any]:
    known = {"HISTORY": history, "LONG": "{{ params.seconds }}", "CODE": "{{ params.code }}"}
    return {"job": {**within, "shell": SHELL_START + script, "env": known | (env or {})}}


def _plain(n: int) -> dict[str, Any]:
    return {"call": {"function": "load.plain", "args": {"n": n}}}


def _call(n: str, task: str, history: str) -> dict[str, Any]:
    args = {"n": n, "run": "{{ run.id }}", "task": task, "history": history, "seconds": "{{ params.seconds }}"}
    return {"function": "load.double", "args": args}
