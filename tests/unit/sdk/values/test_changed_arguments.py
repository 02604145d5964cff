"""A change that a task makes to its copy of an argument is found by value, and the original can no longer be used."""

from __future__ import annotations

import pickle
import sys
from argparse import Namespace
from collections import Counter, defaultdict, deque
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cached_property
from textwrap import indent

import numpy as np
import pandas as pd
import pytest
from pydantic import BaseModel

from warrener.sdk.values.changed_arguments import ArgumentWatcher
from warrener.sdk.workflow_function.outdated_originals import OutdatedOriginals, is_referenced


@dataclass
class Model:
    weights: list[float] = field(default_factory=lambda: [1.0])
    name: str = "m"

    @cached_property
    def total(self) -> float:
        return sum(self.weights)

    def get_name(self) -> str:
        return self.name

    def get_weights(self) -> list[float]:
        return self.weights


class Settings(BaseModel):
    sizes: list[int] = [1]


def make_frame() -> pd.DataFrame:
    return pd.DataFrame({"a": [1.0, None], "b": ["x", "y"]})


@pytest.mark.parametrize(("value", "statement", "expected"), [
    ([1, 2], "x.remove(1)", [[]]), ([1, 2], "x.append(3); x.pop()", []), ([1], "x[0] = 1.0", [[]]),
    ([float("nan")] * 300, "sum(x)", []), ({"a": [1], "b": [2]}, "x['b'].append(3)", [[1]]),
    ({"a": 1, "b": 2}, "x['a'] = x.pop('a')", [[]]), ({"a": (1,)}, "x['a'] = (2,)", [[["a"]]]),
    ({"a": [1]}, "x['a'] = [2]", [[["a"]]]), ({"a": [1]}, "x['a'] = [1]", []), ([[2], [1]], "x.sort()", [[]]),
    ([[1]], "x.append(1); x[0].clear()", [[], [0]]), ({1: [1]}, "x.pop(1).clear()", [[], [0]]),
    ([{"a": n} for n in range(30)], "for y in x: y['b'] = 1", [[None, ["b"]]]),
    (Namespace(a=1, b=2), "x.a = 3", [[["a"]]]), ({1, 2}, "x ^= {2, 3}", [[]]),
    ([{1}], "x[0].add(2)", [[0]]),
    (([1],), "x[0].clear()", [[0]]), (defaultdict(list), "x['k']", [[["k"]]]),
    (Counter("a"), "x['k']", []),
    (deque([1]), "x.append(2)", [[]]), (Model(), "x.total", []), (Model(), "x.weights.append(2)", [["weights"]]),
    (Model(), "x.name = 'n'", [[["name"]]]), (Model(), "x.fitted = True", [[["fitted"]]]),
    (Settings(), "x.model_dump()", []),
    (Settings(), "x.sizes.append(1)", [[]]), (np.array([np.nan, 1]), "x.sum()", []), (np.zeros(2), "x += 1", [[]]),
    (make_frame(), "x.groupby('b').sum(); x.loc[0]; x.to_numpy(); x._consolidate_inplace()", []),
    (make_frame(), "x.iloc[1, 0] = 0", [[]]), (make_frame(), "x.index.name = 'n'", [[]]),
    (make_frame(), "x['c'] = 1", [[]]), ([[n] for n in range(30)], "[y.clear() for y in x]", [[None]]),
])  # fmt: skip
def test_changes_are_found_by_value(value: object, statement: str, expected: list[list[object]]) -> None:
    stored = pickle.dumps(value)
    arguments = {"x": pickle.loads(stored)}
    watcher = ArgumentWatcher(arguments, lambda _: pickle.loads(stored))
    exec(statement, {**arguments})
    assert watcher.list_changes() == [["x", *way] for way in expected]


class RefusedError(BaseException):
    pass


def run_function(body: str) -> str:
    """Return the refusal of a workflow function, whose task `clean` runs `change` or empties a list."""

    def abort(message: str):
        raise RefusedError(message)

    originals = OutdatedOriginals(abort)

    def clean(rows, change=None):
        sys.settrace(None)
        originals.check(rows, "passes it on")
        copy = deepcopy(rows)
        watcher = ArgumentWatcher({"rows": copy}, lambda _, rows=rows: deepcopy(rows))
        if change:
            exec(change, {"x": copy})
        else:
            (copy.weights if isinstance(copy, Model) else copy["a"] if isinstance(copy, dict) else copy).clear()
        originals.add("clean", {"rows": rows}, watcher.list_changes(), {})
        del rows, watcher
        originals.watch()
        return copy

    namespace = {**globals(), "clean": clean}
    setup = "rows = [1]; tables = {'a': [1], 'b': [2]}; lists = [[1], [2]]; model = Model()"
    setup += "; many = [[n] for n in range(60)]"
    exec(f"def flow():\n    {setup}\n{indent(body, '    ')}", namespace)
    previous = sys.gettrace()
    try:
        namespace["flow"]()
    except RefusedError as error:
        return str(error)
    finally:
        sys.settrace(previous)
    return ""


