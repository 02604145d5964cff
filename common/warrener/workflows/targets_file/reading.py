"""Reading a targets file, with the line of every problem."""

from __future__ import annotations

from pathlib import Path

from warrener.values.json_text import Json
from warrener.workflows.reading.yaml import file_text, places, read_yaml
from warrener.workflows.targets_file.described import read_described


def read_targets(path: Path) -> dict[str, Json]:
    """Read a targets file and check it; raises InvalidWorkflow with all problems as `file:line: where: what`."""
    name = str(path)
    value, lines = read_yaml(file_text(path, name), name)
    read_described(value, places(name, lines))
    return dict(value or {})
