"""Reading a file that admins apply, with the line of every problem."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from warrener.values.json_text import Json
from warrener.workflows.reading.yaml import file_text, places, read_yaml


def read_admin_file(path: Path, check: Callable[[Json, Callable[[Any], str]], object]) -> dict[str, Json]:
    """Read a file and check it; raises InvalidWorkflow with all problems as `file:line: where: what`."""
    name = str(path)
    value, lines = read_yaml(file_text(path, name), name)
    check(value, places(name, lines))
    return dict(value or {})
