"""Finds the scripts that do not read `snakemake.config`, so that they need not run again when a parameter changes.

This only searches text, and may miss a use, for example in an installed library. That cannot give a wrong result,
because a script without a configuration fails when it asks for one.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from warrener.core.shell_and_paths import R_SUFFIXES
from warrener.formats.json_utils import Json
from warrener.fs.notebooks import NOTEBOOK_SUFFIX, to_python_source
from warrener.fs.safe_io import open_regular_file
from warrener.workflows.command_words import list_sourced_words
from warrener.workflows.script_uses import ScriptRequest, ScriptScanner

_CONFIG_PATTERN = re.compile(r"""[.@]\s*config\b|["']config["']""")


def omit_unused_config(definition: Mapping[str, Json], directory: Path) -> dict[str, Json]:
    """Return a raw definition with `config: false` for the scripts in a directory that do not mention it."""
    tasks = definition.get("tasks")
    if not isinstance(tasks, dict):
        return dict(definition)
    scripts = {
        name: task["script"]
        for name, task in tasks.items()
        if isinstance(task, dict) and isinstance(task.get("script"), str) and "config" not in task
    }
    unused = {script for script in {*scripts.values()} if not _may_read_config(script, directory)}
    changed = {name: {**tasks[name], "config": False} for name, script in scripts.items() if script in unused}
    return {**definition, "tasks": tasks | changed}


def _may_read_config(script: str, directory: Path) -> bool:
    try:
        return any(map(_CONFIG_PATTERN.search, _iter_code(script, directory)))
    except (OSError, ValueError):  # The path may have a template, or another task may write the script.
        return True


def _iter_code(script: str, directory: Path) -> Iterator[str]:
    """Yield the text of a script, and of the local files that it imports or sources."""
    if not script.endswith(R_SUFFIXES):
        modules = ScriptScanner(directory, lambda _: True, os.environ).scan(ScriptRequest(script)).modules
        yield from (_read(directory / name) for name in (script, *modules))
        return
    pending = [script]
    seen = {script}
    while pending:
        name = pending.pop()
        text = _read(directory / name)
        yield text
        sourced = {word.text for word in list_sourced_words(text, name)} - seen
        seen |= sourced
        pending += (path for path in sourced if (directory / path).is_file())


def _read(path: Path) -> str:
    with open_regular_file(str(path.resolve())) as file:
        content = file.read()
    return (to_python_source(content) if path.name.endswith(NOTEBOOK_SUFFIX) else content).decode(errors="replace")
