"""Gives the Python or R script, or the notebook, of a job its `snakemake` object.

A job with `script` is an ordinary command, such as `python3 plot.py`. Its spec also has the values for the object.
The paths are not repeated there, because a job may have thousands: `file_groups` only divides them among their names.

The code that builds the object, and a file with its values, are in the job's `support/` directory. They thus reach
every target and container in the way that inputs do, at any size, and nothing is written into the project.
"""

# ruff: noqa: ARG002 - a script needs few of the arguments
from __future__ import annotations

import hashlib
import json
import math
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, date, datetime
from functools import cache
from importlib.resources import files
from pathlib import Path, PurePosixPath
from typing import Final

from warrener.core.shell_and_paths import (
    R_MARKDOWN_SUFFIXES,
    R_SUFFIXES,
    add_shell_fallback,
    build_script_command,
    get_input_path,
    normalize_path,
)
from warrener.files.base import WaitReporter
from warrener.files.manifest import Entry
from warrener.files.patterns import PathPatterns
from warrener.formats.json_utils import Json, dump_json
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.targets.base import ContainerMount
from warrener.workflows.param_values import restore_types
from warrener.workflows.script_uses import list_import_roots
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.inputs.pattern_matches import Matches
from warrener_services.job_submission.kinds import script_support
from warrener_services.job_submission.kinds.base import CommandJobs

LAUNCHER_VARIABLE: Final = "WARRENER_SCRIPT_LAUNCHER"
"""The variable of a job with the path of the program that runs its Python script, or renders its R Markdown."""
_THREAD_VARIABLES: Final = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "NUMEXPR_NUM_THREADS")
_NOTEBOOK_MODULES: Final = ("warrener_notebook.py", "warrener_parameters.py", "warrener_kernel.py")
_R_ESCAPED_PATTERN: Final = re.compile(r'["\\\x00-\x1f\x7f]')
_UNSAFE_NAME_PATTERN: Final = re.compile(r"[^\w.\[\]-]", re.ASCII)
_MAX_NAME_CHARS: Final = 200
_MAX_R_INTEGER: Final = 2**31 - 1


class ScriptJobs(CommandJobs):
    """Implements `JobKind` for commands that run a `script`."""

    def __init__(self, job_files: JobFiles) -> None:
        self._files = job_files

    def _get_support_dir(self, dispatch: Dispatch) -> Path:
        return self._files.host.site.get_attempt_work_dir(dispatch.ref, "support").absolute()

    def build_command(self, dispatch: Dispatch, spec: JobSpec, state_keys: Sequence[str] = ()) -> JobSpec:
        support = self._get_support_dir(dispatch)
        env = dict.fromkeys(_THREAD_VARIABLES, str(_count_threads(spec))) | spec.env
        argv = spec.argv
        if _is_r(spec):
            env["R_PROFILE_USER"] = str(support / "profile.R")
        if launcher := _get_launcher(spec):
            env[LAUNCHER_VARIABLE] = str(support / launcher)
            if argv[1:] == (spec.script,):  # `warrener debug` starts a shell instead.
                argv = (argv[0], env[LAUNCHER_VARIABLE], *argv[1:])
        return spec.model_copy(update={"argv": argv, "env": env})

    async def list_support(
        self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter, matches: Matches
    ) -> list[Entry]:
        store = self._files.open(dispatch, report_wait).local

        def store_files() -> list[Entry]:
            contents = _build_support_files(spec, dispatch.task_name, dispatch.timeout_s, matches)
            return [Entry(name, "file", 0o444, 0, len(data), store.add_bytes(data)) for name, data in contents.items()]

        with translate_os_errors("cannot stage the script's snakemake object"):
            return await run_in_thread(store_files)

    def list_readable_dirs(self, dispatch: Dispatch, spec: JobSpec) -> list[Path]:
        return [self._get_support_dir(dispatch)]

    def list_mounts(self, dispatch: Dispatch, spec: JobSpec) -> list[ContainerMount]:
        support = str(self._get_support_dir(dispatch))
        return [ContainerMount(support, support)]


