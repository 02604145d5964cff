"""The sections of tasks: `env`, `stage`, `job`, `call` and `switch`.

A worker validates the body of an order with the same model that the definition was checked with. In a definition, text
may still hold templates. The validation context `unrendered` skips checks of their unknown values. The rendered section
is checked again, without that context.

A job's demands on its target: `resources: {cpus: 4, memory: 8GiB, time: 2h}`, and `options: {partition: gpu}`.
"""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import PurePosixPath
from typing import Annotated, Any, Final, Literal, Self

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    StringConstraints,
    ValidationInfo,
    field_validator,
    model_validator,
)

from warrener.core.credentials import SecretReference
from warrener.core.json_utils import Json
from warrener.core.kinds import TaskKind
from warrener.core.posix import build_script_command, normalize_path
from warrener.core.sizes import parse_size
from warrener.core.task_queues import is_target_name
from warrener.core.validation import format_name, has_scheme, suggest_name
from warrener.messages.base import DigestText
from warrener.scheduling.retries import PositiveDuration
from warrener.targets.base import DEFAULT_AFTER_TIMEOUT_S, JobResources
from warrener.workflow.templates import TEMPLATE_OPEN

MIN_RESOURCE_BYTES: Final = 1024**2
"""Less memory or disk than this is a forgotten unit."""
MAX_RESOURCE_BYTES: Final = 1024**5

BATCH_OPTION_PATTERNS: Final = {
    "partition": re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,63}"),
    "qos": re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,63}"),
    "account": re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}"),
    "gpu": re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,63}"),
}
"""The options of batch systems that jobs may choose, with what their values look like. They become parts of a command,
so none begins with `-`, or has a space or a comma."""


def validate_batch_option(name: str, value: str) -> None:
    """Raise ValueError unless this is an option of a batch system, with a value that it may have."""
    if name not in BATCH_OPTION_PATTERNS:
        suggestion = suggest_name(name, BATCH_OPTION_PATTERNS)
        raise ValueError(
            f"there is no option '{format_name(name)}'{suggestion}; there are {', '.join(BATCH_OPTION_PATTERNS)}"
        )
    if not BATCH_OPTION_PATTERNS[name].fullmatch(value):
        raise ValueError(f"{format_name(value)!r} is no {name}: 1 to 64 letters, digits, _ and -, without templates")


def _validate_batch_options(value: dict[str, str]) -> dict[str, str]:
    for name, chosen in value.items():
        validate_batch_option(name, chosen)
    return value


BatchOptions = Annotated[dict[str, str], AfterValidator(_validate_batch_options)]
"""The options of a job for its batch system."""


def _parse_size(value: Any) -> Any:
    if isinstance(value, str):
        return parse_size(value)
    if isinstance(value, bool) or not isinstance(value, int):
        raise ValueError("expected a size, such as 500MB or 4GiB")  # noqa: TRY004 - pydantic collects ValueErrors
    return value


def _reject_auto(value: Any) -> Any:
    if value == "auto":
        raise ValueError("'auto' is not built yet; write a size such as 4GiB, and let retry.grow raise it")
    return value


def _require_gpu_count(value: Any) -> Any:
    if isinstance(value, dict):
        raise ValueError("write their number here, and their kind among the options: {gpu: a100}")  # noqa: TRY004
    return value


def _validate_size_range(value: int) -> int:
    if value < MIN_RESOURCE_BYTES:
        raise ValueError(f"{value} bytes are too few; write the unit, as in 500MB or 4GiB")
    if value > MAX_RESOURCE_BYTES:
        raise ValueError("no host has more than 1024 TiB")
    return value


def _reject_template(value: Any) -> Any:
    if isinstance(value, str) and "{{" in value:
        raise ValueError("it is the timeout of the task, which cannot be a template; write a duration such as 2h")
    return value


ByteSize = Annotated[int, AfterValidator(_validate_size_range), BeforeValidator(_parse_size)]
"""A number of bytes, which people write with a unit."""


