"""The models for the kind-specific section of a task, such as `stage`, `call` or the fields of a job.

A worker validates the payload of a dispatch with the same model that validated the definition. In a definition, strings
may still contain templates, so the validation context `UNRENDERED_CONTEXT` skips the checks of those values. The
rendered spec is validated again without that context.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Annotated, Any, Final, Literal, Self

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainValidator,
    StringConstraints,
    ValidationInfo,
    field_validator,
    model_validator,
)
from pydantic.json_schema import SkipJsonSchema

from warrener.core.shell_and_paths import R_MARKDOWN_SUFFIXES, R_SUFFIXES, build_script_command, is_url, normalize_path
from warrener.files.transfers.base import (
    DirectoryCapableTransfer,
    WritableTransfer,
    load_transfer_class,
    validate_object_url,
)
from warrener.formats.duration_fields import PositiveDuration
from warrener.formats.field_types import SecretReference
from warrener.formats.json_utils import Json
from warrener.formats.names import NAME_REGEX
from warrener.formats.validation_messages import (
    JsonPath,
    ValidationProblem,
    describe_value,
    format_path,
    has_scheme,
)
from warrener.formats.yaml_shorthands import JsonSchemaTypeHint, OneOrMany
from warrener.messages.base import DigestText
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import is_target_name
from warrener.targets.job_limits import DEFAULT_AFTER_TIMEOUT_S
from warrener.workflows.spec.base import TaskKindSpec, allow_templates, is_unrendered
from warrener.workflows.spec.batch_options import (
    BatchOptions,
)
from warrener.workflows.spec.paths import (
    MAX_DECLARED_FILES,
    DeclaredFiles,
    OutputList,
    RelativePath,
    validate_relative_path,
)
from warrener.workflows.spec.resources import (
    ResourcesSpec,
)
from warrener.workflows.spec.software import SoftwareSpec
from warrener.workflows.spec.value_types import ValueType
from warrener.workflows.templates import TEMPLATE_OPEN

DIRECTORY_FIELDS = frozenset(
    {"directory", "directory_inode", "needs_directory", "results_dir", "published", "awaited_files", "workflow_outputs"}
)
"""The fields of job and stage specs that say where the workflow's files are. They do not change what a task does."""

LAUNCH_FIELD: Final = "launch"
"""Marks the definition and the unrendered specs of a run that a user has started as an application."""

LITERAL_FIELDS = {
    TaskKind.ENV: {"target", "init", "config", "pinned", "pinned_digest"},
    TaskKind.STAGE: {*DIRECTORY_FIELDS, "required_results", LAUNCH_FIELD},
    TaskKind.JOB: {
        "files",
        "target",
        "program",
        "file_layout",
        "file_groups",
        "unquoted",
        LAUNCH_FIELD,
        "rule",
        "value_types",
        "upstream_outputs",
        "companion_outputs",
        "index_hint",
        "notice",
        "workdir",
        "input_mode",
        "old_outputs",
        "function",
        "python",
        *DIRECTORY_FIELDS,
    },
    TaskKind.CALL: {"reference", "changed_variables", "upstream_outputs", "python", LAUNCH_FIELD, *DIRECTORY_FIELDS},
    TaskKind.SWITCH: {"on", "cases", "default"},  # These hold expressions without braces.
    TaskKind.APPROVE: {"fields"},
    TaskKind.WAIT: {"question", "fields"},
    TaskKind.DRIVER: set[str](),
}
"""The fields of each kind that are never rendered as templates, mostly because source code is full of braces."""

MAX_FILES_BYTES = 256 * 1024
"""The maximum total size of a job's `files`. Larger data must be staged."""
_MAX_GLOB_PATTERNS = 200
"""The maximum number of a job's inputs, or outputs, with a `*`. The worker matches each against a whole directory."""
_MAX_PATH_DEPTH = 100
COMMAND_FIELDS: Final = ("argv", "shell", "script", "program", "function")
"""The fields that give the command of a job. A job has exactly one of them."""
_SCRIPT_FIELDS: Final = ("params", "log", "config")
"""The fields that only a job with `script` can have."""
JOB_VARIABLES: Final = ("inputs", "outputs", "resources")
"""The fields of a job that the templates in its commands and environment variables can refer to."""

SIZED_FIELDS: Final = ("resources", "timeout", "target_options")
"""The fields of a job whose templates can use the size of its inputs. None of them is a part of its cache key."""

_FUNCTION_PATTERN = re.compile(NAME_REGEX + r"(?:\.[A-Za-z_][A-Za-z0-9_]{0,127}){1,8}")
_JOB_FUNCTION_REGEX = r"^[^:/\x00-\x1f{]{1,255}:[\w.]+$"
_ENV_NAME_REGEX = r"^[A-Za-z_][A-Za-z0-9_]{0,254}$"
PROGRAM_NAME_REGEX = r"^[A-Za-z0-9][A-Za-z0-9._+-]{0,63}$"
"""The pattern for the names of the programs in the targets file."""


