"""The top-level fields of a workflow, and the parser that builds a `WorkflowSpec` from them.

User input is validated strictly: an unknown field is an error that suggests the closest known field. All problems are
collected, and none is raised here.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from typing import TYPE_CHECKING, Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field, ValidationError
from pydantic.json_schema import SkipJsonSchema

from warrener.core.shell_and_paths import is_external_path, is_url, normalize_path
from warrener.files.local_access import NO_DIRECTORY_MESSAGE
from warrener.files.patterns import DEFAULT_RESULTS_DIR
from warrener.formats.field_types import MAX_TOUCH_PATTERNS
from warrener.formats.json_utils import Json
from warrener.formats.names import NAME_REGEX, NAME_RULE
from warrener.formats.validation_messages import ValidationProblem, convert_validation_error, format_name
from warrener.formats.yaml_shorthands import JsonSchemaTypeHint, ShortForm, ShortFormModel, ensure_list
from warrener.messages.base import DigestText, NameText
from warrener.model.task_kinds import PUBLISH_TASK_NAME, SITE_BOUND_KINDS, TaskKind
from warrener.model.task_queues import TaskQueue
from warrener.model.task_states import TaskRole
from warrener.scheduling.joins import JoinMode
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener.sdk.encoding import wrap_templates
from warrener.sdk.options import MAX_TASKS
from warrener.workflows.spec.application import ApplicationSpec, LaunchSpec, find_exposure_problems
from warrener.workflows.spec.base import (
    UNRENDERED_CONTEXT,
    NameSyntaxRule,
    SpecModel,
    reject_misplaced_fields,
    validate_model,
    validate_name,
)
from warrener.workflows.spec.confinement import find_host_requirement
from warrener.workflows.spec.control_flow import Dependency
from warrener.workflows.spec.data_fields import AwaitsField, parse_awaits
from warrener.workflows.spec.declared_paths import list_declared_paths
from warrener.workflows.spec.directory import DirectoryPath, iter_mentioned_paths, to_wildcards
from warrener.workflows.spec.environment_tasks import add_environment_tasks
from warrener.workflows.spec.notify import NotifySpec
from warrener.workflows.spec.overrides import OVERRIDES_FIELD, JobOverrideSpec, apply_overrides
from warrener.workflows.spec.params import ParamDeclarations, ParamSpec, flatten_params, parse_workflow_params
from warrener.workflows.spec.schedule import Calendars, ScheduleSpec
from warrener.workflows.spec.script_types import list_script_types
from warrener.workflows.spec.software import (
    PROJECT_ENVIRONMENT_FIELD,
    SOFTWARE_FIELDS,
    ProjectEnvironmentSpec,
    merge_software,
)
from warrener.workflows.spec.task import (
    ClassName,
    SiteName,
    TaskFieldsSpec,
    TaskSpec,
    WorkflowDefaultsSpec,
    validate_submit_time_template,
)
from warrener.workflows.spec.task_kinds import PublishSpec
from warrener.workflows.spec.task_parser import (
    TASK_NAME_RULE,
    TaskKindSpecParser,
    TaskParser,
    assign_sites,
    parse_defaults,
)
from warrener.workflows.spec.triggers import DatasetTriggerSpec
from warrener.workflows.spec.value_types import ValueType, add_value_types
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_template
from warrener.workflows.templates.filters import TemplateError

if TYPE_CHECKING:
    from collections.abc import Mapping

_MAX_CREATED_PATHS = 250
"""The length above which `_list_created_paths` uses patterns. Each job has the list, so it must stay short."""
_GENERALIZATIONS = (
    (r"[0-9]+", "*"),  # out/chunk-*.csv
    (r"(^|/)(\.?)[^/.][^/]*?(\.[^/.]+)?$", r"\1\2*\3"),  # out/*.csv
    (r"(^|/)(\.?)[^/]+(?=/)", r"\1\2*"),  # */counts.csv
    (r"(^|/)(\.?)[^/]+", r"\1\2*"),  # */*
)
"""Ever coarser ways to turn a path into a pattern that matches it. A `*` does not match a leading dot."""
"""The maximum number of tasks in a definition."""
MAX_READY_QUEUES = 1_000
"""The maximum number of different combinations of limits, requirements, site and app among a workflow's tasks.

