"""Says with which parameters results were made, for the summary of a run and for `warrener why FILE`.

The record of a results directory names the run that has published each file, and the server has that run's values.
The directory holds a *mixture* if files that one parameter can influence were made with different values of it.
A parameter can influence a file if a template of its task, or of a task before that, uses it, and its path does not.

The results for other values in a path, such as those of other days, are a set of their own, and are not compared.
So the server is asked only about runs whose files could be mixed up with this run's, and usually there are none.
"""

from __future__ import annotations

import json
import os
import re
import shlex
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from graphlib import TopologicalSorter
from pathlib import Path
from typing import NamedTuple

from pydantic import BaseModel

from warrener.api.runs import RunDetailView
from warrener.client.sync_client import Client
from warrener.core.errors import WarrenerError
from warrener.files.patterns import is_selected, iter_parents
from warrener.formats.json_utils import Json
from warrener.formats.redaction import REDACTED, redact_param
from warrener.model.alerts import summarize_params
from warrener.model.run_states import RunState
from warrener.sdk.encoding import ENCRYPTED_TEXT_PATTERN, get_tag
from warrener.workflows.param_layers import drop_markers
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.item_paths import ItemPath
from warrener.workflows.secret_params import find_driver
from warrener.workflows.sources import list_outputs
from warrener.workflows.spec.params import fill_defaults, parse_workflow_params
from warrener.workflows.templates.compiler import iter_strings
from warrener_services.cli.formatting.terminal import format_one_line

_Key = tuple[str, ...]
"""The names that lead to a value, such as `("trim", "quality")`."""
_MAX_COMPARED_RUNS = 20
_MAX_LISTED = 10
_TEMPLATE_PATTERN = re.compile(r"\{\{.*?\}\}", re.DOTALL)
_PARAM_PATTERN = re.compile(r"""(?<![\w.])params\b((?:\.\w++(?!\()|\[['"][^'"]*['"]\])*)""")
_NAME_PATTERN = re.compile(r"""\.(\w+)|\[['"]([^'"]*)""")


class ParamDifference(BaseModel):
    """A value of a run that is not the default. Both are short, redacted texts, and `name` may have dots."""

    name: str
    value: str
    default: str | None


class FileGroup(BaseModel):
    """The published files that were made with one value. `example` is a path in their directory."""

    value: str
    count: int
    example: str


class MixedParam(BaseModel):
    """A parameter of which the published results have several values."""

    name: str
    groups: list[FileGroup]


class Mixture(BaseModel):
    """The results in one directory that were made with different values.

    Attributes:
        commands: Each of these makes them again with one set of values.
        has_leftovers: Whether a later run of the whole workflow has left some of them, so that no command helps.
    """

    directory: str
    params: list[MixedParam]
    commands: list[str]
    has_leftovers: bool


class ResultParams(BaseModel):
    """How the parameters of a run differ from the defaults, and from those of the results beside its own."""

    changed_params: list[ParamDifference] = []
    mixture: Mixture | None = None

    def format_param_lines(self) -> Iterator[str]:
        if self.changed_params:
            texts = [
                f"{one.name}={one.value}" + ("" if one.default is None else f" (default: {one.default})")
                for one in self.changed_params
            ]
            yield f"Parameters: {_join(texts)}"
        if (mixture := self.mixture) is None:
            return
        directory = Path(mixture.directory)
        with suppress(ValueError, OSError):
            directory = directory.relative_to(Path.cwd())
        place = f" in {directory}/" if directory.parts else ""
        yield f"The results{place} were made with different parameters:"
        for param in mixture.params[:_MAX_LISTED]:
            for group in param.groups[:_MAX_LISTED]:
                example = format_one_line(str(directory / group.example), 1_000)
                files = example if group.count == 1 else f"{group.count:,} files, such as {example}"
                yield f"  {format_one_line(param.name)}={group.value}: {files}"
        if len(mixture.params) > _MAX_LISTED or any(len(param.groups) > _MAX_LISTED for param in mixture.params):
            yield "  … and more; --json lists all"
        if mixture.has_leftovers:
            yield "Some are left from earlier runs. To make them uniform, delete those, or run their items again."
        else:
            yield f"To make them uniform: {', or '.join(mixture.commands)}"


class _Influence(NamedTuple):
    """The parameters in the templates that lead to an output, and those in its path."""

    used: Collection[_Key] = ()
    in_path: Collection[_Key] = ()

    def includes(self, key: _Key) -> bool:
        """Return whether a value can change the content of the output, and is not a part of its name."""
        mappings = [key[:length] for length in range(len(key) + 1)]
        return any(one in self.used for one in mappings) and not any(one in self.in_path for one in mappings)


