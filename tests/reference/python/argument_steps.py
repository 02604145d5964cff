"""Writes a step of a workflow whose task changes its argument in place.

A step combines a kind of value with a form of calling the task. In a form, `X` is the variable, `NEW(n)` makes a value,
`CALL(x)` calls the task, which is `TASK` with the further argument `TAG`, and `out` is what the step has found.
"""

from __future__ import annotations

import random
import re
import textwrap
from typing import NamedTuple


class _Kind(NamedTuple):
    """The name of an argument, an expression of `n` for its value, and the ways in which a task changes it."""

    argument: str
    value: str
    changes: tuple[str, ...]
    label: str = ""
    """What follows the variable to read a part that the task leaves alone."""


class Step(NamedTuple):
    """The top-level definitions and the statements of a step, and the name of the argument that its task changes."""

    definitions: str
    code: str
    argument: str
    reads_unchanged_part: bool


_KINDS = (
    _Kind("rows", "[n, -1, 3]", ("rows.remove(-1)", "rows.sort()", "rows += [<change>]", "rows[:] = rows[1:]")),
    _Kind(
        "config", "{'name': f'c{n}', 'rate': n}",
        ("config.pop('rate')", "config.setdefault('seed', <change>)", "config['rate'] += <change>"), "['name']",
    ),
    _Kind("known", "{n, 20}", ("known.add(30 + <change>)", "known -= {20}")),
    _Kind(
        "order", "Order(f'o{n}', [n])",
        ("order.total = <change>", "order.items.append(<change>)", "order.items = [0, *order.items]"), ".name",
    ),
    _Kind(
        "report", "{'name': f'r{n}', 'parts': {'a': [n], 'b': {'size': 1}}}",
        ("report['parts']['a'].append(<change>)", "report['parts']['b']['size'] += 1", "del report['parts']['a']"),
        "['name']",
    ),
    _Kind(
        "records", "[{'id': n + k} for k in range(3 + n % 2 * 30)]",
        ("for record in records: record['id'] += <change>", "records.sort(key=lambda record: -record['id'])"),
    ),
    _Kind("samples", "numpy.arange(4.0) + n", ("samples -= samples.mean() / <change>", "samples[samples > 2] = -1")),
    _Kind("counts", "collections.Counter(a=n)", ("counts.update('ab')", "counts['c'] += <change>")),
    _Kind("self", "Model(f'm{n}', [n])", (), ".name"),
)  # fmt: skip
_FORMS = (
    "X = NEW(value)\nX = CALL(X)\nout = X",
    "X = NEW(value)\nout = CALL(X)",
    "X = NEW(value)\nbefore = repr(X)\nCALL(X)\nout = before",
    "out = CALL(NEW(value))",
    "X = NEW(value)\nX, size = CALL(X), 1\nout = [X, size]",
    "X = NEW(value)\nout = CALL(X)\nif value > 100:\n    print(X)",
    "X = NEW(value)\nresult = CALL(X)\nout = X if result is None else result",
    "X = NEW(value)\ntry:\n    out = CALL(X)\nexcept OSError:\n    out = X",
    "X = NEW(value)\nfirst = CALL(X)\nX = NEW(9)\nout = [first, X]",
    "X = NEW(value)\nimport copy\nout = [CALL(copy.deepcopy(X)), X]",
    "X = NEW(value)\nif (X := CALL(X)) is not None:\n    out = X",
    "held = {'a': NEW(value), 'b': NEW(9)}\nheld['a'] = CALL(held['a'])\nout = held",
    "held = {'a': NEW(value), 'b': NEW(9)}\nout = [CALL(held['a']), held['b']]",
    "held = {'a': NEW(value), 'b': NEW(9)}\nout = [CALL(held.pop('a')), held]",
    "held = {'a': {'b': NEW(value)}}\nheld['a']['b'] = CALL(held['a']['b'])\nout = held",
    "held = {'a': NEW(value), 'b': NEW(9)}\nfor key in held:\n    held[key] = CALL(held[key])\nout = held",
    "held = {'a': NEW(value), 'b': NEW(9)}\nfor key, X in held.items():\n    held[key] = CALL(X)\nout = held",
    "held = {'a': NEW(value), 'b': NEW(9)}\nout = {key: CALL(X) for key, X in held.items()}",
    "held = {'a': NEW(value), 'b': NEW(9)}\nout = {key: CALL(held[key]) for key in sorted(held)}",
    "held = {'a': NEW(value), 'b': NEW(9)}\ndone = TASK.map(list(held.values()), TAG)\nout = dict(zip(held, done))",
    "held = {'k2': NEW(2), 'k9': NEW(9)}\nout = [CALL(held[f'k{n}']) for n in (2, 9)]",
    "held = {'a': NEW(value), 'b': NEW(9)}\nout = [CALL(held.get(key)) for key in 'abc' if key in held]",
    "held = [NEW(value), NEW(9)]\nout = []\nfor i in range(2):\n    out += TASK.map(held[i : i + 1], TAG)",
    "held = Order('held', NEW(value))\nheld.items = CALL(held.items)\nout = held",
    "held = [NEW(value), NEW(9)]\nfor i, X in enumerate(held):\n    held[i] = CALL(X)\nout = held",
    "held = [NEW(value), NEW(9)]\nfor i in range(len(held)):\n    held[i] = CALL(held[i])\nout = held",
    "held = [NEW(value), NEW(9)]\nheld[-1] = CALL(held[-1])\nout = held",
    "held = [NEW(value), NEW(9)]\nout = []\nfor X in held:\n    out.append(CALL(X))",
    "held = [NEW(value), NEW(9)]\nout = []\nwhile held:\n    out.append(CALL(held.pop()))",
    "held = [NEW(value), NEW(9)]\nheld = [CALL(X) for X in held]\nout = held",
    "held = [NEW(value), NEW(9)]\nout = [CALL(held[i]) for i in range(2)]",
    "held = [NEW(value), NEW(9)]\nout = list(map(lambda X: CALL(X), held))",
    "held = [NEW(value), NEW(9)]\nheld = TASK.map(held, TAG)\nout = held",
    "held = [NEW(value), NEW(9)]\nout = [TASK.map(held, TAG), len(held)]",
    "held = [NEW(value), NEW(9)]\nout = [future.result() for future in TASK.submit_map(held, TAG)]",
    "held = [NEW(value), NEW(9)]\nfutures = [TASK.submit(X, TAG) for X in held]\nout = [f.result() for f in futures]",
    "out = []\nfor n in (value, 9):\n    X = NEW(n)\n    out.append(CALL(X))",
    "X = NEW(value)\nfuture = TASK.submit(X, TAG)\nX = future.result()\nout = X",
    "X = NEW(value)\ndef prepare():\n    return CALL(X)\nout = prepare()",
    "X = NEW(value)\ndef prepare():\n    nonlocal X\n    X = CALL(X)\nprepare()\nout = X",
    "def prepare(X):\n    X = CALL(X)\n    return X\nX = NEW(value)\nX = prepare(X)\nout = X",
    "def prepare(held):\n    for X in held:\n        yield CALL(X)\nout = list(prepare([NEW(value), NEW(9)]))",
)
"""The forms that do not use the original again."""
_LABEL_FORMS = (
    "out = {}\nfor X in [NEW(value), NEW(9)]:\n    out[XLABEL] = CALL(X)",
    "held = [NEW(value), NEW(9)]\nout = {XLABEL: done for X, done in zip(held, TASK.map(held, TAG))}",
    "X = NEW(value)\ndone = CALL(X)\nout = f'{XLABEL}: {done}'",
)
"""The forms that then read only a part of the original which the task has not changed."""
_LATER_USES = (
    "X = NEW(value)\nCALL(X)\nout = X",
    "X = NEW(value)\nCALL(X)\nout = publish(X, TAG)",
    "X = NEW(value)\nTASK.submit(X, TAG).result()\nout = f'{X}'",
    "X = NEW(value)\nbackup = X\nX = CALL(X)\nout = backup",
    "held = [NEW(value), NEW(9)]\nTASK.map(held, TAG)\nout = publish(held, TAG)",
    "held = [NEW(value), NEW(9)]\nfor X in held:\n    X = CALL(X)\nout = [repr(X) for X in held]",
    "held = [NEW(value), NEW(9)]\nCALL(held[1])\nout = [repr(held[i - 1]) for i in (1, 2)]",
    "held = {'a': NEW(value)}\nCALL(held['a'])\nout = held.get('a')",
    "X = NEW(value)\ndef describe():\n    return repr(X)\nCALL(X)\nout = describe()",
    "def prepare(X):\n    CALL(X)\nX = NEW(value)\nprepare(X)\nout = X",
)
_LABEL_SHARE = 0.15
"""The share of such forms for the kinds that have a label."""