class ResourcesSpec(BaseModel):
    """The resources that one attempt asks for; None: as they come."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    cpus: Annotated[float, Field(ge=0.01, le=100_000, allow_inf_nan=False)] | None = None
    """Cores; 0.5 is half the time of one."""
    memory: Annotated[ByteSize, BeforeValidator(_reject_auto)] | None = None
    """For all of its processes together."""
    gpus: Annotated[int, Field(ge=0, le=1_000), BeforeValidator(_require_gpu_count)] | None = None
    disk: ByteSize | None = None
    """Room for the files that it writes."""
    nodes: Annotated[int, Field(ge=1, le=100_000)] | None = None
    """Hosts of a cluster; memory, GPUs and disk are those of each."""
    tasks: Annotated[int, Field(ge=1, le=10_000_000)] | None = None
    """The processes that `srun` or `mpirun` start in it, each with `cpus`; default one for each node."""
    time: Annotated[PositiveDuration, BeforeValidator(_reject_template)] | None = None
    """The `timeout` of the task, in the words of clusters. It becomes a part of the task's policy."""

    @model_validator(mode="after")
    def _validate_task_count(self) -> Self:
        if self.tasks is not None and self.tasks < (self.nodes or 1):
            raise ValueError(f"{self.nodes} nodes need as many tasks at least, and there are {self.tasks}")
        return self

    def to_resources(self) -> JobResources:
        """Return them as a target takes them; the time goes its own way."""
        return JobResources(self.cpus, self.memory, self.gpus, self.disk, self.nodes, self.tasks)


UNRENDERED_CONTEXT = {"unrendered": True}
"""The validation context of a section whose templates are not rendered."""

LITERAL_FIELDS = {
    TaskKind.ENV: {"lock"},
    TaskKind.STAGE: set[str](),
    TaskKind.JOB: {"shell", "files", "target", "program", "options"},
    TaskKind.CALL: set[str](),
    TaskKind.SWITCH: {"on", "cases", "default"},  # bare expressions
    TaskKind.WORKFLOW: {"name"},
    TaskKind.APPROVE: {"fields"},
}
"""Fields without templates: programs are full of braces."""

MAX_FILES_BYTES = 256 * 1024
"""How large the `files` of a job may be together; larger data is staged."""
_MAX_GLOB_PATTERNS = 20
"""How many inputs, or outputs, of a job may have a `*`: its worker compares each with all names of a folder."""
_MAX_PATH_DEPTH = 100

STAGE_SCHEMES = {"file": True, "http": False, "https": False, "sftp": True, "scp": True}
"""The schemes of URLs that `stage` knows, each with whether it can also be a destination."""

_REQUIREMENT_PATTERN = re.compile(
    r"""
    [A-Za-z0-9][A-Za-z0-9._-]*+(?<![._-]) (?:\s*+\[[\w.,\s-]*+\])?      # a name, and its extras
    (?:\s*+@\s*+\S.*+
      | \s*+\(? (?:\s*+(?:[<>=!~]=|===|[<>])\s*+[\w.*+!-]++\s*+,?)* \)?  # a URL, or versions
    ) \s*+(?:;.++)?                                                   # where it is wanted
    """,
    re.VERBOSE | re.ASCII,
)
_PIP_OPTION_PATTERN = re.compile(r"[\x00-\x08\n-\x1f\x85\u2028\u2029]|\s-|\\\Z")
"""What pip would read as an option in a requirements file: another line, a word with a dash, or a continued line."""
_PYTHON_MINOR_VERSIONS = range(7, 31)
_FUNCTION_PATTERN = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?(?:\.[A-Za-z_][A-Za-z0-9_]{0,127}){1,8}")
_ENV_NAME_REGEX = r"^[A-Za-z_][A-Za-z0-9_]{0,254}$"
APPLICATION_NAME_REGEX = r"^[A-Za-z0-9][A-Za-z0-9._+-]{0,63}$"
"""The names of programs that the targets file describes."""


