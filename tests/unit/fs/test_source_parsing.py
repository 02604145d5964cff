"""Parsing the scripts that jobs name is safe while other threads parse too."""

import ast
import gc

from warrener.fs.python_imports import parse_source


def test_parsing_is_not_disturbed_by_code_that_runs_during_a_garbage_collection():
    def parse_something_else(*_):  # This is what another thread may do once a finalizer has released the GIL.
        ast.parse("1")

    thresholds = gc.get_threshold()
    gc.set_threshold(100)
    gc.callbacks.append(parse_something_else)
    try:
        assert len(parse_source(b"def f(a): return [x + 1 for x in a]\n" * 150).body) == 150
    finally:
        gc.callbacks.remove(parse_something_else)
        gc.set_threshold(*thresholds)