def _coerce_to_string(value: Any) -> Any:
    """Convert a number or boolean to a string for the command line. A template can produce such values."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value) if isinstance(value, (int, float)) else value


def _reject_nul(value: str) -> str:
    if "\0" in value:
        raise ValueError("arguments and environment variables cannot contain the character NUL")
    return value


ProcessText = Annotated[
    str, BeforeValidator(_coerce_to_string, json_schema_input_type=str | float | bool), AfterValidator(_reject_nul)
]
EnvName = Annotated[str, StringConstraints(pattern=_ENV_NAME_REGEX)]
CaseName = Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9]([A-Za-z0-9_-]{0,126}[A-Za-z0-9])?$")]
"""The name of a switch case. It may contain letters, digits, `_` and `-`."""


def _validate_script(value: str, info: ValidationInfo) -> str:
    if not is_unrendered(info, value) and not value.endswith((".py", ".ipynb", *R_SUFFIXES)):
        raise ValueError(
            "expected the path of a Python or R script or of a notebook, which ends with .py, .R, .Rmd or .ipynb, "
            f"got {describe_value(value)}; to run any other command, write shell"
        )
    return validate_relative_path(value, info)


def _validate_log(value: Any, info: ValidationInfo) -> Json:
    paths = value.values() if isinstance(value, dict) else value if isinstance(value, (list, tuple)) else [value]
    if not all(isinstance(path, str) and "*" not in path for path in paths):
        raise ValueError(
            f"expected a path, a list of paths, or a mapping of names to paths, got {describe_value(value)}"
        )
    checked = [validate_relative_path(path, info) for path in paths]
    return dict(zip(value, checked, strict=True)) if isinstance(value, dict) else checked


def _validate_script_params(value: Any) -> Json:
    if not isinstance(value, (dict, list)):
        raise ValueError(f"expected a mapping or a list, got {describe_value(value)}")  # noqa: TRY004
    return value


def _validate_script_config(value: Any) -> Json:
    if not isinstance(value, dict) and value is not False:
        raise ValueError(f"expected a mapping or false, got {describe_value(value)}")
    return value


def get_file_text(value: Json) -> Json:
    """Return the text of an entry of `files`, which may be written as `{literal: TEXT}`."""
    return value["literal"] if isinstance(value, dict) and value.keys() == {"literal"} else value


_FileText = Annotated[str, BeforeValidator(get_file_text, json_schema_input_type=str | dict[Literal["literal"], str])]
_Log = Annotated[Any, PlainValidator(_validate_log, json_schema_input_type=str | list[str] | dict[str, str])]
_ScriptParams = Annotated[
    Any, PlainValidator(_validate_script_params, json_schema_input_type=dict[str, Any] | list[Any])
]
_ScriptConfig = Annotated[
    Any, PlainValidator(_validate_script_config, json_schema_input_type=dict[str, Any] | Literal[False])
]


class StageItemSpec(TaskKindSpec):
    """A file or directory to transfer.

    At least one side must be a URL. The other side may be a path inside the run directory. If `to` ends with a slash,
    it is a directory, and `from` must either end with a slash too or contain a `*` wildcard.
    """

    source: str = Field(alias="from", min_length=1, max_length=8192)
    """A URL, or a path in the run directory. A trailing `/` means a directory."""
    to: str = Field(min_length=1, max_length=8192)
    """A path in the run directory, or a URL. A trailing `/` means a directory."""
    sha256: str | None = None
    """The expected checksum of an incoming file."""

    @property
    def is_incoming(self) -> bool:
        return not has_scheme(self.to)

    @property
    def is_directory(self) -> bool:
        return self.to.endswith("/")

    @model_validator(mode="after")
    def _validate_locations(self, info: ValidationInfo) -> Self:
        if not is_unrendered(info, self.sha256) and self.sha256 and not re.fullmatch("[0-9a-f]{64}", self.sha256):
            raise ValueError("sha256 must be 64 characters of 0-9 and a-f, as printed by sha256sum")
        if is_unrendered(info, self.source, self.to):
            for location, is_source in ((self.source, True), (self.to, False)):
                if has_scheme(location):  # The scheme comes before the first template, so it is already known.
                    _validate_url(location, is_source=is_source, is_complete=TEMPLATE_OPEN not in location)
            return self
        if not has_scheme(self.source) and not has_scheme(self.to):
            raise ValueError(
                "from or to must be a URL (https:, file:, …); only one of them can be a path in the run directory"
            )
        for location in (self.source, self.to):
            if has_scheme(location):
                _validate_url(location, is_source=location is self.source)
            else:
                validate_relative_path(location.removesuffix("/") if self.is_directory else location, info)
        if self.is_directory:
            self._validate_directory()
        elif self.source.endswith("/"):
            raise ValueError(f"`from` is a directory, so `to` must be one too: {self.to[:80]}/")
        elif self.sha256 and not has_scheme(self.source):
            raise ValueError("sha256 is checked only for incoming files; remove it for outgoing ones")
        return self

    def _validate_directory(self) -> None:
        """Raise `ValueError` unless `from` refers to multiple files and the transfers support that."""
        if not (self.source.endswith("/") or "*" in self.source):
            raise ValueError(f"{self.to[:80]!r} is a directory; add the file name")
        for url in filter(has_scheme, (self.source, self.to)):
            if not issubclass(load_transfer_class(url), DirectoryCapableTransfer):
                raise ValueError(  # noqa: TRY004 - pydantic reports only ValueError
                    f"{url.partition(':')[0]}: can stage only single files; "
                    "list each file with its name, or use a scheme such as sftp: for a directory"
                )
        if self.sha256:
            raise ValueError("sha256 applies to a single file; remove it for a directory")


def _validate_url(url: str, *, is_source: bool, is_complete: bool = True) -> None:
    transfer = load_transfer_class(url)
    if not is_source and not issubclass(transfer, WritableTransfer):
        raise ValueError(
            f"{url.partition(':')[0]}: supports only downloads; upload with a scheme such as file: or sftp:"
        )
    if is_complete:
        transfer.validate_url(url)


class WorkflowDirectorySpec(TaskKindSpec):
    """The fields that tell a worker about the workflow's directory. They are copied from the workflow's top level."""

    directory: SkipJsonSchema[str | None] = None
    directory_inode: SkipJsonSchema[int | None] = None
    code: SkipJsonSchema[DigestText | None] = None
    """The digest of the manifest of the workflow's upload. A stage task has it only if there is no directory."""
    needs_directory: SkipJsonSchema[bool] = False
    """Whether the task is known to read files from the directory; see `directory.py`."""
    results_dir: SkipJsonSchema[str] = "results"
    """The directory that the workflow publishes to, relative to its own, or empty if it is somewhere else."""
    published: SkipJsonSchema[tuple[str, ...]] = ()
    """For a command without outputs, the paths and patterns that the workflow publishes."""
    awaited_files: SkipJsonSchema[tuple[str, ...]] = ()
    """The paths and patterns for which the workflow's sensors wait. They may change during a run."""
    workflow_outputs: SkipJsonSchema[tuple[str, ...]] = ()
    """The fixed paths that other tasks create. A literal in a script does not make a source of them.

    A pattern stands for many such paths. A job fails if a literal names a file that only a pattern matches.
    """