def _coerce_to_string(value: Any) -> Any:
    """Turn the number of a whole-value template into the text that a command line needs."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value) if isinstance(value, (int, float)) else value


def _reject_nul(value: str) -> str:
    if "\0" in value:
        raise ValueError("text for a process cannot contain the character NUL")
    return value


def validate_relative_path(value: str, info: ValidationInfo) -> str:
    """Check that a path lies below the directory that it is relative to, and return it normalized."""
    if _is_unrendered(info, value):
        return value
    parts = value.split("/")
    if not value or PurePosixPath(value).is_absolute() or ".." in parts or "\0" in value or "\n" in value:
        raise ValueError(f"{value[:80]!r} must be a path below the run's folder: relative, without '..'")
    if PurePosixPath(value) == PurePosixPath() or value.endswith(("/", "/.")):
        raise ValueError(f"{value[:80]!r} names a folder: add the name of the file")
    return normalize_path(value)


def _is_unrendered(info: ValidationInfo, *values: str | None) -> bool:
    unrendered = bool(info.context and info.context.get("unrendered"))
    return unrendered and any(value is not None and TEMPLATE_OPEN in value for value in values)


ProcessText = Annotated[str, BeforeValidator(_coerce_to_string), AfterValidator(_reject_nul)]
RelativePath = Annotated[str, AfterValidator(validate_relative_path)]
EnvName = Annotated[str, StringConstraints(pattern=_ENV_NAME_REGEX)]
CaseName = Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9]([A-Za-z0-9_-]{0,126}[A-Za-z0-9])?$")]
"""The name of a case; the same letters as in the name of a task."""


class KindSpec(BaseModel):
    """The base of all sections: frozen, and an unknown field is an error."""

    model_config = ConfigDict(frozen=True, extra="forbid", populate_by_name=True)

    def to_payload(self) -> dict[str, Json]:
        """Return the section as the JSON of an order, without fields that have their default."""
        return self.model_dump(mode="json", by_alias=True, exclude_defaults=True)


def _validate_requirement(value: str, info: ValidationInfo) -> str:
    if _is_unrendered(info, value):
        return value
    if not value.strip() or value.strip().startswith("-") or _PIP_OPTION_PATTERN.search(value.strip()):
        raise ValueError(f"{value[:80]!r} is not a requirement such as numpy==2.1.3; options do not belong here")
    if not _REQUIREMENT_PATTERN.fullmatch(value.strip()):
        raise ValueError(f"{value[:80]!r} is not a requirement such as numpy==2.1.3")
    return value.strip()


def _validate_python_version(value: str, info: ValidationInfo) -> str:
    if _is_unrendered(info, value):
        return value
    found = re.fullmatch(r"3(?:\.([0-9]{1,3})(?:\.[0-9]{1,3})?)?", value)
    if found is None or (found[1] and int(found[1]) not in _PYTHON_MINOR_VERSIONS):
        raise ValueError(f"{value[:40]!r} is no version of Python such as '3.11'")
    return value


class EnvSpec(KindSpec):
    """An environment to build, or to find built: the packages, or a lock file of them."""

    manager: Literal["venv"] = "venv"
    requirements: tuple[Annotated[str, AfterValidator(_validate_requirement)], ...] = Field(
        default=(), max_length=10_000
    )
    lock: str | None = Field(default=None, max_length=MAX_FILES_BYTES)
    """The text of a lock file (requirements with hashes); wins over `requirements`. Never a template."""
    python: Annotated[str, AfterValidator(_validate_python_version)] | None = None
    """The version of Python, such as "3.11"; None: the worker's own."""

    def to_payload(self) -> dict[str, Json]:
        return {"manager": self.manager, **super().to_payload()}  # the one field that chooses the builder