Each combination needs its own queue of ready tasks, and schedulers visit every queue in every tick.
"""


_WORKFLOW_NAME_RULE = NameSyntaxRule(re.compile(NAME_REGEX), NAME_RULE)


class RunConcurrencySpec(SpecModel):
    """Limits how many runs with the same key are active in a project."""

    key: Annotated[str, AfterValidator(validate_submit_time_template)] = Field(min_length=1, max_length=1_000)
    """The concurrency key. Its templates can use `params` and `run`."""
    max: int = Field(default=1, ge=1, le=1_000, strict=True)
    """The maximum number of active runs."""
    when_full: Literal["queue", "reject", "replace_waiting", "cancel_running"] = "queue"
    """What happens to a new run when the maximum is reached."""


class ItemSelection(SpecModel):
    """Selects the items of a map that have all values of an entry of `values`, or that write one of `paths`."""

    values: list[dict[str, Any]]
    paths: list[str]
    names: list[str] = Field(default=[])
    """The keys of further items, which were not known before the run."""


class TouchSelection(SpecModel):
    """The tasks whose existing outputs `--touch` accepts, and the directory into which the workflow publishes."""

    tasks: dict[str, ItemSelection | None]
    """The named items of each, or None if all of them were named."""
    results_dir: str = Field(max_length=4_000)
    published: tuple[str, ...] = Field(default=(), max_length=MAX_TOUCH_PATTERNS)
    """The patterns of what the workflow publishes there."""
    rewritten: dict[str, Annotated[list[str], Field(max_length=MAX_TOUCH_PATTERNS)]] = Field(default={})
    """For each task, the patterns of its files that later tasks write again."""


class FileSelection(SpecModel):
    """What is run of a workflow when only some files were requested; see `requested_files.py`."""

    items: dict[str, ItemSelection] = Field(default={})
    """The maps that run only some of their items."""
    companion_outputs: dict[str, list[str]] = Field(default={})
    unordered_outputs: dict[str, dict[str, str]] = Field(default={})
    """The `TaskFileDependencies` of these names in the whole workflow, which keep leftovers away from the jobs."""
    forced: tuple[str, ...] = ()
    """The tasks that run even if they are cached."""
    touch: TouchSelection | None = None
    """With this, no cached job runs."""
    digest: DigestText
    """Identifies the tables and globs that this was derived from, so that a change of those starts a new run."""


class UploadSpec(SpecModel):
    """The files that have been uploaded with a workflow."""

    digest: DigestText
    """The SHA-256 digest of their manifest."""
    source: str = Field(default="", max_length=2_000)
    """Their origin, for display only."""
    python: str = Field(default="", max_length=4_400)
    """For a Python workflow, the interpreter that packaged its functions, as `HOST:PATH`."""
    directory: DirectoryPath | None = None
    """The client's directory, if the files were uploaded because the workers cannot read it."""

    @property
    def has_sources(self) -> bool:
        """Whether the upload has other files than the modules of a Python workflow."""
        return not self.python or self.directory is not None


_TaskDeclarations = Annotated[
    dict[str, TaskFieldsSpec],
    Field(min_length=1, json_schema_extra={"propertyNames": {"pattern": f"^{TASK_NAME_RULE.pattern.pattern}$"}}),
]


def _reject_include(_: Json) -> Json:
    """Reject an `include` that the loader has not replaced with its tasks."""
    raise ValueError("only a workflow that is loaded from a file can include others; write the tasks here")


class ConfigurationSource(SpecModel):
    """Files that have been merged, either for `config` or as parameters."""

    paths: tuple[str, ...] = Field(max_length=1_000)
    """Their absolute paths on the client's host."""
    values: dict[str, Any] | None = None
    """The parameters that they have given, with the `overrides`. The files of `config` have none."""
    overrides: dict[str, Any] = Field(default={})
    """The parameters that take precedence over the files."""


def _reject_config_file(value: Json) -> Json:
    """Reject a `config` that the loader has not replaced with the content of its files."""
    if isinstance(value, (str, list)):
        raise ValueError("only a workflow that is loaded from a file can name others; write the values here")  # noqa: TRY004
    return value