def _validate_published_path(value: str, info: ValidationInfo) -> str:
    return validate_relative_path(value.rstrip("/") or value, info)


def _validate_destination(value: str, info: ValidationInfo) -> str:
    if is_url(value):
        validate_object_url(f"{value.partition(':')[0]}://bucket" if is_unrendered(info, value) else value)
    elif has_scheme(value) or not value.isprintable():
        raise ValueError(f"expected the path of a directory, got {value[:80]!r}; use a stage task to deliver to a URL")
    return value


class PublishSpec(TaskKindSpec):
    """The results to deliver. A list or a single path is short for `files`."""

    to: Annotated[str, Field(min_length=1, max_length=4096), AfterValidator(_validate_destination)] = "results"
    """The directory to deliver to, relative to the workflow's directory, or an `s3://` URL."""
    files: Annotated[
        tuple[Annotated[str, AfterValidator(_validate_published_path)], ...],
        Field(min_length=1, max_length=MAX_DECLARED_FILES),
        OneOrMany(),
    ]
    """The outputs to deliver: files, directories, or patterns. They keep their relative paths."""
    optional: Annotated[
        tuple[Annotated[str, AfterValidator(_validate_published_path)], ...],
        Field(max_length=MAX_DECLARED_FILES),
        OneOrMany(),
    ] = ()
    """The results that may be missing because their tasks were skipped: files, directories, or patterns."""
    mirror: bool = False
    """Whether to remove the results of earlier runs that `files` matches and that this run has not produced."""

    @property
    def destination(self) -> str:
        """The directory to which the paths of the results are relative. It is `.` if they already begin with `to`."""
        return "." if all(map(self._is_inside, self.files)) else self.to

    def _is_inside(self, path: str) -> bool:
        return f"{normalize_path(path)}/".startswith(f"{normalize_path(self.to)}/")

    @model_validator(mode="after")
    def _validate_common_prefix(self) -> Self:
        paths = {self._is_inside(path): path for path in self.files if not path.startswith(TEMPLATE_OPEN)}
        if len(paths) > 1:
            raise ValueError(
                f"{paths[True][:200]} is already inside the destination {self.to[:200]}, but {paths[False][:200]} is "
                "not; declare all results inside it or none, or write {to: ., files: [...]} to keep their paths"
            )
        return self


class OutputVariantSpec(TaskKindSpec):
    """A published output whose path differs between runs, such as `daily/{{ params.day }}.csv`."""

    form: str
    """The path, with `*` for each template."""
    params: dict[str, Any] = Field(default={})
    """The parameters that the path uses."""
    is_per_run: bool = False
    """Whether it also uses attributes of the run, or the results of tasks."""