@dataclass(eq=False)
class _Run:
    """A run, and the fields of its definition."""

    view: RunDetailView
    fields: Mapping[str, Json]

    @cached_property
    def params(self) -> dict[str, Json]:
        params: dict[str, Json] = drop_markers(fill_defaults(parse_workflow_params(self.fields, []), self.view.params))
        return params

    @cached_property
    def values(self) -> dict[_Key, str]:
        return dict(_flatten(self.params))

    @cached_property
    def outputs(self) -> dict[str, _Influence]:
        """The paths and patterns that its tasks write, each with the parameters that can influence it."""
        tasks = WorkflowDefinition.load_stored(json.dumps(self.fields)).task_templates
        needs = {task.n: {*task.needs, *task.file_needs} - {task.n} for task in tasks}
        used: dict[int, set[_Key]] = {}
        outputs = dict[str, _Influence]()
        for n in TopologicalSorter(needs).static_order():
            spec = {name: value for name, value in tasks[n].spec.items() if name != "resources"}
            used[n] = _list_used(spec).union(*(used[need] for need in needs[n]))
            for text in list_outputs(tasks[n]):
                for pattern in ItemPath(text, {"params": self.params, "run": {}}).render({}):
                    other_writers = outputs.get(pattern, _Influence()).used
                    outputs[pattern] = _Influence(used[n].union(other_writers), _list_used(text))
        return outputs

    def group_by_influence(self, paths: Iterable[str]) -> Iterator[tuple[_Influence, list[str]]]:
        """Yield the paths that belong to each output, with the parameters that can influence them."""
        globs = sorted((pattern for pattern in self.outputs if "*" in pattern), key=len, reverse=True)
        groups = defaultdict[str, list[str]](list)
        for path in paths:
            plain = next((name for name in (path, *iter_parents(path)) if name in self.outputs), None)
            if pattern := plain or next((glob for glob in globs if is_selected(path, glob)), None):
                groups[pattern].append(path)
        return ((self.outputs[pattern], found) for pattern, found in groups.items())


def describe_params(
    client: Client,
    run: RunDetailView,
    *,
    fields: Mapping[str, Json] | None = None,
    current: Mapping[str, Json] | None = None,
    directory: Path | None = None,
    path: str | None = None,
    workflow_file: str = "FILE",
) -> ResultParams:
    """Compare the parameters of a run with the defaults, and with those of the other published results.

    Args:
        client: The client for its server.
        run: The run.
        fields: Its definition, if the caller has it.
        current: The definition that has the defaults, if the workflow may have been edited since.
        directory: Where it has published on this host, if it has.
        path: One of its files. A mixture then counts only if it is of a parameter that can influence that file.
        workflow_file: The name of the workflow's file in commands.
    """
    own = _Run(run, fields or _read_definition(client, run))
    driver = find_driver(own.fields)
    if not own.params or (driver and str(driver.get("function")).startswith("warrener.")):
        return (
            ResultParams()
        )  # The parameters of a built-in workflow, such as that for a Snakefile, are not the user's.
    specs = parse_workflow_params({**(current or own.fields), "values_for": None}, [])
    defaults = dict(_flatten(drop_markers(fill_defaults(specs, {}))))
    found = ResultParams()
    for key in _list_changed(own, defaults):
        default = _format_value(key, defaults[key]) if key in defaults else None
        value = _format_value(key, own.values.get(key, "null"))
        found.changed_params.append(ParamDifference(name=".".join(key), value=value, default=default))
    # Nothing tells which parameters the files of a workflow function depend on, or have in their paths.
    if directory is not None and driver is None:
        files = _read_publishers(client, own, directory)
        params, others = _find_mixed_params(own, files, path)
        if params:
            commands = [_format_command(workflow_file, one, defaults) for one in (own, *others[:1])]
            is_whole = "selection" not in own.fields and run.state == RunState.SUCCEEDED
            found.mixture = Mixture(
                directory=str(directory),
                params=params,
                commands=[*dict.fromkeys(commands)],
                has_leftovers=is_whole and all(other.view.accepted_at < run.accepted_at for other in others),
            )
    return found


def _read_definition(client: Client, run: RunDetailView) -> Mapping[str, Json]:
    view = client.get_workflow(run.workflow, project=run.project, source_run=run.id, large_definition=True)
    return view.definition or {}