class IncludeSpec(ShortFormModel):
    """A file whose tasks and parameters are added to a workflow."""

    short_form = ShortForm("file", (str,), "a file, or a mapping such as {file: align.yaml, prefix: tumor_}")

    file: str
    """The path of the file, relative to the top-level workflow."""
    prefix: str = Field(default="", pattern=r"^([A-Za-z0-9][A-Za-z0-9._-]{0,63})?$")
    """The text to put before the names of its tasks, such as `tumor_`."""
    params: dict[str, Any] = Field(default={})
    """Values for its parameters. They may have templates, and are no longer parameters of the workflow."""


class WorkflowFieldsSpec(SpecModel):
    """A set of tasks and the dependencies between them."""

    workflow: Annotated[str, JsonSchemaTypeHint(NameText)]
    """The workflow's name."""
    version: str = Field(default="", max_length=64)
    """A label for this version, in quotes."""
    description: str = ""
    """A description of the workflow."""
    params: Annotated[dict[str, Any], JsonSchemaTypeHint(ParamDeclarations)] = Field(default={})
    """The parameters by name. Each is a default value, or a mapping such as `{type: integer, min: 1}`."""
    config: Annotated[
        dict[str, Any], BeforeValidator(_reject_config_file), JsonSchemaTypeHint(str | list[str] | dict[str, Any])
    ] = Field(default={})
    """A YAML or JSON file of plain parameter defaults, or several to merge. They need no declarations."""
    values: dict[str, dict[str, Any]] = Field(default={}, max_length=20)
    """Named sets of parameter defaults, such as `prod`."""
    values_for: str | None = None
    """The name of the set in `values` to use. `--env` sets this field."""
    code: UploadSpec | None = None
    """The files that have been uploaded with the workflow. The client sets this field."""
    state_key: SkipJsonSchema[str] = Field(default="", max_length=400, pattern=r"^[A-Za-z0-9:+/=]*$")
    """The sealed key with which the program that starts the run has encrypted its state. The client sets this field."""
    directory: DirectoryPath | None = None
    """The directory that relative inputs and `file:` URLs refer to. The default is that of the workflow's file."""
    directory_inode: SkipJsonSchema[int | None] = Field(default=None, ge=0, strict=True)
    """Lets workers verify that they see the same directory as the client. The client sets this field."""
    client_directory: SkipJsonSchema[DirectoryPath | None] = None
    """For a run in place on another host, the directory of which `directory` is a copy. The client sets this field."""
    source_paths: SkipJsonSchema[tuple[str, ...]] = ()
    """The paths in the directory that the jobs are known to read. The client sets this field."""
    embedded_files: SkipJsonSchema[dict[str, str]] = Field(default={}, max_length=10_000)
    """The digests of the embedded lists of packages, by their paths. The client sets this field."""
    configuration_files: SkipJsonSchema[tuple[ConfigurationSource, ...]] = Field(default=(), max_length=10_000)
    """The files from which the run's values have come. The client sets this field."""
    value_types: SkipJsonSchema[tuple[ValueType, ...]] = ()
    """The places among the parameters that have numbers as keys, or dates. The client sets this field."""
    selection: SkipJsonSchema[FileSelection | None] = None
    """Set by the client if it has reduced the workflow to the files that a user has asked for."""
    overrides: SkipJsonSchema[dict[Annotated[str, Field(max_length=200)], JobOverrideSpec]] = Field(
        default={}, max_length=200
    )
    """The setting of the same name. The client sets this field."""
    project_environment: SkipJsonSchema[ProjectEnvironmentSpec | None] = None
    """The environment of the project's lock file. The client sets this field."""
    include: Annotated[tuple[IncludeSpec, ...], AfterValidator(_reject_include)] = ()
    """Files in the workflow's directory whose tasks and parameters are added to this workflow."""
    publish: Annotated[Any, JsonSchemaTypeHint(PublishSpec | list[str] | str | None)] = None
    """The outputs to deliver to `results/` in the workflow's directory, or `{to: DIRECTORY, files: […]}`."""
    notify: NotifySpec | None = None
    """The email addresses and webhooks that are notified when a run fails, ends or is late."""
    application: ApplicationSpec | None = None
    """Offers the deployed workflow as a form, also to users who may do nothing else in its project."""
    launch: SkipJsonSchema[LaunchSpec | None] = None
    """Set by the gateway in the definition of a run that a user has started as an application."""
    site: SiteName = ""
    """The site that holds the run directory. Defaults to the site of the first task."""
    task_class: ClassName = ""
    """The default class of the workflow's tasks."""
    concurrency: RunConcurrencySpec | None = None
    """Limits the number of active runs with the same key."""
    schedule: Annotated[Any, JsonSchemaTypeHint(ScheduleSpec | str | None)] = None
    """When the workflow runs after it has been deployed. A string is short for `cron`."""
    on: Annotated[Any, JsonSchemaTypeHint(DatasetTriggerSpec | None)] = None
    """The data set announcements that start the workflow after it has been deployed."""
    awaits: AwaitsField = None
    """Wait conditions that are added to every task without `needs`."""
    calendars: Annotated[dict[str, Any], JsonSchemaTypeHint(Calendars)] = Field(default={})
    """Named sets of days, for use in the schedule's `except`."""
    defaults: Annotated[dict[str, Any], JsonSchemaTypeHint(WorkflowDefaultsSpec)] = Field(default={})
    """Default values for all tasks."""
    tasks: Annotated[dict[str, Any], JsonSchemaTypeHint(_TaskDeclarations)]
    """The tasks by name."""
    finally_tasks: tuple[str, ...] = Field(default=(), alias="finally", max_length=1_000)
    """Tasks that start after all other tasks have finished, regardless of their outcome."""
    on_failure: Literal["continue", "stop", "fail_fast"] = "continue"
    """What happens after a task fails: other tasks continue, no new tasks start, or all tasks are cancelled."""
    max_parallel: int | None = Field(default=None, ge=1, le=1_000_000, strict=True)
    """The maximum number of concurrent tasks in a run."""