class StageTaskSpec(WorkflowDirectorySpec):
    """The files to transfer, in order. In a workflow file, the list is written directly under `stage`."""

    items: tuple[StageItemSpec, ...] = Field(default=(), min_length=1, max_length=10_000)
    publish: SkipJsonSchema[PublishSpec | None] = None
    """What the task that is added for the workflow's `publish` field delivers, instead of `items`."""
    variants: SkipJsonSchema[tuple[OutputVariantSpec, ...]] = ()
    """The published outputs that do not replace those of other runs."""
    may_be_empty: SkipJsonSchema[tuple[int, ...]] = ()
    """The positions of the entries of `publish` whose files depend on an optional output or a split."""
    required_results: SkipJsonSchema[tuple[tuple[str, tuple[int, ...]], ...]] = ()
    """The paths and patterns that skips must not leave out, each with the numbers of the tasks that write it."""
    is_requested: SkipJsonSchema[bool] = False
    """Whether a user has asked for the files of `publish`, so that each of them must exist."""
    named_results: SkipJsonSchema[tuple[str, ...]] = ()
    """The entries of `publish` that name one result of a workflow function, whose outputs are not known in advance."""
    logical_time: SkipJsonSchema[str | None] = None
    """The logical time of a run that publishes."""

    @model_validator(mode="after")
    def _require_work(self) -> Self:
        if not self.items and self.publish is None:
            raise ValueError("items is missing")
        return self


class EnvironmentTaskOutput(BaseModel):
    """The output of an env task, which a job receives as input."""

    model_config = ConfigDict(frozen=True, extra="ignore")

    manager: str = "pip"
    path: str
    python: str | None = None
    digest: str
    details: dict[str, Any] = Field(default={})
    modules: tuple[str, ...] = ()
    """All modules that were loaded, with their versions."""
    is_project: bool = False
    """Whether the job has it only because the project has a lock file, and not because it has asked for it."""
    change: str = ""
    """In a dry run, how the lock file differs from this environment, which was built for an earlier run."""


def is_project_environment(output: Mapping[str, Any]) -> bool:
    """Return the `is_project` of an `EnvironmentTaskOutput` in JSON, unless it also stands for modules."""
    return bool(output.get("is_project") and not output.get("modules"))


def _expand_shell(value: Any) -> Any:
    """Replace the `shell` field with the `argv` that runs the script."""
    if not isinstance(value, dict) or "shell" not in value:
        return value
    script = value["shell"]
    if "argv" in value:
        raise ValueError("has both argv and shell; keep one of them")
    if not isinstance(script, str) or not script.strip():
        raise ValueError("shell: expected the text of a script")
    return {name: field for name, field in value.items() if name != "shell"} | {"argv": build_script_command(script)}


def _require_one_command(schema: dict[str, Any]) -> None:
    """Change the JSON Schema of a command so that it requires exactly one of the ways to write the command."""
    allow_templates(schema)
    del schema["required"]
    schema["oneOf"] = [{"required": [name]} for name in COMMAND_FIELDS if name in schema["properties"]]


class JobCommandSpec(TaskKindSpec):
    """A command of a job. All commands of a job run in the same directory and with the same environment variables."""

    model_config = ConfigDict(json_schema_extra=_require_one_command)

    argv: tuple[ProcessText, ...] = Field(min_length=1, max_length=10_000)
    """The command and its arguments. They are not interpreted by a shell."""
    shell: Annotated[None, JsonSchemaTypeHint(str)] = None
    """A script, which is converted to the `argv` that runs it.

    bash runs it with `-e`, `-u` and `pipefail`, unless a first line such as `#!/bin/sh` chooses another shell. The
    values of templates are quoted automatically.
    """

    @model_validator(mode="before")
    @classmethod
    def _accept_shell(cls, value: Any) -> Any:
        return _expand_shell(value)


class BeforeHookSpec(JobCommandSpec):
    """A command that runs before the main command. If it fails, the main command does not run."""

    skip_exit: int | None = Field(default=None, ge=1, le=255, strict=True)
    """If the command exits with this code, the task succeeds and no further command runs."""


class AfterHookSpec(JobCommandSpec):
    """A command that runs after the main command."""

    always: bool = Field(default=False, strict=True)
    """Whether the command also runs if `before` has failed."""
    sets_result: bool = Field(default=False, strict=True)
    """Whether the command's exit code becomes the attempt's exit code, regardless of the main command's result."""
    timeout: PositiveDuration = timedelta(seconds=DEFAULT_AFTER_TIMEOUT_S)
    """How long the command may run."""