class StageItemSpec(KindSpec):
    """A file or a folder to bring. At least one side has a scheme; the other is a path below the run's folder.

    A `to` that ends with a slash is a folder. Then `from` ends with one too, or has a `*` for any characters of a name.
    """

    source: str = Field(alias="from", min_length=1, max_length=8192)
    to: str = Field(min_length=1, max_length=8192)
    sha256: str | None = None
    """The checksum of an incoming file."""

    @property
    def is_incoming(self) -> bool:
        return not has_scheme(self.to)

    @property
    def is_directory(self) -> bool:
        return self.to.endswith("/")

    @model_validator(mode="after")
    def _validate_locations(self, info: ValidationInfo) -> Self:
        if not _is_unrendered(info, self.sha256) and self.sha256 and not re.fullmatch("[0-9a-f]{64}", self.sha256):
            raise ValueError("sha256 must be 64 of 0-9 and a-f: the output of sha256sum")
        if _is_unrendered(info, self.source, self.to):
            return self
        if not has_scheme(self.source) and not has_scheme(self.to):
            raise ValueError(
                "from or to needs a scheme (https:, file:, …); one of them may be a path below the run's folder"
            )
        for location in (self.source, self.to):
            if has_scheme(location):
                _validate_url(location, is_source=location is self.source)
            else:
                validate_relative_path(location.removesuffix("/") if self.is_directory else location, info)
        if self.is_directory:
            self._validate_directory()
        elif self.source.endswith("/"):
            raise ValueError(f"from names a folder, so to has to name one, too: {self.to[:80]}/")
        elif self.sha256 and not has_scheme(self.source):
            raise ValueError("sha256 is checked on incoming files; leave it out for outgoing ones")
        return self

    def _validate_directory(self) -> None:
        """Raise ValueError unless `from` names many files, and can."""
        if self.source.startswith(("http:", "https:")) or not (self.source.endswith("/") or "*" in self.source):
            raise ValueError(f"{self.to[:80]!r} names a folder: add the name of the file")
        if self.source.startswith("scp:") or self.to.startswith("scp:"):
            raise ValueError("scp: stages single files; name each file, or use sftp: for a folder")
        if self.sha256:
            raise ValueError("sha256 is that of one file; leave it out for a folder")


def _validate_url(location: str, *, is_source: bool) -> None:
    scheme = location.partition(":")[0]
    if scheme not in STAGE_SCHEMES:
        hint = "; use sftp:, which the same servers speak" if scheme in ("ssh", "rsync") else ""
        raise ValueError(
            f"files are staged by {', '.join(f'{known}:' for known in STAGE_SCHEMES)}, not {scheme[:40]}:{hint}"
        )
    if not is_source and not STAGE_SCHEMES[scheme]:
        writable = " or ".join(f"{known}:" for known, writes in STAGE_SCHEMES.items() if writes)
        raise ValueError(f"{scheme}: only fetches; files go to {writable}")
    host = location.removeprefix("file://").partition("/")[0] if location.startswith("file://") else ""
    if host not in ("", "localhost") and "{{" not in host:
        raise ValueError(f"{location[:80]} names the host {host[:40]!r}: write file:{host[:40]}/… or file:/path")


class StageSpec(KindSpec):
    """Files to bring, in order. In a workflow: the list itself."""

    items: tuple[StageItemSpec, ...] = Field(min_length=1, max_length=10_000)

    @model_validator(mode="before")
    @classmethod
    def _accept_list(cls, value: Any) -> Any:
        return {"items": value} if isinstance(value, (list, tuple)) else value


class BuiltEnvironment(BaseModel):
    """The output of an env task, as the input of a job."""

    model_config = ConfigDict(frozen=True, extra="ignore")

    path: str
    python: str
    site_packages: str
    digest: str


def _expand_shell(value: Any) -> Any:
    """Replace the field `shell` by the command that runs the script."""
    if not isinstance(value, dict) or "shell" not in value:
        return value
    script = value["shell"]
    if "argv" in value:
        raise ValueError("has argv and shell; keep one of them")
    if not isinstance(script, str) or not script.strip():
        raise ValueError("shell: expected the text of a script")
    if TEMPLATE_OPEN in script:
        raise ValueError(
            "shell: templates inside a script are refused: a value with a quote or a semicolon would "
            'become code; pass it as env: {VALUE: "{{ … }}"} and write "$VALUE" in the script'
        )
    return {name: field for name, field in value.items() if name != "shell"} | {"argv": build_script_command(script)}