def _read_publishers(client: Client, own: _Run, directory: Path) -> dict[_Run, list[str]]:
    """Return a run and the others that have results beside its own, each with its files."""
    from warrener.files.delivery import read_record

    chain = own.view.first_run or own.view.id
    directory = directory.resolve()
    project = own.fields.get("directory") or (own.fields.get("code") or {}).get("directory") or directory
    records = (read_record(directory, one) for one in (Path(project).resolve(), directory))
    by_run = next(filter(None, (record.group_by_publisher(chain) for record in records)), {})
    files = {own: by_run.pop(chain, [])}
    present = {run: [path for path in paths if os.path.lexists(directory / path)] for run, paths in by_run.items()}
    for run in sorted(filter(present.get, present), key=lambda run: -len(present[run]))[:_MAX_COMPARED_RUNS]:
        with suppress(WarrenerError):  # It has been deleted, or is not visible to this user.
            view = client.get_status(run, max_tasks=0)
            # The record names the first run of a chain, and a later one may have other values.
            last = next((one.id for one in reversed(view.chain) if one.state == RunState.SUCCEEDED), run)
            view = view if last == run else client.get_status(last, max_tasks=0)
            files[_Run(view, _read_definition(client, view))] = present[run]
    return files


def _find_mixed_params(
    own: _Run, files: Mapping[_Run, Sequence[str]], path: str | None
) -> tuple[list[MixedParam], list[_Run]]:
    """Return the parameters that have several values among some files, and the runs whose values differ from `own`."""
    differing = {key for run in files for key, _ in run.values.items() ^ own.values.items()}
    keys = sorted(key for key in differing if redact_param(".".join(key), "") != REDACTED)  # Secrets are rotated.
    if keys and path is not None:
        influence = next((influence for influence, _ in own.group_by_influence([path])), _Influence())
        keys = [*filter(influence.includes, keys)]
    groups = [(run, *group) for run in files for group in run.group_by_influence(files[run])] if keys else []
    params = []
    others: set[_Run] = set()
    for key in keys:
        influenced = [(run, paths) for run, influence, paths in groups if influence.includes(key)]
        by_value = defaultdict[str, list[str]](list)
        for run, paths in influenced:
            by_value[run.values.get(key, "null")] += paths
        if len(by_value) > 1:
            found = [
                FileGroup(value=_format_value(key, value), count=len(paths), example=min(paths))
                for value, paths in by_value.items()
            ]
            params.append(MixedParam(name=".".join(key), groups=found))
            others.update(run for run, _ in influenced if run.values.get(key) != own.values.get(key))
    return params, [run for run in files if run in others]


def _flatten(values: Mapping[str, Json], parents: _Key = ()) -> Iterator[tuple[_Key, str]]:
    """Yield the values other than mappings and null as JSON, in which `1`, `1.0` and `true` differ, as in a command."""
    for name, value in values.items():
        if isinstance(value, dict) and not get_tag(value):
            yield from _flatten(value, (*parents, name))
        elif value is not None:
            yield (*parents, name), json.dumps(value, sort_keys=True)


def _list_changed(run: _Run, defaults: Mapping[_Key, str]) -> list[_Key]:
    """Return the values of a run that are not the defaults. An encrypted one cannot be compared, and is left out."""
    keys = (key for key in {**run.values, **defaults} if key[0] in run.params)
    changed = (key for key in keys if run.values.get(key) != defaults.get(key))
    return [key for key in changed if not ENCRYPTED_TEXT_PATTERN.search(run.values.get(key, ""))]


def _list_used(spec: Json) -> set[_Key]:
    """Return the parameters in the templates of a spec. An empty key stands for all of them."""
    templates = (template for _, text in iter_strings(spec, ()) for template in _TEMPLATE_PATTERN.findall(text))
    uses = (use for template in templates for use in _PARAM_PATTERN.findall(template))
    return {tuple(name or quoted for name, quoted in _NAME_PATTERN.findall(use)) for use in uses}


def _format_value(key: _Key, text: str) -> str:
    name = ".".join(key)
    return summarize_params({name: json.loads(text)})[name]


def _format_command(workflow_file: str, run: _Run, defaults: Mapping[_Key, str]) -> str:
    """Return the command that runs a workflow with the values of a run. A secret or long one is left to the user."""
    words = ["warrener", "run", shlex.quote(workflow_file)]
    for key in _list_changed(run, defaults):
        name = ".".join(key)
        text = run.values.get(key, "null")
        shown = _format_value(key, text)
        is_whole = shown == json.loads(text) or not (text.startswith('"') or REDACTED in shown or shown.endswith("…"))
        words += ["-p", shlex.quote(f"{name}={shown}") if is_whole else f"{shlex.quote(name)}=…"]
    return " ".join(words)


def _join(texts: Sequence[str]) -> str:
    more = f" and {len(texts) - _MAX_LISTED:,} more" if len(texts) > _MAX_LISTED else ""
    return format_one_line(", ".join(texts[:_MAX_LISTED]), 3_000) + more