class CheckpointSpec(TaskKindSpec):
    """How a job saves its state, so that its next attempt can resume from it."""

    signal: Literal["USR1", "USR2", "INT", "TERM", "HUP"] = "USR1"
    """The signal that requests the main command to save its state."""
    stop_grace_period: PositiveDuration = timedelta(minutes=1)
    """How long the job may take to save its state after its timeout has expired."""
    every: PositiveDuration | None = None
    """The interval at which the signal is also sent while the job runs."""
    exit: int | None = Field(default=None, ge=1, le=255, strict=True)
    """The exit code with which the job requests another attempt. It does not count as a failure."""


def _validate_target_name(value: str) -> str:
    if not is_target_name(value):
        raise ValueError(
            f"{value[:80]!r} is not a valid target name: use 1 to 64 characters of a-z, 0-9, _ and single -, "
            "without templates"
        )
    return value


class TargetSetupSpec(TaskKindSpec):
    """The shell setup and plug-in settings of a job, which administrators define in the targets file."""

    init: tuple[str, ...] = ()
    """Shell lines that run before each command of the job."""
    modules: tuple[str, ...] = ()
    """Environment modules that are loaded after `init`."""
    config: dict[str, Any] = Field(default={})
    """The settings for the target's plug-in."""


class EnvironmentTaskSpec(SoftwareSpec, TaskKindSpec):
    """An environment to build in advance. Jobs do not need such a task, because they have the same fields."""

    target: Annotated[str, AfterValidator(_validate_target_name)] | None = None
    """The target at which it is built."""
    init: SkipJsonSchema[tuple[str, ...]] = ()
    """The target's shell lines from the targets file."""
    config: SkipJsonSchema[dict[str, Any]] = Field(default={})
    """The settings for the target's plug-in from the targets file."""
    pinned: SkipJsonSchema[tuple[str, ...]] = ()
    """The packages of the task's previous result, if its run is resumed."""
    pinned_digest: SkipJsonSchema[str] = ""
    """The digest of that result. The task fails unless it can provide the same software."""
    locked_versions: SkipJsonSchema[dict[str, str] | None] = None
    """The version of each package, if this is the project's environment. See `ProjectEnvironmentSpec`."""


Workdir = Literal["private", "project"]
InputMode = Literal["copy", "symlink"]
OldOutputsRule = Literal["replace", "keep", "keep_directories"]


def prefers_project_dir(workdir: str | None, function: str | None) -> bool:
    """Return whether a job with these fields works in the workflow's directory, provided that its host can see it."""
    return workdir == "project" or (workdir is None and function is not None)