class HookSpec(KindSpec):
    """A further command of a job, in the same folder and with the same environment variables."""

    argv: tuple[ProcessText, ...] = Field(min_length=1, max_length=10_000)

    @model_validator(mode="before")
    @classmethod
    def _accept_shell(cls, value: Any) -> Any:
        return _expand_shell(value)


class BeforeHookSpec(HookSpec):
    """The command before the main one, which does not run if this one fails."""

    skip_exit: int | None = Field(default=None, ge=1, le=255, strict=True)
    """With this exit code the task has succeeded, and no further part runs."""


class AfterHookSpec(HookSpec):
    """The command after the main one."""

    always: bool = Field(default=False, strict=True)
    """Whether it also runs if `before` has failed."""
    decides: bool = Field(default=False, strict=True)
    """Whether its exit code is that of the attempt, whatever the main command did."""
    timeout: PositiveDuration = timedelta(seconds=DEFAULT_AFTER_TIMEOUT_S)


class CheckpointSpec(KindSpec):
    """How a job saves its state, so that its next attempt goes on from there."""

    signal: Literal["USR1", "USR2", "INT", "TERM", "HUP"] = "USR1"
    """The signal that asks the main command to save its state."""
    grace: PositiveDuration = timedelta(minutes=1)
    """How long it may take for that once its timeout is over."""
    every: PositiveDuration | None = None
    exit: int | None = Field(default=None, ge=1, le=255, strict=True)
    """The exit code by which it asks to be continued; that is no failure."""


def _validate_target_name(value: str) -> str:
    if not is_target_name(value):
        raise ValueError(f"{value[:80]!r} is no name of a target: 1 to 64 of a-z, 0-9 and single -, without templates")
    return value


class SetupSpec(KindSpec):
    """The steps before each command of a job: lines of shell, and then modules that are loaded."""

    init: tuple[str, ...] = ()
    modules: tuple[str, ...] = ()


class JobSpec(KindSpec):
    """A command to run in the run's folder.

    `shell` becomes the `argv` that runs the script.
    `files` are written into the run's folder before the command starts. In a workflow, `environment` names an
    env task; in an order it is that task's output. A workflow may name a `program` of the targets file instead of a
    command; an order has its `argv`, and the `setup` that the file says.
    """

    argv: tuple[ProcessText, ...] = Field(min_length=1, max_length=10_000)
    """That of a program is its name, until the run is planned."""
    program: Annotated[str, StringConstraints(pattern=APPLICATION_NAME_REGEX)] | None = None
    args: tuple[ProcessText, ...] = Field(default=(), max_length=10_000)
    """The arguments of `program`."""
    env: dict[EnvName, ProcessText] = Field(default_factory=dict)
    """Plain values. A worker never resolves them, whatever they look like."""
    secrets: dict[EnvName, SecretReference] = Field(default_factory=dict)
    """The variables that the worker reads from its secrets. A workflow writes them in `env`; see `secrets.py`."""
    environment: BuiltEnvironment | None = None
    files: dict[RelativePath, str] = Field(default_factory=dict)
    before: BeforeHookSpec | None = None
    after: AfterHookSpec | None = None
    checkpoint: CheckpointSpec | None = None
    resources: ResourcesSpec = ResourcesSpec()
    inputs: tuple[RelativePath, ...] = Field(default=(), max_length=1_000)
    """Files and folders below the run's folder that it needs; `*` stands for any letters but `/`."""
    outputs: tuple[RelativePath, ...] = Field(default=(), max_length=1_000)
    """Files and folders that appear there once it has succeeded."""
    target: Annotated[str, AfterValidator(_validate_target_name)] | None = None
    """The target that it runs on; None: any worker of jobs without a target of its own."""
    options: BatchOptions = Field(default={})
    setup: SetupSpec | None = None
    code: DigestText | None = None
    """The pack of its workflow."""

    @model_validator(mode="before")
    @classmethod
    def _accept_shell(cls, value: Any) -> Any:
        named = isinstance(value, dict) and "program" in value and not {"argv", "shell"} & value.keys()
        return {**value, "argv": [value["program"]]} if named else _expand_shell(value)

    @field_validator("files", mode="before")
    @classmethod
    def _validate_distinct_files(cls, value: Any) -> Any:
        seen: dict[str, object] = {}
        for name in value if isinstance(value, dict) else ():
            if (first := seen.setdefault(normalize_path(str(name)), name)) != name:
                raise ValueError(f"{str(first)[:80]!r} and {str(name)[:80]!r} are the same file; keep one of them")
        return value

    @model_validator(mode="after")
    def _validate_single_command(self) -> Self:
        if self.program is not None and self.argv != (self.program,):
            raise ValueError("has a program and a command of its own; keep one of them")
        if self.program is None and self.args:
            raise ValueError("args belong to a program; write them into argv")
        return self

    @property
    def declares_files(self) -> bool:
        """Whether it works in a folder of its own."""
        return bool(self.inputs or self.outputs)

    @model_validator(mode="after")
    def _validate_path_limits(self) -> Self:
        if any(sum("*" in name for name in names) > _MAX_GLOB_PATTERNS for names in (self.inputs, self.outputs)):
            raise ValueError(
                f"has more than {_MAX_GLOB_PATTERNS} inputs or outputs with a *; put the files into folders"
            )
        if any(name.count("/") > _MAX_PATH_DEPTH for name in (*self.inputs, *self.outputs)):
            raise ValueError(f"has an input or output below more than {_MAX_PATH_DEPTH} folders")
        return self

    @model_validator(mode="after")
    def _validate_files_size(self) -> Self:
        if sum(len(text.encode("utf-8", "replace")) for text in self.files.values()) > MAX_FILES_BYTES:
            raise ValueError(f"files: more than {MAX_FILES_BYTES // 1024} KiB together; stage larger files")
        return self