def _is_r(spec: JobSpec) -> bool:
    return str(spec.script).endswith(R_SUFFIXES)


def _get_launcher(spec: JobSpec) -> str | None:
    """Return the name of the support file that runs a job's script. A plain R script needs none."""
    if str(spec.script).endswith(R_MARKDOWN_SUFFIXES):
        return "render.R"
    return None if _is_r(spec) else "warrener_main.py"


def _count_threads(spec: JobSpec) -> int:
    return math.ceil(spec.resources.cpus or 1)


def _build_support_files(spec: JobSpec, task_name: str, timeout_s: float | None, matches: Matches) -> dict[str, bytes]:
    logs = spec.log_paths
    splits = {path: _get_split_dir(path) for path in spec.optional if "*" in path}
    outputs = [splits.get(path, path) for path in spec.outputs if path not in logs]
    inputs = _group_files([*map(get_input_path, spec.inputs)], spec.file_groups.get("inputs"))
    for group in inputs:
        group["paths"] = [path for pattern in group["paths"] for path in matches.get(pattern, [pattern])]
    values = {
        "script": spec.script,
        "input": inputs,
        "output": _group_files(outputs, spec.file_groups.get("outputs")),
        "log": _group_files(logs, [(name, None) for name in spec.log] if isinstance(spec.log, dict) else None),
        **restore_types({"params": spec.params, "config": spec.config}, spec.value_types),
        "wildcards": {name: _format_wildcard(value) for name, value in spec.wildcards.items()},
        "resources": _describe_resources(spec, timeout_s),
        "threads": _count_threads(spec),
        "rule": spec.rule,
        "replaced": [path for path in logs if path not in PathPatterns(spec.inputs)],  # As under Snakemake.
    }
    if _is_r(spec):
        code = {name: _read_code(name) for name in ("profile.R", _get_launcher(spec)) if name}
        return {**code, "values.R": format_r_value(values).encode(errors="replace")}
    code = {name: _read_code(name) for name in ("warrener_main.py", "warrener_script.py")}
    values["import_roots"] = list_import_roots(normalize_path(str(spec.script)))
    values["split_dirs"] = sorted({*splits.values()} - {"."})
    if spec.notebook is not None:
        code |= {name: _read_code(name) for name in _NOTEBOOK_MODULES}
        values["notebook"] = {
            "copy_path": _locate_executed_notebook(spec, task_name),
            "params": _get_notebook_params(spec),
            "interpreter": add_shell_fallback(build_script_command(""))[:-1],
        }
    return {**code, "values.json": json.dumps(_tag_types(values)).encode()}


def _get_notebook_params(spec: JobSpec) -> Json:
    """Return the values for a notebook's variables. Dates stay text, as notebooks for papermill expect."""
    types = [note for note in spec.value_types if note.kind != "date"]
    return restore_types({"params": spec.params}, types)["params"]


def _locate_executed_notebook(spec: JobSpec, task_name: str) -> str:
    """Return the path at which a job saves its notebook with the outputs, from the job's directory.

    A private directory keeps it as a file that is not an output. In the project, each job needs a place of its own.
    """
    if isinstance(spec.log, dict) and "notebook" in spec.log:
        return str(spec.log["notebook"])
    name = f"{PurePosixPath(str(spec.notebook)).stem}.executed.ipynb"
    if not spec.prefers_project_dir:
        return name
    job = _UNSAFE_NAME_PATTERN.sub("_", task_name)[:_MAX_NAME_CHARS]
    suffix = "" if job == task_name else f"-{hashlib.sha256(task_name.encode(errors='replace')).hexdigest()[:8]}"
    return f".warrener/notebooks/{job}{suffix}/{name}"