class JobSpec(SoftwareSpec, WorkflowDirectorySpec, JobCommandSpec):
    """A command to run.

    Some fields differ between a workflow file and a dispatch. A dispatch has the built `environment` instead of
    `pip`, `conda` or `container`. A workflow may name a `program` from the targets file instead of a
    command. `argv` then holds the program's name until the run is planned, and the dispatch has the program's
    `argv` and `setup`. Only a dispatch has `secrets`, `setup` and `code`.
    """

    script: Annotated[str, AfterValidator(_validate_script)] | None = None
    """A Python or R script or a notebook, instead of a command. The object `snakemake` has its files and values."""
    params: _ScriptParams = Field(default=[])
    """The values of `snakemake.params` for `script`, by name or as a list."""
    log: _Log = Field(default=[])
    """The paths of `snakemake.log` for `script`. They are kept even if the job fails, and need not exist."""
    config: _ScriptConfig = False
    """The value of `snakemake.config`. Unless it is given, a `script` that mentions it gets the workflow's `params`."""
    value_types: SkipJsonSchema[tuple[ValueType, ...]] = ()
    """The places in `params` and `config` that have numbers as keys, or dates."""
    rule: SkipJsonSchema[str] = ""
    wildcards: SkipJsonSchema[dict[str, Json]] = Field(default={})
    file_groups: SkipJsonSchema[dict[str, list[tuple[str, int | None]]]] = Field(default={})
    """For a script's `inputs` and `outputs`, each name with its number of paths, which is None unless it is a list."""
    program: Annotated[str, StringConstraints(pattern=PROGRAM_NAME_REGEX)] | None = None
    """A program from the targets file, instead of a command. See `warrener admin get targets`."""
    args: tuple[ProcessText, ...] = Field(default=(), max_length=10_000)
    """The arguments for `program`."""
    function: Annotated[str, StringConstraints(pattern=_JOB_FUNCTION_REGEX, max_length=512)] | None = None
    """A Python function as `module:name`, instead of a command. It is imported from the workflow's uploaded code."""
    kwargs: dict[str, Json] = Field(default={})
    """The keyword arguments for `function`."""
    fingerprint: SkipJsonSchema[DigestText | None] = None
    """A digest of the code that `function` uses. It replaces the digest of the whole package in the cache key."""
    is_workflow_function: SkipJsonSchema[bool] = False
    """Whether `function` is a workflow. See `warrener.sdk.workflow_function.driver`."""
    state_key: SkipJsonSchema[str] = ""
    """See `WorkflowFieldsSpec.state_key`."""
    caller_env: SkipJsonSchema[str] = ""
    """The variables that a workflow function has set for a command, encrypted. `env` has their digests."""
    secret_words: SkipJsonSchema[str] = ""
    """The secret values of a workflow function's command, encrypted. See `warrener.sdk.values.secret_arguments`."""
    gets_upstream: SkipJsonSchema[bool] = False
    """Whether all outputs of the upstream tasks are inputs, because a driver has selected these tasks."""
    python: SkipJsonSchema[str] = ""
    """See `UploadSpec.python`."""
    env: dict[EnvName, ProcessText] = Field(default_factory=dict)
    """Environment variables. The worker fills a variable that the workflow sets to `secret://NAME` from its secrets."""
    secrets: SkipJsonSchema[dict[EnvName, SecretReference]] = Field(default_factory=dict)
    """The variables from `env` that refer to secrets. A worker resolves only these; see `secrets.py`."""
    environment: SkipJsonSchema[EnvironmentTaskOutput | None] = None
    """The output of the task that has built the job's software."""
    files: dict[RelativePath, _FileText] = Field(default_factory=dict)
    """Small text files that are written as they are. For a text that looks like a template, write `{literal: TEXT}`."""
    templates: dict[RelativePath, str] = Field(default_factory=dict)
    """Files such as input decks that are rendered for the job, each from a text or from a file next to the workflow."""
    rendered_files: SkipJsonSchema[tuple[str, ...]] = ()
    """In a dispatch, the `files` that come from `templates`."""
    before: BeforeHookSpec | None = None
    """A command that runs before the main command. If it fails, the main command does not run."""
    after: AfterHookSpec | None = None
    """A command that runs after the main command. It receives `WARRENER_MAIN_STATE` and `WARRENER_MAIN_EXIT`."""
    checkpoint: CheckpointSpec | None = None
    """How the job saves its state in `$WARRENER_CHECKPOINT`, so that its next attempt can resume."""
    resources: ResourcesSpec = ResourcesSpec()
    """The resources that one attempt may use."""
    inputs: DeclaredFiles = ()
    """The files and directories that the job needs, from other tasks, the workflow's directory or URLs.

    A URL starts with `s3://`, `https://` or `http://`. `*` matches any characters except `/`.
    """
    produced: SkipJsonSchema[tuple[Annotated[str, AfterValidator(normalize_path)], ...]] = ()
    """The inputs and named files that another task writes. They are never looked up in the workflow's directory."""
    upstream_outputs: SkipJsonSchema[tuple[str, ...]] = ()
    """Patterns for the outputs of other tasks that an input may include. Source files of that form are left out."""
    companion_outputs: SkipJsonSchema[tuple[str, ...]] = ()
    """Patterns for the outputs of other tasks beside an input. Source files of that form are not its companions."""
    index_hint: SkipJsonSchema[str] = ""
    """Names the indexes of its inputs that other tasks write and that it does not get. It is shown if the job fails."""
    outputs: DeclaredFiles = ()
    """The files and directories that are kept when the job has succeeded. The default is whatever it has written."""
    workdir: Workdir | None = None
    """Where the job works: in a `private` directory with its inputs, or in the workflow's directory (`project`).

    The default is `private` for commands, and `project` for functions on a host that can see that directory.
    """
    input_mode: InputMode = "copy"
    """How a private directory gets its inputs. With `copy`, each is a clone if the file system can, or else a copy.

    With `symlink`, each is a symbolic link, through which the job must not write.
    """
    old_outputs: OldOutputsRule | None = None
    """What a command with `workdir: project` does about its outputs of an earlier run. Without this, it stops the run.

    With `replace`, the default of a script, it starts without them, and they return if it fails. With `keep`, it finds
    them, as a command that extends a database must. `keep_directories` is like `keep`, but replaces single files.
    """
    temporary: OutputList = ()
    """The outputs to delete when all tasks that read them have succeeded: their names or paths, or `true` for all."""
    optional: OutputList = ()
    """The outputs that the job need not write: their names or paths, or `true` for all. A gather leaves them out."""
    file_layout: SkipJsonSchema[dict[str, Json]] = Field(default={}, exclude=True)
    """How `inputs` and `outputs` were written; see `job_files.py`. It is not part of a dispatch."""
    target: Annotated[str, AfterValidator(_validate_target_name)] | None = None
    """The target to run on, such as a cluster. The default is any job worker that does not serve a named target."""
    target_options: BatchOptions = Field(default={})
    """Options for the target's batch system. The targets file lists the allowed values."""
    timeout: SkipJsonSchema[PositiveDuration | None] = None
    """The task's `timeout`, if that has a template. The scheduler copies it to the task's policy."""
    notice: SkipJsonSchema[str] = ""
    """A warning from the planner, which the worker adds to the job's log and to its result."""
    setup: SkipJsonSchema[TargetSetupSpec | None] = None

    @model_validator(mode="before")
    @classmethod
    def _accept_shell(cls, value: Any) -> Any:
        if isinstance(value, dict) and not {"argv", "shell"} & value.keys():
            if "script" in value:
                script = normalize_path(str(value["script"]))
                return {**value, "argv": ["Rscript" if script.endswith(R_SUFFIXES) else "python3", script]}
            for field in ("program", "function"):
                if field in value:
                    return {**value, "argv": [value[field]]}
        return _expand_shell(value)

    @field_validator("files", "templates", mode="before")
    @classmethod
    def _validate_distinct_files(cls, value: Any) -> Any:
        seen: dict[str, object] = {}
        for name in value if isinstance(value, dict) else ():
            if (first := seen.setdefault(normalize_path(str(name)), name)) != name:
                raise ValueError(f"{str(first)[:80]!r} and {str(name)[:80]!r} are the same file; keep one of them")
        return value

    @model_validator(mode="after")
    def _validate_single_command(self) -> Self:
        if self.script is None and (given := self.model_fields_set.intersection(_SCRIPT_FIELDS)):
            raise ValueError(f"{min(given)} requires script; a command gets its values through templates")
        if self.script is not None and self.argv[-1] != normalize_path(self.script):
            raise ValueError("has both script and a command (argv or shell); keep one of them")
        if self.program is not None and self.argv != (self.program,):
            raise ValueError("has both program and a command (argv or shell); keep one of them")
        if self.function is not None and self.argv != (self.function,):
            raise ValueError("has both function and a command (argv, shell or program); keep one of them")
        if self.function is None and self.kwargs:
            raise ValueError("kwargs requires function; otherwise put the arguments in argv")
        if self.program is None and self.args:
            raise ValueError("args requires program; otherwise put the arguments in argv")
        return self

    @model_validator(mode="after")
    def _validate_rendered_output(self, info: ValidationInfo) -> Self:
        if self.script is None or not self.script.endswith(R_MARKDOWN_SUFFIXES):
            return self
        outputs = [path for path in self.outputs if path not in self.log_paths]
        if len(outputs) != 1 or not (is_unrendered(info, outputs[0]) or re.fullmatch(r"[^*]*\.\w+", outputs[0])):
            raise ValueError(
                f"{self.script} is rendered to exactly one file, whose name needs an extension; write for example "
                "`outputs: report.html`"
            )
        return self

    @property
    def notebook(self) -> str | None:
        """The normalized path of `script`, if that is a Jupyter notebook."""
        return normalize_path(self.script) if self.script and self.script.endswith(".ipynb") else None

    @property
    def log_paths(self) -> list[str]:
        """The paths in `log`, without their names."""
        return [*(self.log.values() if isinstance(self.log, dict) else self.log)]

    @property
    def is_in_container(self) -> bool:
        """Whether a dispatched job runs in a container."""
        return self.environment is not None and self.environment.manager == "container"

    @property
    def is_in_default_image(self) -> bool:
        """Whether that container has its target's image, which no env task has resolved."""
        return self.is_in_container and self.environment is not None and not self.environment.digest

    @property
    def old_outputs_rule(self) -> Literal["replace", "keep"] | None:
        """Whether the job may find old outputs. A function finds its files, as it does in plain Python."""
        if self.function or self.old_outputs in ("keep", "keep_directories"):
            return "keep"
        return "replace" if self.old_outputs or self.script else None

    @property
    def prefers_project_dir(self) -> bool:
        """Whether the job works in the workflow's directory, provided that its host can see it."""
        return prefers_project_dir(self.workdir, self.function)

    @model_validator(mode="after")
    def _validate_path_limits(self) -> Self:
        if any(sum("*" in name for name in names) > _MAX_GLOB_PATTERNS for names in (self.inputs, self.outputs)):
            raise ValueError(
                f"has more than {_MAX_GLOB_PATTERNS} inputs or outputs with a *; group the files in directories"
            )
        if any(name.count("/") > _MAX_PATH_DEPTH for name in (*self.inputs, *self.outputs)):
            raise ValueError(f"has an input or output that is more than {_MAX_PATH_DEPTH} directories deep")
        return self

    @model_validator(mode="after")
    def _validate_files_size(self) -> Self:
        if sum(len(text.encode("utf-8", "replace")) for text in self.files.values()) > MAX_FILES_BYTES:
            fields = "files and templates" if self.rendered_files else "files"
            raise ValueError(f"{fields}: more than {MAX_FILES_BYTES // 1024} KiB in total; stage larger files")
        return self


