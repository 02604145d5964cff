"""Only what a job executes of a notebook is hashed and searched."""

from __future__ import annotations

import pytest

from tests.support.notebooks import code_cell, format_notebook
from warrener.fs.notebooks import hash_notebook_code, to_python_source
from warrener.fs.python_imports import iter_imports, parse_source
from warrener.workflows.script_names import Source, find_python_names

TEXT_CELL = {"cell_type": "markdown", "metadata": {}, "source": "import text"}
OUTPUT = {"output_type": "stream", "name": "stdout", "text": "import output"}


def hash_cells(*cells: object) -> str:
    return hash_notebook_code(format_notebook(*cells).encode())


def test_outputs_text_and_cells_that_do_not_run_leave_the_digest_alone() -> None:
    executed = code_cell("") | {"source": ["a\n", "b"], "outputs": [OUTPUT], "execution_count": 3}
    skipped = [code_cell("c", "skip-execution"), code_cell("d", "snakemake-job-properties"), code_cell(" ")]
    assert hash_cells(TEXT_CELL, executed, *skipped) == hash_cells("a\nb")


@pytest.mark.parametrize("cells", [["a", "c"], ["b", "a"], ["a\nb"], ["a", code_cell("b", "raises-exception")]])
def test_code_changes_the_digest(cells: list[object]) -> None:
    assert hash_cells(*cells) != hash_cells("a", "b")


@pytest.mark.parametrize("content", [b"", b"\xff", b"[]", b"{}", b'{"cells": [1]}', b'{"cells": [{"source": 1}]}'])
def test_invalid_notebook_has_no_code_and_counts_as_a_whole(content: bytes) -> None:
    assert to_python_source(content) == b""
    assert hash_notebook_code(content) != hash_notebook_code(content + b" ")


def test_imports_and_paths_are_found_among_the_commands_of_ipython() -> None:
    notebook = format_notebook(
        TEXT_CELL,
        code_cell("%matplotlib inline\nimport one\nBASE = 'data'") | {"outputs": [OUTPUT]},
        "%%time\nimport two\nif BASE:\n    lines = !cat a.txt\n%time open(Path(BASE, 'b.csv'))",
        "%%bash\nwc -l <c.txt",
        "%run setup.py",
    )
    source = to_python_source(notebook.encode())
    assert {*iter_imports(parse_source(source), "")} == {"one", "two", "os.system"}
    texts = find_python_names(Source("__main__", "a.ipynb", source)).texts["a.ipynb"]
    assert {text for text in texts if "." in text and " " not in text} == {"a.txt", "data/b.csv", "c.txt", "setup.py"}


def test_parameters_tag_counts_and_injected_values_do_not() -> None:
    tagged = code_cell("a", "parameters")
    assert hash_cells(tagged, code_cell("a = 2", "injected-parameters"), "b") == hash_cells(tagged, "b")
    assert hash_cells(tagged, "b") != hash_cells("a", "b")
    assert hash_cells("a", code_cell("", "parameters"), "b") != hash_cells("a", "b")


def test_digest_is_that_of_stored_cache_keys() -> None:
    assert (
        hash_cells("a", code_cell("b", "raises-exception"))
        == "6b2108493ddc6a801110872bc7a6852792e3fc01bf06de591ff89263e5a6ea25"
    )