def write_step(choices: random.Random, step: int, *, is_cached: bool, uses_original: bool) -> Step:
    """Return a step that assigns `seen['tSTEP']`. With `uses_original`, it would miss the task's change."""
    kind = choices.choice(_KINDS)
    reads_label = bool(kind.label) and not uses_original and choices.random() < _LABEL_SHARE
    form = choices.choice(_LATER_USES if uses_original else _LABEL_FORMS if reads_label else _FORMS)
    definitions = "import numpy\n" * ("numpy" in kind.value) + f"def make{step}(n):\n    return {kind.value}\n"
    if kind.changes:
        definitions += (
            f"\n@task(cache={is_cached})\ndef change{step}({kind.argument}, tag):\n    with execution(tag):\n"
            f"        {choices.choice(kind.changes)}\n        return {kind.argument}\n"
        )
    call = rf"change{step}(\1, TAG)" if kind.changes else r"\1.fit(TAG)"
    code = re.sub(r"CALL\(((?:[^()]|\([^()]*\))*)\)", call, form)
    words = {
        "XLABEL": f"X{kind.label}".replace("'", '"'), "X": kind.argument.replace("self", "model"), "NEW": f"make{step}",
        "TASK": f"change{step}" if kind.changes else "Model.fit", "TAG": f"tag='t{step}'",
    }  # fmt: skip
    for word, replacement in words.items():
        code = re.sub(rf"\b{word}\b", replacement, code)
    decorator = choices.choices([None, "", f"@workflow(name='step{step}')\n"], [6, 3, 1])[0]
    if decorator is None:
        return Step(definitions, f"{code}\nseen['t{step}'] = repr(out)", kind.argument, reads_label)
    definitions += f"\n{decorator}def step{step}(value):\n{textwrap.indent(code, '    ')}\n    return out\n"
    return Step(definitions, f"seen['t{step}'] = repr(step{step}(value))", kind.argument, reads_label)