def _validate_function_name(value: str) -> str:
    if not _FUNCTION_PATTERN.fullmatch(value):
        raise ValueError(
            f"{value[:80]!r} is not a valid function name; write APP.NAME, such as images.thumbnail (APP in lower case)"
        )
    return value


class FunctionCallSpec(TaskKindSpec):
    """A call of a Python function in a user's own worker."""

    function: Annotated[str, AfterValidator(_validate_function_name)]
    """The function as `app.function`. A worker of that app must register it."""
    args: dict[str, Json] = Field(default_factory=dict)
    """The function's keyword arguments."""
    once: bool = Field(default=False, strict=True)
    """Whether the worker gets the scheduler's permission before it starts an attempt, so that none starts twice.

    A lost attempt is still followed by another attempt, unless `on_lost` says otherwise.
    """
    is_encoded: SkipJsonSchema[bool] = False
    """Whether the arguments and the result are Python values in the form of `warrener.sdk.encoding`."""
    has_json_result: SkipJsonSchema[bool] = False
    """Whether a client has called it by name. Its result is plain JSON, or a reference to that if it is large."""
    given_options: SkipJsonSchema[tuple[str, ...]] = ()
    """The options that a call by name has set. It cannot see those of the decorator."""
    fingerprint: SkipJsonSchema[DigestText | None] = None
    """See `JobSpec.fingerprint`."""
    has_parameters: SkipJsonSchema[bool] = False
    """Whether the arguments are the parameters of a workflow, in the form of `JobSpec.kwargs`."""
    is_workflow_function: SkipJsonSchema[bool] = False
    """Whether the function is a workflow that its worker executes."""
    # The remaining fields belong to the calls of a workflow function, and let its run start the worker itself.
    reference: SkipJsonSchema[Annotated[str, StringConstraints(pattern=_JOB_FUNCTION_REGEX)] | None] = None
    """The function as a job would name it; see `JobSpec.function`."""
    changed_variables: SkipJsonSchema[str] = ""
    """The variables that the function reads and that its caller has changed. A user's own worker rejects the call."""
    state_key: SkipJsonSchema[str] = ""
    is_async: SkipJsonSchema[bool] = False
    isolate: SkipJsonSchema[bool] = False
    upstream_outputs: SkipJsonSchema[tuple[str, ...] | None] = None
    """See `JobSpec.upstream_outputs`. It is None unless the call depends on a task that has output files."""
    code: SkipJsonSchema[DigestText | None] = None
    python: SkipJsonSchema[str] = ""
    directory: SkipJsonSchema[str | None] = None
    directory_inode: SkipJsonSchema[int | None] = None

    @property
    def app(self) -> str:
        return self.function.partition(".")[0]


