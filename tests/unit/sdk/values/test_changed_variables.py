"""A task may change its copy of a module's variable, but the workflow function can then no longer use the original."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from textwrap import indent
from types import ModuleType
from typing import Any, NoReturn

import pytest

from warrener.sdk import variables
from warrener.sdk.caller.state import take_import_values
from warrener.sdk.values.changed_variables import VariableWatcher
from warrener.sdk.workflow_function.outdated_originals import OutdatedOriginals

SOURCE = """
import functools, random, sys, threading
ROWS = []
TOTAL = 0
CONFIG = {"unit": "kg", "limits": [1]}
LARGE = {f"k{n}": [n] for n in range(2_000)}
SHARED = {"lock": threading.Lock(), "count": 0}
GENERATORS = [random.Random(0)]
own = sys.modules[__name__]

class Model:
    limit = 1
    instances = []

    @functools.cached_property
    def size(self):
        return 1

    def count(self):
        return len(self.instances)

MODEL = Model()

def get_total():
    return TOTAL

def make_counter():
    count = 0
    def step():
        nonlocal count
        count += 1
        return count
    def reset():
        nonlocal count
        count = 0
    return step, reset, lambda: count

step, reset, peek = make_counter()
other_step, _, _ = make_counter()
"""
PATHS = "ROWS TOTAL CONFIG LARGE SHARED.count GENERATORS Model.limit Model.instances MODEL step.<count>"
NAMES = [f"changing:{path}" for path in PATHS.split()]


class RefusedError(BaseException):
    pass


@pytest.fixture
def import_module(tmp_path: Path) -> Iterator[Callable[[str], ModuleType]]:
    """Return a function that imports the module again, with some further source."""

    def load(source: str = "") -> ModuleType:
        module = sys.modules["changing"] = ModuleType("changing")
        module.__file__ = str(tmp_path / "changing.py")
        exec(SOURCE + source, vars(module))
        return module

    yield load
    del sys.modules["changing"]


def start_watching(watcher: VariableWatcher) -> None:
    digests = {name: variables.compute_digest(variables.read(name), "").text for name in NAMES}
    take_import_values(digests, None, "", watcher.own)
    watcher.watch(digests, {}, None, "")
    watcher.watch_namespaces(variables.read("changing:get_total"))


def run_function(import_module: Callable[..., ModuleType], change: str, body: str) -> str:
    """Return the refusal of a workflow function in which `call()` is a task that executes `change`."""

    def abort(message: str) -> NoReturn:
        raise RefusedError(message)

    def call() -> None:
        with originals.pause():
            originals.add("step", {}, changes, {name: variables.read(name) for name in NAMES})

    job = import_module()
    start_watching(watcher := VariableWatcher())
    exec(change, vars(job))
    changes = watcher.list_changes(NAMES)
    originals = OutdatedOriginals(abort)
    module = import_module(f"def flow(call):\n    global TOTAL, ROWS\n{indent(body, '    ')}")
    previous = sys.gettrace()
    try:
        originals.check(module.flow(call), "returns the unchanged original")
    except RefusedError as error:
        return str(error)
    finally:
        sys.settrace(previous)
    return ""


@pytest.mark.parametrize(("change", "body", "name"), [
    ("ROWS.append(1)", "call()\nreturn ROWS", "ROWS"),
    ("ROWS.append(1)", "rows = ROWS\ncall()\nlen(rows)", "ROWS"),
    ("ROWS.append(1)", "return ROWS, call()", "ROWS"),
    ("ROWS = [1]", "call()\nlen(ROWS)", "ROWS"),
    ("del ROWS", "call()\nlen(ROWS)", "ROWS"),
    ("TOTAL += 1", "call()\nprint(TOTAL)", "TOTAL"),
    ("TOTAL += 1", "call()\nTOTAL += 1", "TOTAL"),
    ("TOTAL += 1", "call()\nget_total()", "TOTAL"),
    ("TOTAL += 1", "call()\nown.TOTAL", "TOTAL"),
    ("TOTAL += 1", "call()\nown.TOTAL += 1", "TOTAL"),
    ("TOTAL += 1", "call()\nTOTAL = 0\ncall()\nprint(TOTAL)", "TOTAL"),
    ("CONFIG['unit'] = 'g'", "call()\nCONFIG['unit']", "CONFIG"),
    ("CONFIG['limits'].clear()", "limits = CONFIG['limits']\ncall()\nsum(limits)", "CONFIG"),
    ("LARGE['k7'].clear()", "row = LARGE['k7']\ncall()\nsum(row)", "LARGE"),
    ("SHARED['count'] = 1", "call()\nSHARED['count']", "SHARED.count"),
    ("Model.limit = 2", "call()\nModel.limit", "Model.limit"),
    ("Model.limit = 2", "call()\nMODEL.limit", "Model.limit"),
    ("Model.instances.append(1)", "call()\nMODEL.count()", "Model.instances"),
    ("MODEL.name = 'a'", "call()\nMODEL.name", "MODEL"),
    ("Model.limit = 2", "call()\ngetattr(Model, 'limit')", "Model.limit"),
    ("Model.rate = 5", "call()\ngetattr(Model, 'rate', 1)", "Model.rate"),
    ("Model.rate = 5", "call()\nhasattr(MODEL, 'rate')", "Model.rate"),
    ("Model.rate = 5", "call()\nname = 'rate'\ngetattr(own.Model, name, 1)", "Model.rate"),
    ("Model.rate = 5", "call()\ngetattr(Model, 'RATE'.lower(), 1)", "Model.rate"),
    ("Model.rate = 5", "call()\nvars(Model).get('rate')", "Model.rate"),
    ("Model.rate = 5", "call()\n'rate' in Model.__dict__", "Model.rate"),
    ("Model.rate = 5", "call()\ntry: MODEL.rate\nexcept AttributeError: pass", "Model.rate"),
    ("Model.count = lambda self: 7", "call()\nMODEL.count()", "Model.count"),
    ("get_total = lambda: 7", "call()\nget_total()", "get_total"),
    ("get_total.calls = 1", "call()\ngetattr(get_total, 'calls', 0)", "get_total.calls"),
    ("RATE = 5", "call()\nglobals().get('RATE')", "RATE"),
    ("RATE = 5", "call()\ngetattr(own, 'RATE', 1)", "RATE"),
    ("step()", "call()\nstep()", "step.<count>"),
    ("step()", "call()\npeek()", "step.<count>"),
])  # fmt: skip
def test_function_that_uses_the_original_fails(import_module: Any, change: str, body: str, name: str) -> None:
    assert run_function(import_module, change, body).startswith(f"step has changed the variable {name}")


@pytest.mark.parametrize(("change", "body"), [
    ("ROWS.append(1); TOTAL = 1", "call()\ncall()\nreturn CONFIG"),
    ("ROWS.append(1)", "size = len(ROWS)\ncall()\nreturn size"),
    ("ROWS.append(1)", "call()\nROWS = []\nreturn ROWS"),
    ("ROWS.append(1)", "call()\nROWS.clear()\nreturn ROWS"),
    ("ROWS = [1]", "rows = ROWS\ncall()\nreturn rows"),
    ("ROWS.append(1); ROWS.pop(); TOTAL = 0; CONFIG = {**CONFIG}", "call()\nreturn ROWS, TOTAL, CONFIG"),
    ("TOTAL = 1", "call()\nTOTAL = 0\nreturn get_total()"),
    ("TOTAL = 1", "call()\nown.TOTAL = 0\nreturn TOTAL"),
    ("TOTAL = 1", "call()\nsetattr(own, 'TOTAL', 1)\nreturn TOTAL"),
    ("TOTAL = 1", "call()\nif CONFIG['unit'] == 'g': print(TOTAL)\nreturn 0"),
    ("CONFIG['unit'] = 'g'", "call()\nreturn CONFIG['limits']"),
    ("CONFIG['unit'] = 'g'", "call()\nCONFIG['unit'] = 'g'\nreturn CONFIG"),
    ("LARGE['k7'].clear()", "call()\nreturn LARGE['k8']"),
    ("SHARED['count'] = 1", "call()\nSHARED['lock'].locked()"),
    ("Model.limit = 2", "call()\nreturn Model().count()"),
    ("Model.rate = 5", "call()\nreturn getattr(Model, 'limit'), MODEL.count()"),
    ("Model.rate = 5", "call()\nModel.rate = 1\nreturn Model.rate"),
    ("import json", "call()\nreturn len(globals())"),
    ("step()", "call()\nreturn other_step(), other_step()"),
    ("step()", "call()\nreset()\nreturn step()"),
    ("Model.limit = 2", "call()\nModel.limit = 1\nreturn MODEL.limit"),
    ("MODEL.size; GENERATORS[0].random()", "call()\nreturn MODEL, GENERATORS[0].random()"),
])  # fmt: skip
def test_function_that_does_not_use_the_original_goes_on(import_module: Any, change: str, body: str) -> None:
    assert run_function(import_module, change, body) == ""


def test_function_that_cannot_reach_the_cache_of_a_task_is_not_traced(import_module: Any) -> None:
    source = "def flow(call):\n    call()\n    return sys._getframe().f_trace"
    module = import_module(source)
    originals = OutdatedOriginals(pytest.fail)
    originals.add("step", {}, [["changing:ROWS"]], {"changing:ROWS": module.ROWS})
    previous = sys.gettrace()
    try:
        assert module.flow(originals.watch) is None
    finally:
        sys.settrace(previous)


def test_using_the_objects_of_a_library_is_no_change(import_module: Any) -> None:
    source = "import httpx, sqlalchemy as sa\nROWS = [httpx.Headers(), sa.Table('t', sa.MetaData(), sa.Column('a'))]"
    job = import_module(source)
    start_watching(watcher := VariableWatcher())
    exec("ROWS[0].encoding, str(sa.select(ROWS[1]))", vars(job))
    assert watcher.list_changes(NAMES) == []
    job.ROWS[0]["accept"] = "text/csv"
    assert watcher.list_changes(NAMES) == [["changing:ROWS", 0]]


def test_change_does_not_show_the_keys_of_a_cache(import_module: Any) -> None:
    job = import_module()
    start_watching(watcher := VariableWatcher())
    job.CONFIG["a password"] = 1
    assert watcher.list_changes(NAMES) == [["changing:CONFIG", ["#0fbe1c27"]]]


@pytest.mark.parametrize(("is_long_lived", "expected"), [(False, 1), (True, 0)])
def test_call_that_continues_from_an_import_hashes_a_large_variable_at_most_once(
    import_module: Any, monkeypatch: pytest.MonkeyPatch, is_long_lived: bool, expected: int
) -> None:
    import_module()
    watcher = VariableWatcher(is_long_lived=is_long_lived)
    watcher.hash_imported(["changing:LARGE"], "")
    digests = {"changing:LARGE": watcher.own["changing:LARGE"].text}
    hashed = []
    compute = variables.compute_digest
    monkeypatch.setattr(
        variables, "compute_digest", lambda *args, **kwargs: hashed.append(1) or compute(*args, **kwargs)
    )
    take_import_values(digests, None, "", watcher.own)
    watcher.watch(digests, {}, None, "")
    assert (watcher.list_changes(digests), len(hashed)) == ([], expected)
