"""A notebook gets the `params` of its task in a new cell."""

from __future__ import annotations

import math
from typing import Any

import nbformat
import pytest

from tests.support.notebooks import code_cell
from warrener_services.job_submission.kinds.script_support.warrener_parameters import (
    NumberedCell,
    ParameterError,
    inject_parameters,
)

DEFAULTS = code_cell("threshold = 3  # Treshold\nlabel: str = 'a'", "parameters")
OLD = code_cell("threshold = 4", "injected-parameters")


def inject(params: Any, *cells: Any) -> list[str]:
    nodes = (nbformat.from_dict(code_cell(cell) if isinstance(cell, str) else cell) for cell in cells)
    numbered = [NumberedCell(number, node) for number, node in enumerate(nodes, 1)]
    return [one.cell.source for one in inject_parameters(numbered, params)]


def test_values_follow_the_tagged_cell_and_replace_the_old_ones() -> None:
    sources = inject({"threshold": 7}, "import os", DEFAULTS, OLD, "print(threshold)")
    assert sources == ["import os", DEFAULTS["source"], "# Parameters\nthreshold = 7\n", "print(threshold)"]


def test_values_keep_their_types() -> None:
    params = {"a": "007", "b": "'\n!ls {x}", "c": [1.0, None, True, -math.inf], "d": {2030: {"e": math.nan}}}
    assert inject(params, code_cell("", "parameters"))[1].splitlines()[1:] == [
        "a = '007'",
        'b = "\'\\n!ls {x}"',
        "c = [1.0, None, True, float('-inf')]",
        "d = {2030: {'e': float('nan')}}",
    ]


@pytest.mark.parametrize("code", ["print(n)", "n = int(n)", "!head -n {n} a\nn = 0", "if 'n' not in dir():\n    n = 1"])
def test_without_the_tag_the_values_come_first(code: str) -> None:
    assert inject({"n": 7}, code) == ["# Parameters\nn = 7\n", code]


@pytest.mark.parametrize("params", [{"max": 7, "min-length": 1, "n": 2}, [7]])
@pytest.mark.parametrize("code", ["n = 1\nn = max(snakemake.params[0], n)", "n = 1\nhelpers.plot(snakemake)"])
def test_notebook_that_reads_the_object_gets_no_variables(params: Any, code: str) -> None:
    assert inject(params, code) == [code]


def test_notebook_that_reads_the_object_gets_those_of_its_tagged_cell() -> None:
    sources = inject({"threshold": 7, "labels": [], "max": 1}, DEFAULTS, "snakemake.params.labels")
    assert sources[1] == "# Parameters\nthreshold = 7\n"


def test_similar_name_that_the_notebook_uses_is_no_misspelling() -> None:
    assert inject({"labels": []}, DEFAULTS, "print(labels)")[1] == "# Parameters\nlabels = []\n"


@pytest.mark.parametrize(
    ("params", "cells", "message"),
    [
        ({"Treshold": 7}, [DEFAULTS], "have 'Treshold', but the cell with the tag `parameters` sets 'threshold'"),
        ({"labels": 7}, [DEFAULTS, "labels = [label]"], "have 'labels', but"),
        ({"treshold": 7}, [DEFAULTS, "snakemake.params.other"], "have 'treshold', but"),
        ({"min-length": 7}, [DEFAULTS], "'min-length' in the task's `params` cannot be a variable"),
        ({"lambda": 7}, [DEFAULTS], "'lambda' in the task's `params` cannot be a variable"),
        ([7], [DEFAULTS], "the task's `params` are a list"),
        ({"n": 7}, ["%matplotlib inline\nn = 3", "print(n, snakemake.output)"], "cell 1 sets 'n' before the value"),
        ({"n": 7}, [DEFAULTS, code_cell("n, m = 3, 4", "parameters")], "cell 2 sets 'n' before the value"),
        ({}, [DEFAULTS, OLD], "cell 2 has the values of an earlier execution"),
    ],
)
def test_value_that_would_be_lost_is_an_error(params: Any, cells: list[Any], message: str) -> None:
    with pytest.raises(ParameterError, match=message):
        inject(params, *cells)