class SwitchSpec(TaskKindSpec):
    """A task that selects exactly one case and does no other work."""

    on: str | None = Field(default=None, min_length=1)
    """An expression whose value is converted to a string and looked up in `cases`."""
    cases: dict[str, CaseName] = Field(min_length=1, max_length=1_000)
    """Maps each value to a case name. Without `on`, the keys are conditions, and the first true one is selected."""
    default: CaseName | None = None
    """The case to select if no other case matches. Without it, the switch then fails."""


class ApprovalInputSpec(TaskKindSpec):
    """The values that an approval task asks a person for. They are declared like parameters, and become its output."""

    fields: dict[str, Json] = Field(min_length=1, max_length=100)


def _validate_fields(fields: dict[str, Json]) -> dict[str, Json]:
    from warrener.workflows.spec.params import parse_params

    problems: list[ValidationProblem] = []
    parse_params(fields, problems, ())
    if problems:
        raise ValueError(f"{format_path(problems[0].path)}: {problems[0].message}")
    return fields


_ApprovalFields = Annotated[dict[str, Json], Field(max_length=100), AfterValidator(_validate_fields)]


class WaitSpec(TaskKindSpec):
    """A task that does no work. It succeeds when its `delay`, its `awaits` and its `approve` let it start."""

    question: str = Field(default="", max_length=2_000)
    """What the person who approves it is asked."""
    fields: SkipJsonSchema[_ApprovalFields] = Field(default={})
    """The values that a workflow function asks that person for. They are declared like parameters."""
    state: SkipJsonSchema[bool] = False
    """Whether a workflow function uses it to get its state."""


class DriverSpec(TaskKindSpec):
    """A driver task has no settings besides the task's `lease`."""


KIND_SPECS: dict[TaskKind, type[TaskKindSpec]] = {
    TaskKind.ENV: EnvironmentTaskSpec,
    TaskKind.STAGE: StageTaskSpec,
    TaskKind.JOB: JobSpec,
    TaskKind.CALL: FunctionCallSpec,
    TaskKind.SWITCH: SwitchSpec,
    TaskKind.APPROVE: ApprovalInputSpec,
    TaskKind.WAIT: WaitSpec,
    TaskKind.DRIVER: DriverSpec,
}
"""The spec model for each task kind."""


def is_job(raw_task: Mapping[str, Json]) -> bool:
    """Return whether a task, as written, has a command."""
    return any(name in raw_task for name in COMMAND_FIELDS)


def get_spec_path(task: str, kind: TaskKind) -> JsonPath:
    """Return where the kind-specific fields of a task are written. Those of a job are directly on the task."""
    return ("tasks", task) if kind is TaskKind.JOB else ("tasks", task, get_section_name(kind))


def get_section_name(kind: TaskKind) -> str:
    """Return the name of a task kind in workflow files, in which `env` stands for environment variables."""
    return "environment" if kind is TaskKind.ENV else kind.value