@dataclass(frozen=True, slots=True)
class WorkflowSpec:
    """A parsed workflow whose task dependencies have not been validated yet."""

    name: str
    version: str
    params: Mapping[str, ParamSpec]
    tasks: tuple[TaskSpec, ...]
    finally_tasks: tuple[str, ...] = ()
    """The names of the `finally` tasks, which start after all other tasks have finished."""
    on_failure: str | None = None
    groups: Mapping[str, int] = field(default_factory=dict)
    concurrency: RunConcurrencySpec | None = None
    default_cache: Json = None
    """The value of `defaults.cache`, as written."""
    selection: FileSelection | None = None
    application: ApplicationSpec | None = None
    launch: LaunchSpec | None = None


def parse_workflow_spec(definition: Mapping[str, Json], problems: list[ValidationProblem]) -> WorkflowSpec | None:
    """Parse a definition given as JSON. Return None if its problems prevent parsing the tasks."""
    raw_fields = reject_misplaced_fields(definition, "workflow", (), problems)
    header = _parse_header(raw_fields, problems)
    if header is None:
        return None
    if not header.tasks:
        problems.append(ValidationProblem(("tasks",), "a workflow needs at least one task"))
    if len(header.tasks) > MAX_TASKS:
        problems.append(
            ValidationProblem(("tasks",), f"{len(header.tasks)} tasks; a workflow can have at most {MAX_TASKS}")
        )
        return None
    params = parse_workflow_params(dict(header), problems)
    has_directory = header.directory or (header.code and header.code.directory)
    problems.extend(
        ValidationProblem(("params", name, "default"), f"the path is relative, but {NO_DIRECTORY_MESSAGE}")
        for name, param in (() if has_directory else flatten_params(params).items())
        if param.type == "file"
        and isinstance(param.default, str)
        and not (param.default.startswith("/") or is_url(param.default))
    )
    if header.application is not None:
        problems.extend(find_exposure_problems(header.application, params))
        problems.extend(_find_shared_destination(header.publish))
    for n, name in enumerate(header.finally_tasks):
        if name not in header.tasks:
            problems.append(ValidationProblem(("finally", n), f"there is no task '{name[:80]}'", name, header.tasks))
    others = {name: value for name, value in header.defaults.items() if name not in SOFTWARE_FIELDS}
    if software := merge_software({}, header.defaults):
        software = TaskKindSpecParser({}, problems).parse(TaskKind.ENV, software, ("defaults",)) or {}
    defaults = parse_defaults(({"task_class": header.task_class} if header.task_class else {}) | others, problems)
    default_cache = defaults.pop("cache", None)  # It applies only to some tasks; see `default_cache.py`.
    overrides = raw_fields[OVERRIDES_FIELD] if header.overrides else {}
    raw_tasks = {name: apply_overrides(overrides, name, task) for name, task in header.tasks.items()}
    parser = TaskParser(defaults, raw_tasks, problems, frozenset(header.finally_tasks), header.max_parallel is not None)
    tasks = tuple(map(parser.parse, header.tasks))
    tasks = tuple(
        replace(task, spec=add_value_types(task.spec, list_script_types(task, header.value_types)))
        if header.value_types and "script" in task.spec
        else task
        for task in tasks
    )
    tasks += _build_publish_task(header, tasks, problems)
    tasks = assign_sites(tasks, header.site, problems)
    tasks = _apply_workflow_settings(header, tasks, problems)
    project = raw_fields[PROJECT_ENVIRONMENT_FIELD] if header.project_environment else {}
    tasks = _mark_confinable(add_environment_tasks(tasks, software, project, problems))
    if len({(task.scheduling_key, task.templated_limits, task.policy.requires) for task in tasks}) > MAX_READY_QUEUES:
        message = (
            f"the tasks use more than {MAX_READY_QUEUES:,} different combinations of limits, requires, "
            "site and app; use fewer"
        )
        problems.append(ValidationProblem(("tasks",), message))
    on_failure = None if header.on_failure == "continue" else header.on_failure
    groups = {} if header.max_parallel is None else {"": header.max_parallel}
    groups |= parser.map_groups
    return WorkflowSpec(
        header.workflow, header.version, params, tasks, header.finally_tasks, on_failure, groups, header.concurrency,
        default_cache=default_cache, selection=header.selection, application=header.application, launch=header.launch,
    )  # fmt: skip


