"""Reads the code of a Jupyter notebook, without its outputs, its text cells and its metadata.

This module also runs on the hosts of jobs, where it can import only the standard library.
"""

from __future__ import annotations

import hashlib
import json
import re
from typing import NamedTuple

from warrener.fs.python_imports import parse_source

NOTEBOOK_SUFFIX = ".ipynb"
SHELL_FUNCTION = "_notebook_shell"
_SKIPPED_TAGS = frozenset({"skip-execution", "snakemake-job-properties", "injected-parameters"})
"""The tags of the cells that a job does not execute; see `warrener_notebook.py`."""
_TIMING_PATTERN = re.compile(r"^([ \t]*)%time[ \t]+", re.MULTILINE)
_MAGIC_PATTERN = re.compile(r"^([ \t]*)(?:[\w,][\w, ]*=[ \t]*)?([%!](?=[%!./\w]| +[./a-z]).*)", re.MULTILINE)
_FOREIGN_CELL_PATTERN = re.compile(r"\s*%%(?!time|capture|prun)")
_SHELL_PATTERN = re.compile(r"\s*(?:!+|%%(?:bash|sh)\b|%(?:s[cx]|system)\b|%(?=(?:cat|cp|ls|mkdir|mv|pip|rm|rmdir)\b))")
_WORD_PATTERN = re.compile(r"""[^\s"'(),;<>|=]+""")


class _Cell(NamedTuple):
    source: str
    may_fail: bool
    has_parameters: bool


def hash_notebook_code(content: bytes) -> str:
    """Return a digest of what a job executes of a notebook, or of all its content if it is not a valid one."""
    cells = _list_code_cells(content)
    if cells is None:
        return hashlib.sha256(content).hexdigest()
    # Stored cache keys depend on this form, in which most cells have two entries.
    entries = [cell if cell.has_parameters else (cell.source, cell.may_fail) for cell in cells]
    return hashlib.sha256(json.dumps(entries).encode()).hexdigest()


def to_python_source(content: bytes) -> bytes:
    """Return the code of a notebook as one module, in which to search for imports and paths. It is not meant to run.

    A shell command, such as `!wc data.csv`, becomes a call of `os.system`. IPython's other commands, such as
    `%run setup.py`, become tuples of their words.
    """
    code = "\n".join(_to_python(cell.source) for cell in _list_code_cells(content) or ())
    header = f"from os import system as {SHELL_FUNCTION}\n" if SHELL_FUNCTION in code else ""
    return (header + code).encode(errors="replace")


def _list_code_cells(content: bytes) -> list[_Cell] | None:
    try:
        found = []
        for cell in json.loads(content)["cells"]:
            tags = cell.get("metadata", {}).get("tags", ())
            source = "".join(cell["source"])
            has_parameters = "parameters" in tags  # Even an empty cell decides where the values are set.
            if cell["cell_type"] == "code" and (source.strip() or has_parameters) and _SKIPPED_TAGS.isdisjoint(tags):
                found.append(_Cell(source, "raises-exception" in tags, has_parameters))
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):  # The job reports this.
        return None
    return found


def _to_python(source: str) -> str:
    if parse_source(source.encode(errors="replace")).body:
        return source
    if _FOREIGN_CELL_PATTERN.match(source):
        return _format_command(source)
    return _MAGIC_PATTERN.sub(lambda found: found[1] + _format_command(found[2]), _TIMING_PATTERN.sub(r"\1", source))


def _format_command(command: str) -> str:
    if start := _SHELL_PATTERN.match(command):
        return f"{SHELL_FUNCTION}({command[start.end() :]!r})"
    return repr(tuple(_WORD_PATTERN.findall(command)))
