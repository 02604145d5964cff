"""Records which variables of a local command its run uses, and notices when one of them is no longer known.

A local server keeps the values only in memory. A run therefore stores the names, each with a checksum that is too short
to identify a value. Whoever continues the run from a terminal supplies that terminal's variables. A browser has none,
and the server's own stand in for them only if they have the same values.

A run uses the variables that its commands and scripts expand or quote, and those whose names occur in its Python code.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from warrener.core.caches import TextCache
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.core.shell_and_paths import INHERITED_ENV_VARS
from warrener.files.manifest import FUNCTIONS_DIR
from warrener.formats.json_utils import Json, dump_json
from warrener.fs.notebooks import NOTEBOOK_SUFFIX, to_python_source
from warrener.targets.host_checks import get_base_env
from warrener_services.control_plane.db.rows.runs import RunRow, WorkflowDefinitionRow
from warrener_services.gateway.context import GatewayContext

_NAME_PATTERN = re.compile(r"""\$\{?(\w+)|["'](\w+)["']""")
_SCRIPT_SUFFIXES = (".sh", ".bash", ".py", ".r", ".rmd", ".jl", ".pl")
_python_words = TextCache[frozenset[str]](1_000_000)
"""The words of the Python code in an upload, by its digest."""


async def record_used_variables(
    gateway: GatewayContext, definition: WorkflowDefinitionRow, runs: Sequence[RunRow]
) -> None:
    """Set `used_variables` in the new runs of a submission, if a local command has made it."""
    if gateway.local_server is None or (env_id := runs[0].env_id) is None:
        return
    if runs[0].continues is not None and gateway.local_server.find_env(env_id) is None:
        return  # It waits for the variables that the earlier run has used.
    variables = get_base_env(await gateway.local_server.wait_for_env(env_id), inherit_all=True)
    names = await asyncio.to_thread(lambda: list_mentioned_names(json.loads(definition.definition)))
    words = await _read_python_words(gateway, runs[0].project, definition.package)
    used = {
        name: _compute_checksum(name, value)
        for name, value in sorted(variables.items())
        # The words have at least two letters.
        if name not in INHERITED_ENV_VARS and (name in names or name.upper() in words or (words and len(name) == 1))
    }
    for run in runs:
        run.used_variables = dump_json(used) if used else None


def list_unknown_variables(run: RunRow, supplied: Mapping[str, str] | None) -> list[str]:
    """Return the variables that a run uses, and would lack with those of a command or, without one, the server's."""
    used: dict[str, str] = json.loads(run.used_variables or "{}")
    if supplied is not None:
        return [name for name in used if name not in supplied]
    own = {name: _compute_checksum(name, os.environ[name]) for name in used if name in os.environ}
    return [name for name, checksum in used.items() if own.get(name) != checksum]


def _compute_checksum(name: str, value: str) -> str:
    return hashlib.sha256(f"{name}={value}".encode(errors="backslashreplace")).hexdigest()[:6]


def list_mentioned_names(definition: Mapping[str, Json]) -> set[str]:
    """Return the possible names of inherited variables in a definition and in the scripts that it runs. This blocks."""
    defaults = definition.get("defaults") or {}
    scripts = [*_read_scripts(definition)]
    names = set[str]()
    own_names: list[set[str]] = []
    for task in definition["tasks"].values():
        sections = [
            part.get(field) for part in (defaults, task) if isinstance(part, dict) for field in ("env", "secrets")
        ]
        own_names.append({name for section in sections if isinstance(section, dict) for name in section})
        names |= _find_names([defaults, task]) - own_names[-1]
    return names | {name for name in _find_names(scripts) if any(name not in own for own in own_names)}


def _find_names(value: Json) -> set[str]:
    if isinstance(value, str):
        return {expanded or quoted for expanded, quoted in _NAME_PATTERN.findall(value)}
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return set[str]().union(*map(_find_names, items))


def _read_scripts(definition: Mapping[str, Json]) -> Iterator[str]:
    for name in definition.get("source_paths", ()) if definition.get("directory") else ():
        path = Path(definition["directory"], name)
        with suppress(OSError, ValueError):
            if path.is_file() and (path.suffix.lower() in _SCRIPT_SUFFIXES or _has_shebang(path)):
                yield path.read_text(errors="replace")
            elif path.is_file() and path.suffix == NOTEBOOK_SUFFIX:
                yield to_python_source(path.read_bytes()).decode()


def _has_shebang(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(2) == b"#!"


async def _read_python_words(gateway: GatewayContext, project: str, package: str | None) -> frozenset[str]:
    if package is None:
        return frozenset()
    if (words := _python_words.get(package)) is not None:
        return words
    from warrener.sdk.job_protocol import CATALOG_FILE

    try:
        manifest = await gateway.contents.read_manifest(project, package)
    except (NotFoundError, InvalidRequestError):  # The submission is rejected for that.
        return frozenset()
    entry = manifest.entries.get(f"{FUNCTIONS_DIR}/{CATALOG_FILE}")
    catalogs = await gateway.contents.read_small(project, [entry.digest] if entry and entry.digest else [])
    words = frozenset(word for catalog in catalogs.values() for word in json.loads(catalog).get("words", ()))
    _python_words.put(package, words, min_chars=10 * len(words))
    return words