def _find_shared_destination(publish: Json) -> list[ValidationProblem]:
    """Return a problem unless an application publishes results, and each run keeps them to itself."""
    if publish is None:
        return [ValidationProblem(("application",), "users see only published results; list them in `publish`")]
    to = str(publish.get("to", "results")) if isinstance(publish, dict) else "results"
    message = "all users of an application would share this place; remove `to`, or copy the files with a stage task"
    return [ValidationProblem(("publish", "to"), message)] if is_external_path(to) or is_url(to) else []


def _mark_confinable(tasks: tuple[TaskSpec, ...]) -> tuple[TaskSpec, ...]:
    """Open the pools that require containers to a workflow's tasks, if they can run all that use its run directory.

    Otherwise its first task could tie a run to a site at which the others can never start.
    """
    for task in tasks:
        if task.kind in SITE_BOUND_KINDS and find_host_requirement(
            task.kind, {**task.spec, "environment": task.environment or None}
        ):
            return tasks
    mark = cache(lambda policy: policy.model_copy(update={"is_confinable": True}))  # Many tasks share one policy.
    return tuple(replace(task, policy=mark(task.policy)) if task.kind in SITE_BOUND_KINDS else task for task in tasks)


def _apply_workflow_settings(
    header: WorkflowFieldsSpec, tasks: tuple[TaskSpec, ...], problems: list[ValidationProblem]
) -> tuple[TaskSpec, ...]:
    """Apply the workflow's wait conditions, upload, directory and time zone to its tasks."""
    if awaits := parse_awaits(header.awaits, (), problems):
        tasks = tuple(_add_workflow_awaits(task, awaits) for task in tasks)
    for job in (task for task in tasks if task.kind is TaskKind.JOB or _is_python_call(task)):
        _attach_code(job, header.code)
        job.spec.update({"state_key": header.state_key} if header.state_key and "function" in job.spec else {})
    if header.directory is not None or (header.code is not None and header.code.has_sources):
        tasks = _apply_directory(header, tasks)
    zone = header.schedule.get("zone") if isinstance(header.schedule, dict) else None
    if isinstance(zone, str):
        tasks = tuple(_apply_timezone(task, zone) for task in tasks)
    return tasks


def _is_python_call(task: TaskSpec) -> bool:
    """Return whether a task is a workflow function's call to a worker."""
    return task.kind is TaskKind.CALL and "reference" in task.spec


def _attach_code(job: TaskSpec, code: UploadSpec | None) -> None:
    """Give a job the workflow's upload, and mark the templates in a function's arguments as plain data."""
    is_function = "function" in job.spec
    if "kwargs" in job.spec:
        job.spec["kwargs"] = {name: wrap_templates(value) for name, value in job.spec["kwargs"].items()}
    if code is not None and (is_function or code.has_sources):
        job.spec.update({"code": code.digest} | ({"python": code.python} if code.python and is_function else {}))