def _validate_function_name(value: str) -> str:
    if not _FUNCTION_PATTERN.fullmatch(value):
        raise ValueError(f"{value[:80]!r} is no function such as images.thumbnail: app (a-z, 0-9, -), dot, name")
    return value


class CallSpec(KindSpec):
    """A function of a user's own worker: `app.function`, with keyword arguments.

    `once`: each attempt must start only once, so it is claimed before. Another attempt follows a lost one, unless
    `on_lost` says otherwise.
    """

    function: Annotated[str, AfterValidator(_validate_function_name)]
    args: dict[str, Json] = Field(default_factory=dict)
    once: bool = Field(default=False, strict=True)

    @property
    def app(self) -> str:
        return self.function.partition(".")[0]


class SwitchSpec(KindSpec):
    """A choice of exactly one case, without any work.

    `on`: an expression whose value, as text, is looked up in `cases`. Without it, `cases` has expressions, and the
    first true one is chosen. `default` is the case for all others; without it, a switch that fits no case fails.
    """

    on: str | None = Field(default=None, min_length=1)
    cases: dict[str, CaseName] = Field(min_length=1, max_length=1_000)
    default: CaseName | None = None


class SubWorkflowSpec(KindSpec):
    """A run of another workflow, with its parameters. In a workflow: `workflow: name` and `params` beside it."""

    name: str = Field(min_length=1, max_length=64)
    params: dict[str, Json] = Field(default_factory=dict)
    digest: str = ""
    """That of the other workflow, so that a task says something else once it is mended."""


class ApprovalSpec(KindSpec):
    """The questions to a person: fields with the same rules as parameters. The answer is the output."""

    fields: dict[str, Json] = Field(min_length=1, max_length=100)


KIND_SPECS: dict[TaskKind, type[KindSpec]] = {
    TaskKind.ENV: EnvSpec,
    TaskKind.STAGE: StageSpec,
    TaskKind.JOB: JobSpec,
    TaskKind.CALL: CallSpec,
    TaskKind.SWITCH: SwitchSpec,
    TaskKind.WORKFLOW: SubWorkflowSpec,
    TaskKind.APPROVE: ApprovalSpec,
}
"""The section of each kind; its name in a workflow is the kind."""
