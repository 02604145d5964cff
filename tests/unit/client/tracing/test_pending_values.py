"""Tests that a pending value either works or raises an error with the line, and is never silently wrong."""

from __future__ import annotations

import builtins
import collections
import operator
import re
import sys
import textwrap
import types
from collections.abc import Callable, Iterator
from decimal import Decimal
from itertools import product
from pathlib import Path

import pytest

from warrener import InvalidWorkflowError
from warrener.client.tracing.errors import ParameterValueNeededError
from warrener.client.tracing.pending import Pending
from warrener.client.tracing.tracer import WorkflowTracer
from warrener.client.workflow_files import LoadedWorkflow, load_workflow_file

HEADER = """\
import copy, json, math, os, pickle
from pathlib import Path
from python_examples import Site, Window, add, echo, is_positive
from warrener import branch, shell, task, workflow
SETTINGS, LAST = {}, None
def read_settings(): return SETTINGS
def is_missing(value): return value is None
def identity(value): return value
@task
def use_settings(): return read_settings()
@task
def use_last(): return LAST
@workflow
def example(parameter=None, n: int = 1):
    global LAST
    result = echo(1)
"""
FIRST_LINE = HEADER.count("\n") + 1
Trace = Callable[..., LoadedWorkflow]


@pytest.fixture
def trace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Trace]:
    """Trace a workflow with a given body, without the trace function of a coverage tool."""
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.chdir(tmp_path)

    def load(body: str, **params: object) -> LoadedWorkflow:
        Path("misuse.py").write_text(HEADER + textwrap.indent(body, "    "))
        previous = sys.gettrace()
        sys.settrace(None)
        try:
            return load_workflow_file(Path("misuse.py"), read_params=(lambda _: params) if params else None)
        finally:
            sys.settrace(previous)

    yield load
    sys.modules.pop("misuse", None)


BASIC_MISUSES = [
    "if x: pass",
    "for item in x: pass",
    "add(**x)",
    "f'{x}'",
    "x == 1",
    "range(x)",
    "result[x]",
    "x[1:]",
    "x.upper()",
    "json.dumps({'a': x})",
    "isinstance(x, int)",
    "type(x) is int",
    "callable(x)",
    "hasattr(x, 'a')",
    "getattr(x, 'a', None)",
    "x is None",
    "if x.a['b'] is None: pass",
    "match x:\n    case None: pass",
    "try: bool(x)\nexcept Exception: pass",
    "add.options(retries=x)(1)",
]
"""These are also tried on a parameter, which is the same class of object as a result but raises another error."""
MISUSES = [
    *BASIC_MISUSES,
    "x or 1",
    "a, b = x",
    "add(*x)",
    "dict(x)",
    "f'{x!r}'",
    "f'{x:>5}'",
    "str([x])",
    "'%s' % x",
    "'%d' % x",
    "'%(a)s' % x",
    "'{}'.format(x)",
    "'a' + x",
    "','.join([x])",
    "len(x)",
    "1 in x",
    "x in [1]",
    "x in {1}",
    "x in 'text'",
    "[x] == [1]",
    "max(x, 1)",
    "{x: 1}",
    "x + 1",
    "sum([x])",
    "x += 1",
    "[1][x]",
    "x['a'] = 1",
    "x.a = 1",
    "math.sqrt(x)",
    "pickle.dumps(x)",
    "open(x)",
    "Path('a') / x",
    "os.path.exists(x)",
    "Site(name=x)",
    "None is x",
    "x is True",
    "if x is not None: x = 1",
    "if (y := x) is None: pass",
    "if identity(x) is None: pass",
    "d = {'a': [x]}; d['a'][0] is None",
    "w = Window(x); w.start is None",
    "[y for y in [x] if y is not None]",
    "match x:\n    case [a, b]: pass",
    "match x:\n    case {'a': a}: pass",
    "match x:\n    case int(): pass",
]


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("statement", "source"), [*product(MISUSES, ["result"]), *product(BASIC_MISUSES, ["parameter"])]
)
def test_misuse_is_reported_with_its_line(trace: Trace, statement: str, source: str) -> None:
    with pytest.raises(InvalidWorkflowError) as raised:
        trace(f"x = {source}\n{statement}")
    line = FIRST_LINE + (2 if statement.startswith("match") else 1)
    assert str(raised.value).startswith(f"misuse.py:{line}: ")
    # In these statements, a function rejects the type without asking the value.
    if statement not in ("','.join([x])", "x in 'text'", "Site(name=x)"):
        assert re.search(r"is not known until the workflow runs, so it cannot be .*; \w", str(raised.value))
        assert isinstance(raised.value, ParameterValueNeededError) == (source == "parameter")