def _list_created_paths(tasks: Iterable[TaskSpec]) -> list[str]:
    """Return the outputs that have no template or wildcard, except those that their jobs update.

    If there are many, the largest groups of similar ones become patterns. See `JobSpec.workflow_outputs`.
    """
    jobs = (task.spec for task in tasks if task.kind is TaskKind.JOB)
    outputs = (text for job in jobs for text in {*job.get("outputs", ())}.difference(job.get("inputs", ())))
    paths = {normalize_path(to_wildcards(text)) for text in outputs}
    entries = {path for path in paths if "*" not in path and path.strip("./")}
    for expression, replacement in _GENERALIZATIONS:
        groups = dict[str, set[str]]()
        for entry in entries if len(entries) > _MAX_CREATED_PATHS else ():
            groups.setdefault(re.sub(expression, replacement, entry), set()).add(entry)
        for pattern, members in sorted(groups.items(), key=lambda group: (-len(group[1]), group[0])):
            if len(entries) > _MAX_CREATED_PATHS and len(members) > 1:
                entries -= members
                entries.add(pattern)
    return sorted(entries, key=lambda path: (path.count("/"), path))


def _apply_directory(header: WorkflowFieldsSpec, tasks: tuple[TaskSpec, ...]) -> tuple[TaskSpec, ...]:
    """Pass the workflow's directory on to its jobs, stage tasks and file sensors."""
    fields = header.model_dump(include={"directory", "directory_inode"}, exclude_none=True)
    job_fields = dict(fields)
    sources = frozenset(header.source_paths)
    if publish := next((task.spec["publish"] for task in tasks if task.role is TaskRole.PUBLISH), None):
        to = normalize_path(to_wildcards(publish.get("to", "results"))).removeprefix(f"{header.directory}/")
        # A name that starts with a template could be any directory, including those with the sources.
        job_fields["results_dir"] = "" if is_external_path(to) or to.startswith("*") else to
    conditions = (condition for task in tasks for condition in task.data.get("awaits", ()))
    if awaited := {to_wildcards(condition["file"]) for condition in conditions if "file" in condition}:
        paths = (normalize_path(text.removeprefix("file:")) for text in awaited)
        job_fields["awaited_files"] = sorted(path.removeprefix(f"{header.directory}/") for path in paths)
    created = _list_created_paths(tasks) if sources else []
    for task in {id(task.spec): task for task in tasks}.values():
        if task.kind is TaskKind.STAGE:
            task.spec.update({"code": header.code.digest} if header.code and header.directory is None else fields)
        elif _is_python_call(task):
            task.spec.update(fields)
        elif task.kind is TaskKind.JOB:
            if sources and any(word.text in sources for word in iter_mentioned_paths(task.spec)):
                task.spec["needs_directory"] = True
                others = [path for path in created if path not in task.spec.get("outputs", ())]
                task.spec.update({"workflow_outputs": others} if others else {})
            task.spec.update(job_fields)
            if publish and not task.spec.get("outputs") and "function" not in task.spec:
                task.spec["published"] = [normalize_path(to_wildcards(text)) for text in publish["files"]]

    def apply_to_sensors(task: TaskSpec) -> TaskSpec:
        awaits = [condition | fields if "file" in condition else condition for condition in task.data["awaits"]]
        for condition in (one for one in awaits if "**" in one.get("file", "")):
            condition["results_dir"] = job_fields.get("results_dir", DEFAULT_RESULTS_DIR)
        return replace(task, data={**task.data, "awaits": awaits})

    return tuple(apply_to_sensors(task) if "awaits" in task.data else task for task in tasks)


def _list_output_variants(tasks: Sequence[TaskSpec], published: Sequence[str]) -> list[dict[str, Json]]:
    """Return the `OutputVariantSpec` of each output that may be published, and whose path differs between runs."""
    patterns = [normalize_path(to_wildcards(text).partition("**")[0] or "*").split("/") for text in published]
    variants: list[dict[str, Json]] = []
    for text in dict.fromkeys(path.text for task in tasks for path in list_declared_paths(task, "outputs")):
        if TEMPLATE_OPEN not in text:
            continue
        form = normalize_path(to_wildcards(text))
        if any(all(a == b or "*" in a + b for a, b in zip(form.split("/"), each, strict=False)) for each in patterns):
            with suppress(TemplateError):  # It is reported when the graph is built.
                used = compile_template(text).references
                params = {name: f"{{{{ params[{name!r}] }}}}" for name in sorted(used.params - {"*"})}
                if (is_per_run := bool(used.run or used.tasks or "*" in used.params)) or params:
                    variants.append({"form": form, "params": params, "is_per_run": is_per_run})
    return variants