def _get_split_dir(pattern: str) -> str:
    """Return the directory above the first wildcard of a split. A checkpoint has that as its output."""
    return pattern.partition("*")[0].rpartition("/")[0] or "."


def _tag_types(value: Json) -> Json:
    """Return a value in the form that `warrener_script.py` reads. No other key of a mapping can be NUL."""
    if isinstance(value, Mapping) and all(isinstance(key, str) for key in value):
        return {key: _tag_types(item) for key, item in value.items()}
    if isinstance(value, Mapping):
        return {"\0": "dict", "value": [[key, _tag_types(item)] for key, item in value.items()]}
    if isinstance(value, date):
        return {"\0": type(value).__name__, "value": value.isoformat()}
    return [*map(_tag_types, value)] if isinstance(value, (list, tuple)) else value


@cache
def _read_code(name: str) -> bytes:
    return files(script_support).joinpath(name).read_bytes()


def _group_files(paths: Sequence[str], groups: Sequence[tuple[str, int | None]] | None) -> list[dict[str, Json]]:
    """Divide paths among their names. See `JobSpec.file_groups`."""
    found = []
    start = 0
    for name, count in groups or [("", len(paths))]:
        end = start + (1 if count is None else count)
        is_list = count is not None or (len(paths) > start and "*" in paths[start])
        found.append({"name": name, "paths": [*paths[start:end]], "is_list": is_list})
        start = end
    return found


def _format_wildcard(value: Json) -> Json:
    """Return a number or a Boolean as the text that it has in a path, because Snakemake's wildcards are strings."""
    return dump_json(value) if isinstance(value, (int, float)) else value


def _describe_resources(spec: JobSpec, timeout_s: float | None) -> dict[str, int]:
    """Return what an attempt gets, with Snakemake's names and units."""
    requested = spec.resources
    resources = {"_cores": _count_threads(spec), "_nodes": requested.nodes or 1}
    for name, size_bytes in (("mem", requested.memory), ("disk", requested.disk)):
        if size_bytes is not None:
            resources[f"{name}_mb"] = math.ceil(size_bytes / 10**6)
            resources[f"{name}_mib"] = math.ceil(size_bytes / 2**20)
    if requested.gpus is not None:
        resources["gpu"] = requested.gpus
    if timeout_s is not None:
        resources["runtime"] = math.ceil(timeout_s / 60)
    return resources


def format_r_value(value: Json) -> str:
    """Return a value as an R expression. A list of strings, of dates, or of numbers and Booleans becomes a vector."""
    if isinstance(value, Mapping):
        entries = ",\n".join(map(format_r_value, value.values()))
        return f"structure(list({entries}), names = {format_r_value([*map(str, value)])})"
    if isinstance(value, (list, tuple)):
        types = {*map(type, value)}
        function = "c" if types <= {str} or types <= {bool, int, float} or types == {date} else "list"
        return function + "(" + ",\n".join(map(format_r_value, value)) + ")"
    if isinstance(value, str):  # Other characters stay as they are, so that paths are valid in every locale.
        return '"' + _R_ESCAPED_PATTERN.sub(lambda found: f"\\{ord(found[0]):03o}", value) + '"'
    return _format_r_scalar(value)


def _format_r_scalar(value: Json) -> str:
    if isinstance(value, datetime):  # As in YAML, a time without an offset is in UTC.
        seconds = (value if value.tzinfo else value.replace(tzinfo=UTC)).timestamp()
        return f'as.POSIXct({seconds}, origin = "1970-01-01", tz = "UTC")'
    if isinstance(value, date):
        return f'as.Date("{value}")'
    if value is None or isinstance(value, bool):
        return "NULL" if value is None else str(value).upper()
    if isinstance(value, float) and not math.isfinite(value):
        return "NaN" if math.isnan(value) else "Inf" if value > 0 else "-Inf"
    return f"{value}L" if isinstance(value, int) and abs(value) <= _MAX_R_INTEGER else repr(value)
