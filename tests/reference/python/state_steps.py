"""Writes the steps of a workflow that read a clock before a wait, or whose tasks use a variable or an outside file.

In the forms, `TAG` is the tag of the step, `X` is the variable, and `out` is what the step has found.
No task's result depends on what an earlier task has left in a variable, because only plain Python would share that.
"""

from __future__ import annotations

import random
import re
from typing import NamedTuple


class StateStep(NamedTuple):
    """The top-level definitions and the statements of a step."""

    definitions: str
    code: str


class _Kind(NamedTuple):
    """A variable with its definition, the ways in which a task changes it, and how the function reads and resets it."""

    definition: str
    changes: tuple[str, ...]
    read: str
    reset: str
    other_part: str = "None"


_KINDS = (
    _Kind("X = []", ("X.append(value)", "X.extend([1, 2])"), "list(X)", "X.clear()"),
    _Kind("X = set()", ("X.add(value)",), "sorted(X)", "globals()['X'] = set()"),
    _Kind("X = 0", ("global X; X += 1", "global X; X = value + 1"), "X", "globals().update(X=-1)"),
    _Kind("X = None", ("global X; X = X or [value]",), "X is None", "sys.modules[__name__].X = -1"),
    _Kind(
        "X = {'unit': 'kg', 'rows': [], 'count': 0}", ("X['rows'].append(value)", "X['count'] += 1"),
        "[len(X['rows']), X['count']]", "X['rows'] = []; X['count'] = 0", "X['unit']",
    ),
    _Kind(
        "X = {f'k{n}': [n] for n in range(3000)}", ("X['k7'].append(value)", "X['k7'] = [value, 0]"),
        "len(X['k7'])", "X['k7'] = []", "X['k8']",
    ),
    _Kind("class X:\n    count = 0\n    unit = 'kg'", ("X.count += 1",), "X().count", "X.count = 0", "X.unit"),
    _Kind("X = argparse.Namespace(best=-1, unit='kg')", ("X.best = value",), "X.best", "X.best = -1", "X.unit"),
)  # fmt: skip
_CALLS = (
    "TASK('TAG', value)",
    "[TASK(f'TAG:{i}', value) for i in range(2)]",
    "TASK.map(['TAG/0', 'TAG/1'], value=value)",
    "TASK.submit('TAG', value).result()",
)
_HARMLESS_FORMS = (
    "out = CALL",
    "out = [READ, CALL]",
    "out = [CALL, OTHER]",
    "out = CALL\nRESET\nout = [out, READ]",
    "out = CALL\nif value > 1000:\n    print(READ)",
)
_HARMFUL_FORMS = (
    "CALL\nout = READ",
    "def summarize():\n    return READ\nCALL\nout = summarize()",
    "CALL\nout = [READ for _ in range(2)]",
)
_CLOCK_TASK = """
@task
def read_clock(tag):
    with execution(tag):
        return time.time()

def get_mark():
    return time.time()
"""
_WAIT = "later = read_clock('TAG')\nsleep(0.2)"
_MARKS = ("time.time()", "datetime.datetime.now().timestamp()", "get_mark()")
_RECORDED_FORMS = (
    f"mark = now().timestamp()\n{_WAIT}\nout = mark <= later",
    f"began = time.monotonic()\n{_WAIT}\nprint(f'took {{time.monotonic() - began:.1f}} s')\nout = True",
)
"""The forms that a replay repeats with the same result."""
_OUTSIDE_READS = (
    "open(os.path.join(os.path.dirname(os.getcwd()), 'reference', ''.join(reversed('txt.setar')))).read()",
    "next(Path.cwd().parent.glob('reference/*.txt')).read_text()",
    "Path('../reference/rates.txt').read_text()",
    "subprocess.getoutput('cat ../reference/rates.txt')",
)
OUTSIDE_FILE = "../reference/rates.txt"


def write_variable_step(choices: random.Random, step: int, *, uses_original: bool) -> StateStep:
    """Return a step whose task changes the variable `STATE<step>`. With `uses_original`, it would miss that change."""
    kind = choices.choice(_KINDS)
    definitions = (
        f"{kind.definition}\n\n@task\ndef TASK(tag, value):\n    with execution(tag):\n"
        f"        {choices.choice(kind.changes)}\n        return value + 1\n"
    )
    words = {
        "CALL": choices.choice(_CALLS), "READ": kind.read, "RESET": kind.reset, "OTHER": kind.other_part,
        "TASK": f"remember{step}" + ".options(cache=True)" * (choices.random() < 0.3), "X": f"STATE{step}",
    }  # fmt: skip
    code = _fill(choices.choice(_HARMFUL_FORMS if uses_original else _HARMLESS_FORMS), step, words)
    return StateStep(_fill(definitions, step, {"TASK": f"remember{step}", "X": f"STATE{step}"}), code + _store(step))


def write_clock_step(choices: random.Random, step: int, *, keeps_reading: bool) -> StateStep:
    """Return a step that reads a clock before a wait. With `keeps_reading`, a second reading changes its result."""
    form = f"mark = {choices.choice(_MARKS)}\n{_WAIT}\nout = mark <= later"
    code = _fill(form if keeps_reading else choices.choice(_RECORDED_FORMS), step, {})
    return StateStep(_CLOCK_TASK, code + _store(step))


def write_outside_step(choices: random.Random, step: int) -> StateStep:
    """Return a step whose task reads `OUTSIDE_FILE` without declaring it."""
    definition = (
        f"@task\ndef look_up{step}(tag):\n    with execution(tag):\n        return {choices.choice(_OUTSIDE_READS)}\n"
    )
    options = ".options(cache=True)" if choices.random() < 0.7 else ""
    return StateStep(definition, f"out = look_up{step}{options}('t{step}')" + _store(step))


def _fill(form: str, step: int, words: dict[str, str]) -> str:
    for word, replacement in {**words, "TAG": f"t{step}"}.items():
        form = re.sub(rf"\b{word}\b", replacement, form)
    return form


def _store(step: int) -> str:
    return f"\nseen['t{step}'] = out"