def _build_publish_task(
    header: WorkflowFieldsSpec, tasks: Sequence[TaskSpec], problems: list[ValidationProblem]
) -> tuple[TaskSpec, ...]:
    """Return the stage task that delivers the workflow's `publish` entries, if it has any."""
    if header.publish is None or PUBLISH_TASK_NAME in header.tasks:
        return ()
    is_long = isinstance(header.publish, dict)
    publish = header.publish if is_long else {"files": header.publish}
    try:
        PublishSpec.model_validate(publish, context=UNRENDERED_CONTEXT)
    except ValidationError as error:
        problems.extend(
            replace(problem, path=problem.path if is_long else ("publish", *problem.path[2:]))
            for problem, _ in convert_validation_error(error, PublishSpec, ("publish",))
        )
        return ()
    spec: dict[str, Json] = {"publish": {**publish, "files": ensure_list(publish["files"])}}
    if header.selection is not None:
        spec["is_requested"] = True
    if variants := _list_output_variants(tasks, ensure_list(publish["files"])):
        spec["variants"] = variants
    if header.schedule or any(variant["is_per_run"] for variant in variants):
        spec["logical_time"] = "{{ run.logical_time }}"
    # A branch that was not taken has no results, which must not keep the others from being delivered.
    policy = TaskPolicy(join=JoinMode.NONE_FAILED, task_class=header.task_class)
    key = SchedulingKey(TaskQueue(TaskKind.STAGE.value))
    # The tasks of a driver may produce results too. All other dependencies follow from the files.
    drivers = (task.name for task in tasks if task.policy.is_workflow_function)
    needs = tuple(map(Dependency, drivers))
    if needs:
        spec["named_results"] = [path for path in ensure_list(publish["files"]) if "*" not in path and path[-1] != "/"]
    return (TaskSpec(PUBLISH_TASK_NAME, TaskKind.STAGE, key, spec, needs, policy=policy, role=TaskRole.PUBLISH),)


def _add_workflow_awaits(task: TaskSpec, awaits: list[Json]) -> TaskSpec:
    """Append the workflow's top-level `awaits` conditions to those of a task, unless it depends on other tasks."""
    if task.needs or task.policy.is_finally or task.role is TaskRole.PUBLISH:
        return task
    data = {**task.data, "awaits": [*task.data.get("awaits", ()), *awaits]}
    return replace(task, spec=dict(task.spec), data=data, policy=task.policy.model_copy(update={"uses_events": True}))


def _apply_timezone(task: TaskSpec, zone: str) -> TaskSpec:
    """Apply the schedule's time zone to a task's wait windows and `deadline_at`, unless they specify their own."""
    if "awaits" in task.data:
        task = replace(
            task, data={**task.data, "awaits": [{"zone": zone, **condition} for condition in task.data["awaits"]]}
        )
    wall_time = task.policy.deadline_at
    if wall_time is None or " " in wall_time:
        return task
    return replace(task, policy=task.policy.model_copy(update={"deadline_at": f"{wall_time} {format_name(zone)}"}))


def _parse_header(fields: Mapping[str, Json], problems: list[ValidationProblem]) -> WorkflowFieldsSpec | None:
    """Parse the top-level fields. Invalid fields are reported and dropped, so that the tasks can still be checked."""
    found: list[ValidationProblem] = []
    header = validate_model(WorkflowFieldsSpec, fields, (), found)
    problems.extend(found)
    if header is None:
        invalid_fields = {problem.path[0] for problem in found if problem.path}
        if "tasks" in invalid_fields or "tasks" not in fields:
            return None
        valid_fields = {name: value for name, value in fields.items() if name not in invalid_fields}
        return validate_model(WorkflowFieldsSpec, {"workflow": "unnamed", **valid_fields}, (), problems)
    validate_name(header.workflow, _WORKFLOW_NAME_RULE, ("workflow",), problems)
    return header