@pytest.mark.parametrize("body", [
    "clean(rows)", "rows = clean(rows); len(rows)", "clean(rows)\nif len(tables) > 5: print(rows)",
    "clean(rows)\nrows = [2]\nsum(rows)", "clean(tables)\nsum(tables['b'])", "clean(tables)\nlen(tables)",
    "for name in tables: tables[name] = clean(tables[name])\nstr(tables)", "for one in lists: clean(one)\nlen(lists)",
    "for n in range(2): clean(lists[n])", "[clean(one) for one in lists]", "clean(lists[0])\nlists.append(1)",
    "model.weights = clean(model.weights)\nrepr(model)", "clean(model)\nmodel.name; model.get_name()",
    "done = []\nfor one in lists: done.append(clean(one))\nstr(done)",
    "clean(tables)\nsorted(tables), dict(zip(tables, rows)), 'a' in tables, tables.get('b')\nif tables: pass",
    "clean(lists, 'x[0].clear()')\nn = 0\nlists[n + 1], lists[1:]",
    "clean(tables)\nmodel.name = 'b'\ntables[model.name], tables[f'{model.name}']",
    "for n in range(0, 60, 30): clean(many[n : n + 30], 'for y in x: y.clear()')",
    "first = lists[0]\nlists = clean(lists, 'x.reverse()')\nsum(first)",
    "model = clean(Model(rows), 'x.weights = []')\nsum(rows)",
    "clean(model, 'x.weights = []')\nmodel.name; model.get_name()", "clean(tables, 'del x[\"a\"]')\ntables['b']",
    "model.weights = clean(model, 'x.weights = []').weights\nrepr(model)",
    "a = np.ones(4)\nfor n in range(0, len(a), 2): clean(a[n : n + 2], 'x *= 2')\na.shape, len(a)",
    "a = np.ones((2, 2))\nfor n in range(2): clean(a[:, n], 'x *= 2')",
    "a = np.ones(4)\nclean(a + 1, 'x *= 2')\na.sum()",
    "left = iter(lists)\nclean(next(left))\nclean(next(left))", "rows = clean(rows)\nstr(locals())",
    "clean(lists[0])\nsum(lists[-1])",
])  # fmt: skip
def test_function_that_does_not_use_the_original_goes_on(body: str) -> None:
    assert run_function(body) == ""


@pytest.mark.parametrize("body", [
    "clean(rows); len(rows)", "return clean(rows), rows", "clean(rows)\nclean(rows)",
    "other = rows\nclean(rows)\nother[0]",
    "for _ in 'ab':\n    size = len(rows)\n    clean(rows)", "clean(tables)\ntables['a']", "clean(tables)\nstr(tables)",
    "for one in lists: clean(one)\n[len(one) for one in lists]", "clean(model)\nmodel.get_weights()",
    "clean(model)\nrepr(model)", "def count(): return len(rows)\nclean(rows)\ncount()", "clean(rows)\nf'{rows}'",
    "global kept\nkept = [1]\nclean(kept)\nsum(kept)", "clean(tables)\nfor one in tables.values(): pass",
    "clean(rows)\n" + "".join(f"v{n} = {n}\n" for n in range(300)) + "last = 1\nlast, rows",
    "clean(many[:30], 'for y in x: y.clear()')\nstr(many)", "clean(model)\nmodel.__dict__",
    "first = lists[0]\nlists = clean(lists, 'x[0].clear(); x.pop()')\nsum(first)",
    "clean(tables)\nlen(tables.get('a'))", "clean(lists[1])\nn = 0\nlen(lists[n + 1])",
    "clean(lists[1])\nlen(lists[abs(1)])", "clean(lists[1])\nlist(map(len, lists))", "clean(lists[1])\nlists[1:]",
    "clean(tables)\nlist(tables.values())", "clean(model, 'x.weights = []')\nmodel.get_weights()",
    "clean(model, 'x.fitted = 1')\nmodel.fitted", "clean(tables, 'del x[\"a\"]')\ntables['a']",
    "clean(tables, 'del x[\"a\"]')\nlen(tables)", "clean(tables, 'del x[\"a\"]')\ntables.keys()",
    "a = np.ones(4)\nclean(a[:2], 'x *= 2')\na.sum()", "a = np.ones(4)\nv = a[:2]\nclean(a, 'x *= 2')\nv[0]",
    "a = np.ones(4)\nclean(a[:2], 'x *= 2')\na[1]", "keys = tables.keys()\nclean(tables, 'x[1] = 1')\nlen(keys)",
    "later = (n for n in rows)\nclean(rows)\nlist(later)", "count = rows.count\nclean(rows)\ncount(1)",
    "clean(rows)\n'{rows}'.format(**locals())", "deep = [[[[[[[[[[[[rows]]]]]]]]]]]]\nclean(rows)\nstr(deep)",
    "lists.append(lists)\nlists.append(rows)\nclean(rows)\nstr(lists)",
])  # fmt: skip
def test_function_that_uses_the_original_fails(body: str) -> None:
    assert run_function(body).startswith("clean has changed its argument rows")


def test_refusal_names_the_limit_above_which_all_parts_count_as_changed() -> None:
    assert "more than 20 parts" in run_function("clean(many, 'for y in x[:30]: y.clear()')\nstr(many[59])")


def test_argument_is_forgotten_only_if_nothing_else_has_a_part_of_it() -> None:
    kept = [1]
    arguments = {"kept": kept, "holder": [[kept]], "temporary": [[1], bytearray(1)], "number": 1}
    assert [name for name in arguments if is_referenced(arguments, name)] == ["kept", "holder"]


@pytest.mark.skipif(sys.version_info < (3, 12), reason="this Python has no sys.monitoring")
def test_use_of_the_original_is_found_while_another_tool_monitors_lines() -> None:
    monitoring = sys.monitoring
    monitoring.use_tool_id(4, "coverage")
    monitoring.register_callback(4, monitoring.events.LINE, lambda *_: None)
    monitoring.set_events(4, monitoring.events.LINE)
    try:
        refusal = run_function("clean(rows); len(rows)")
    finally:
        monitoring.set_events(4, 0)
        monitoring.free_tool_id(4)
    assert refusal.startswith("clean has changed its argument rows")
