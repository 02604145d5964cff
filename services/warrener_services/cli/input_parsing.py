"""Parse command-line input: workflow files, times, and parameters such as `name=value`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.client.endpoints.uploads import SubmissionCodeAndValues, prepare_attachments
from warrener.client.workflow_files import (
    LoadedWorkflow,
    Selector,
    check_inputs,
    load_workflow_file,
    split_workflow_name,
)
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError, NotFoundError
from warrener.formats.durations import parse_duration
from warrener.formats.json_utils import Json
from warrener.formats.timezones import to_utc
from warrener.formats.validation_messages import format_path
from warrener.fs.safe_io import read_text_limited
from warrener.workflows.loader import load_workflow
from warrener.workflows.param_layers import merge_params
from warrener.workflows.param_values import ValueReader
from warrener.workflows.spec.params import ParamSpec, parse_workflow_params
from warrener.workflows.spec.value_types import ValueType
from warrener.workflows.workflow_values import parse_values_file, read_files
from warrener.workflows.yaml_reader import parse_yaml

if TYPE_CHECKING:
    from warrener.client.sync_client import Client
    from warrener.formats.validation_messages import ValidationProblem
    from warrener.workflows.planning.definition import WorkflowDefinition


def read_definition(
    file: str,
    check: Callable[[WorkflowDefinition], Iterable[ValidationProblem]] = lambda _: (),
    attachments: SubmissionCodeAndValues | None = None,
) -> WorkflowDefinition:
    """Load a workflow from a file, or from stdin if `file` is `-`. `check` can report additional problems."""
    attachments = attachments or SubmissionCodeAndValues()
    if file == "-":
        return load_workflow(read_stdin(), "stdin", check, attachments.workflow_fields)
    path, name = split_workflow_name(file)
    if attachments.checkout is not None:
        return load_workflow(attachments.resolve_path(path), str(path), check, attachments.workflow_fields)
    return load_workflow_file(path, name, check=check, overrides=attachments.workflow_fields).definition


def read_workflow(
    file: str,
    code_dir: Path | None,
    env: str | None,
    pairs: Sequence[str],
    params_files: Sequence[Path],
    *,
    is_sweep: bool = False,
    is_remote: bool = False,
    checks_inputs: bool = True,
    select: Selector | None = None,
) -> LoadedWorkflow:
    """Load the workflow for a run, with its code and parameters. This needs no server.

    Args:
        file: A YAML or Python file, optionally followed by a colon and the workflow's name, or `-` for stdin.
        code_dir: A directory to upload as the jobs' code.
        env: The name of the set of `values` to use.
        pairs: Parameters as `name=value`.
        params_files: Files with further parameters.
        is_sweep: Whether the workflow is for several runs, which will set further parameters.
        is_remote: Whether jobs run on another host, where absolute paths may exist that do not exist here.
        checks_inputs: Whether the inputs of a sweep must exist. Those of a linked run may be in the earlier upload.
        select: Reduces the workflow of a YAML file to what the run needs.
    """
    sources: list[Json] = []
    types = set[ValueType]()
    read = partial(read_params, pairs=pairs, files=params_files, on_source=sources.append, on_types=types.update)
    with prepare_attachments(code_dir, env) as attachments:
        uploaded = attachments.package.paths if attachments.package else ()

        def check(definition: WorkflowDefinition) -> Iterable[ValidationProblem]:
            return check_inputs(definition, None, uploaded, is_remote=is_remote) if checks_inputs else ()

        if file == "-":
            definition = read_definition(file, check, attachments)
            params = read(definition.params)
            workflow = LoadedWorkflow(definition, attachments.package, Path.cwd(), params, configuration=(*sources,))
            return replace(workflow, value_types=frozenset(types))
        path, name = split_workflow_name(file)
        workflow = load_workflow_file(
            path,
            name,
            read_params=None if is_sweep else read,
            check=check if is_sweep else lambda _: (),
            overrides=attachments.workflow_fields,
            code=attachments.package,
            is_remote=is_remote,
            select=select,
        )
    if is_sweep:
        workflow = replace(workflow, params=read(workflow.definition.params))
    configuration = (*workflow.configuration, *sources[-1:])
    package = attachments.package or workflow.package
    return replace(workflow, package=package, configuration=configuration, value_types=frozenset(types))


def read_stdin() -> str:
    """Read stdin like a file, removing any byte order mark. Raise `InvalidWorkflowError` if it is unreadable."""
    if sys.stdin is None:
        raise InvalidWorkflowError(["stdin: cannot be read: it is closed"])
    try:
        return read_text_limited(sys.stdin.buffer)
    except OSError as error:
        raise InvalidWorkflowError([f"stdin: cannot be read: {error.strerror}"]) from error


def parse_datetime(text: str) -> datetime:
    """Parse an ISO 8601 time with an offset and convert it to UTC. Raise `InvalidRequestError` if it is invalid."""
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise InvalidRequestError(f"{text!r} is not a valid timestamp; use a form such as 2026-12-23T06:00Z") from None
    try:
        if moment.tzinfo is not None:
            return to_utc(moment)
        reason = "its UTC offset is missing"
    except ValueError as error:
        reason = str(error)
    raise InvalidRequestError(f"{text!r} is not a valid timestamp: {reason}; use a form such as 2026-12-23T06:00Z")


def parse_start_options(at: str | None, delay: str | None, expires: str | None) -> dict[str, datetime | None]:
    """Parse the options for a run's earliest start and its expiry.

    `expires` is either a time, or a duration from the earliest start.

    Raises:
        InvalidRequestError: If an option is invalid, or both `at` and `delay` are given.
    """
    if at is not None and delay is not None:
        raise InvalidRequestError("use either --at or --in, not both")
    now = datetime.now(UTC)
    not_before = parse_datetime(at) if at is not None else None if delay is None else _add_duration(now, delay, "--in")
    if expires is None:
        return {"not_before": not_before}
    ends_at = parse_datetime(expires) if "-" in expires else _add_duration(not_before or now, expires, "--expires")
    return {"not_before": not_before, "expires": ends_at}


def _add_duration(moment: datetime, duration: str, option: str) -> datetime:
    try:
        return moment + parse_duration(duration)
    except (ValueError, OverflowError) as error:
        raise InvalidRequestError(f"{option}: {error}") from None


def read_params(
    declared: Mapping[str, ParamSpec],
    pairs: Sequence[str],
    files: Sequence[Path] = (),
    on_source: Callable[[Json], None] = lambda _: None,
    *,
    on_types: Callable[[set[ValueType]], None] = lambda _: None,
    earlier: Mapping[str, Json] | None = None,
) -> dict[str, Json]:
    """Merge the parameters in some files and in `name=value` pairs, in that order.

    `on_source` receives the `ConfigurationSource` of the files, if they can be read again, and `on_types` the notes
    for scripts. `earlier` has the values of the run that these change.

    Raises:
        InvalidRequestError: If a file or a pair is invalid.
    """
    reader = ValueReader(declared)
    reader.add_earlier(earlier or {})
    from_files: dict[str, Json] = {}
    for file in files:
        values, locate = parse_values_file(_read_text(str(file), f"--params {file}"), str(file))
        layer = read_files(reader, [(values, locate)])
        reader.check_keys(layer, locate, merge_params(earlier or {}, from_files))
        from_files = merge_params(from_files, layer)
    overrides = _parse_declared_pairs(reader, pairs, "-p", "a parameter")
    try:
        reader.check_keys(overrides, lambda path: f"-p {format_path(path)}", merge_params(earlier or {}, from_files))
    except InvalidWorkflowError as error:
        raise InvalidRequestError(error.problems[0]) from error
    params = merge_params(from_files, overrides)
    on_types(reader.types)
    if files and all(file.is_file() and not file.absolute().is_relative_to("/dev") for file in files):
        on_source({"paths": [str(file.absolute()) for file in files], "values": params, "overrides": overrides})
    return params


def _parse_declared_pairs(reader: ValueReader, pairs: Sequence[str], option: str, label: str) -> dict[str, Json]:
    values: dict[str, Json] = {}
    names = set[str]()
    for pair in pairs:
        name, equals, text = pair.partition("=")
        if not equals or not name:
            raise InvalidRequestError(f"{option} {pair!r}: write {label} as name=value")
        if name in names:
            raise InvalidRequestError(f"{option} {pair!r}: {name} is set more than once")
        names.add(name)
        try:
            values = merge_params(values, reader.read_text(name, text, f"{option} {name}={text!r}"))
        except InvalidWorkflowError as error:
            raise InvalidRequestError(error.problems[0]) from error
    return values


def read_answer(client: Client, run: str, task: str, pairs: Sequence[str], *, may_ask: bool) -> dict[str, Json]:
    """Parse the values for an approval as its fields declare them, or ask for them if there is a terminal."""
    from warrener.local.prompts import ask_for_values

    asks = may_ask and sys.stdin is not None and sys.stdin.isatty()
    fields: Mapping[str, Json] = {}
    with suppress(NotFoundError):  # A later run of the chain may have the task.
        fields = client.get_task(run, task).approval_fields if pairs or asks else {}
    declared = {name: ParamSpec.model_validate(spec) for name, spec in fields.items()}
    return (
        ask_for_values(declared) if asks else _parse_declared_pairs(ValueReader(declared), pairs, "--answer", "a value")
    )


def read_run_params(
    client: Client,
    run: str,
    pairs: Sequence[str],
    files: Sequence[Path] = (),
    on_source: Callable[[Json], None] = lambda _: None,
) -> dict[str, Json]:
    """Read new values for the parameters of a run, as its workflow declares them."""
    if not (pairs or files):
        return {}
    current = client.get_status(run, max_tasks=0)
    workflow = client.get_workflow(
        current.workflow, project=current.project, source_run=current.id, large_definition=True
    )
    declared = parse_workflow_params(workflow.definition or {}, [])
    return read_params(declared, pairs, files, on_source, earlier=client.get_params(run))


def parse_pairs(option: str, pairs: Sequence[str]) -> dict[str, Json]:
    """Parse `name=value` pairs with YAML values. Raise `InvalidRequestError`, naming the option, if one is invalid."""
    found: dict[str, Json] = {}
    for pair in pairs:
        name, equals, text = pair.partition("=")
        if not equals or not name or name in found:
            raise InvalidRequestError(f"{option} {pair!r}: expected name=value, with each name used once")
        found[name] = parse_yaml(text, f"{option} {name}")[0]
    return found


def read_mapping(file: str) -> dict[str, Json]:
    """Read a mapping from a YAML or JSON file, or from stdin if `file` is `-`.

    Raises:
        InvalidRequestError: If the file is unreadable or does not contain a mapping.
    """
    value = parse_yaml(_read_text(file, file), file)[0]
    if not isinstance(value, Mapping):
        raise InvalidRequestError(f"{file}: expected a mapping of names to values")
    return dict(value)


def _read_text(file: str, label: str) -> str:
    try:
        return read_stdin() if file == "-" else read_text_limited(Path(file))
    except OSError as error:
        raise InvalidRequestError(f"{label}: cannot be read: {error.strerror}") from error