def test_every_special_method_is_supported_or_rejected() -> None:
    classes = [*vars(builtins).values(), *vars(types).values(), Decimal, Path, collections.deque, type(iter([]))]
    names = {name for cls in (operator, *(cls for cls in classes if isinstance(cls, type))) for name in dir(cls)}
    methods = {
        name
        for name in names
        if name.startswith("__") and any(callable(getattr(owner, name, None)) for owner in (operator, *classes))
    }
    methods |= {"__aenter__", "__aexit__", "__rmatmul__", "__buffer__", "__array__"}
    supported = {"__getitem__", "__getattr__", "__getattribute__", "__copy__", "__deepcopy__"}
    # Python calls these to create objects and classes, or they are names in `operator` for other methods.
    not_operations = set(
        "new init init_subclass subclasshook class_getitem get set delete set_name del getnewargs getformat setstate "  # noqa: SIM905
        "prepare subclasses base alloc mro_entries concat iconcat inv not loader build_class import origin "
        "objclass self func wrapped release_buffer".split()
    )
    pending = WorkflowTracer(__file__, {}).create_parameter("x", int)
    pending._reference.owner.is_in_user_code = True  # type: ignore[attr-defined]
    for name in sorted(methods - supported - {f"__{name}__" for name in not_operations} - {"__class__"}):
        assert name in vars(Pending), name
        with pytest.raises(InvalidWorkflowError, match=r"test_pending_values.py:\d+: the parameter x is not known"):
            vars(Pending)[name](pending)
    pending._reference.owner.is_in_user_code = False  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("if echo(2) is None: pass", f":{FIRST_LINE}: the result of echo-2 .* compared with None"),
        ("is_missing(result)", ":7: the result of echo .* compared with None"),
        ("LAST = result; use_last()", "changes the variable LAST, but the task use_last"),
        ("LAST = 5; use_last()", "changes the variable LAST"),
        ("SETTINGS['n'] = n; use_settings()", "changes the variable SETTINGS"),
        ("@task\ndef inner(): return result\ninner()", f":{FIRST_LINE + 2}: .* closure .* make result a parameter"),
        ("i = 1\n@task\ndef inner(): return i\ninner()\ni = 2", "changes the variable i, but the task inner"),
        ("kept = []\nbranch(result, lambda: kept.append(add(1)))\necho(kept)", "add is used outside its branch"),
        ("branch(result, add(1))", "write lambda"),
        ("add(1).real", "cannot be asked for 'real'"),
    ],
)
def test_indirect_misuse_is_reported(trace: Trace, body: str, message: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=message):
        trace(body)


@pytest.mark.parametrize(
    "body",
    [
        "last = None\nfor _ in range(2):\n    last = add(1) if last is None else add(last)",
        "if n is None: pass",
        "echo(copy.deepcopy(Window(result)))",
        "other = identity(result)\nif identity(None) is None and type(1) is int: pass",
        "LAST = 5",
    ],
)
def test_harmless_use_is_accepted(trace: Trace, body: str) -> None:
    assert "echo" in trace(body).definition.task_names


def test_single_run_can_use_its_parameters_in_any_python_code(trace: Trace) -> None:
    body = "if parameter is None and isinstance(n, int):\n    [echo(f'{i}.csv') for i in range(n)]"
    assert trace(body, n=2).definition.task_names == ("echo", "echo-2", "echo-3")
    with pytest.raises(ParameterValueNeededError, match="warrener run"):
        trace(body)
