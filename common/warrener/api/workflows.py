"""REST models for workflows, whether they are deployed or have only been run."""

from __future__ import annotations

import unicodedata
from typing import Annotated

from pydantic import AfterValidator, Field

from warrener.api.base import AttributedRequest, RequestModel, ResponseList, ResponseModel
from warrener.api.runs import RunView
from warrener.api.schedules import ScheduleDetailView, ScheduleView
from warrener.api.status import StatusView
from warrener.formats.field_types import Int64, LongString, UtcDatetime
from warrener.formats.json_utils import Json
from warrener.messages.base import DigestText, KeyText

_MAX_FILE_NAME_BYTES = 255


class RecentRunView(ResponseModel):
    """A run in the history of its workflow."""

    id: LongString
    state: LongString
    accepted_at: UtcDatetime
    finished_at: UtcDatetime | None = None
    task_count: Int64 = Field(default=0, description="The number of tasks. It is 0 until a scheduler starts the run.")


class WorkflowView(ResponseModel):
    """A workflow that is deployed or has runs."""

    name: LongString
    deployment: ScheduleView | None = Field(default=None, description="Its deployed version and its schedule, if any.")
    status: StatusView = StatusView()
    recent_runs: ResponseList[RecentRunView] = Field(description="Its latest runs, newest first.")
    unfinished: Int64 = Field(description="The number of its unfinished runs.")
    active_run: RunView | None = Field(
        default=None, description="Its latest run with its `wait_reason`, if that was requested and it is unfinished."
    )


class WorkflowPage(ResponseModel):
    """A page of workflows, sorted by name."""

    workflows: ResponseList[WorkflowView]
    next: LongString | None = Field(default=None, description="Pass this value as `after` to get the next page.")


class ParamView(ResponseModel):
    """A parameter of a workflow. All values are given as text, in the form that `param_texts` and `-p` accept."""

    name: LongString
    type: LongString | None = Field(default=None, description="The declared type, or null for any value.")
    description: LongString = ""
    required: bool = Field(description="Whether a new run must be given a value.")
    default: LongString | None = Field(default=None, description="What a new run gets without a value, if anything.")
    is_scheduled: bool = Field(
        default=False,
        description="Whether the default comes from the schedule. It is then the value for a run that starts now.",
    )
    value: LongString | None = Field(default=None, description="The value that `source_run` was given, if any.")
    choices: ResponseList[LongString] | None = None
    min: Json = None
    max: Json = None
    pattern: LongString | None = None


class RunDefinitionView(ResponseModel):
    """One of the definitions with which a workflow has recently been run."""

    digest: LongString
    run_count: Int64
    first_at: UtcDatetime
    last_at: UtcDatetime
    last_run: LongString


class WorkflowDetailView(ResponseModel):
    """A workflow, with the definition and the parameters with which a new run would start."""

    name: LongString
    description: LongString = ""
    status: StatusView = StatusView()
    dependents: ResponseList[LongString] = Field(
        default=[], description="The deployed workflows that its data sets trigger, or that await them or its runs."
    )
    deployment: ScheduleDetailView | None = Field(
        default=None,
        description="Its versions and schedule, if it is or was deployed. The `definition` is left out.",
    )
    source_run: LongString | None = Field(
        default=None, description="The run whose definition is described. It is null for the deployed definition."
    )
    can_start: bool = Field(description="Whether there is a definition from which a run can be started.")
    definition: Json = Field(
        default=None,
        description="The definition without the paths of webhooks. "
        "One of more than 256 KiB is left out, unless the request has `large_definition`.",
    )
    code: dict[str, Json] = Field(default={}, description="The definition's field `code`, which names its upload.")
    directory: LongString | None = Field(default=None, description="The workflow's directory, if its jobs read that.")
    locked_versions: dict[str, str] = Field(
        default={}, description="The packages of the project's lock file by name, if the definition embeds that."
    )
    params: ResponseList[ParamView] = Field(default=[])
    run_definitions: ResponseList[RunDefinitionView] = Field(
        default=[], description="The definitions of its latest 100 runs, most recently used first."
    )


def _validate_file_name(name: str) -> str:
    """Return a name in the composed form that people type, which macOS does not use for files."""
    composed = unicodedata.normalize("NFC", name)
    if len(composed.encode()) > _MAX_FILE_NAME_BYTES:
        raise ValueError(f"the name takes more than {_MAX_FILE_NAME_BYTES} bytes in UTF-8; shorten it")
    return composed


_FileName = Annotated[str, Field(max_length=200, pattern=r"^\w[\w .+()-]*$"), AfterValidator(_validate_file_name)]


class ParamFile(RequestModel):
    """A file that has been uploaded to the project."""

    name: _FileName = Field(description="Its name in the run, with letters, digits, spaces and `_.+()-`.")
    digest: DigestText
    size_bytes: int = Field(ge=0, le=2**50)


class StartRunRequest(AttributedRequest):
    """A request to start a run of a workflow that is deployed or has been run before."""

    source_run: Annotated[str, Field(max_length=16)] | None = Field(
        default=None,
        description="An earlier run whose definition and project to use. "
        "The default is the deployed definition, or else that of the latest run, preferring the caller's own.",
    )
    version: Int64 | None = Field(
        default=None,
        description="The version of the deployment that the caller has seen. If there is another, nothing starts.",
    )
    params: dict[str, Json] = Field(default={}, description="Values of the workflow's parameters.")
    param_texts: dict[str, Annotated[str, Field(max_length=100_000)]] = Field(
        default={},
        max_length=1_000,
        description="Further values as text, which is parsed as for `-p NAME=VALUE`: "
        "a string is taken as it is, and any other type is YAML. A name with dots sets a key of a mapping.",
    )
    param_files: dict[str, ParamFile] = Field(
        default={}, max_length=100, description="Further parameters, which get the paths of these uploaded files."
    )
    copied_params: list[Annotated[str, Field(max_length=200)]] = Field(
        default=[],
        max_length=1_000,
        description="The parameters that get their value from the source run, unless this request gives them one.",
    )
    key: KeyText | None = Field(
        default=None, description="An idempotency key. The same key always returns the same run."
    )


class WorkflowStateView(ResponseModel):
    """What a Python workflow keeps between its runs, in `current_run().state`."""

    workflow: LongString
    value: Json = Field(default={}, description="The state, in the encoding of the results of functions.")
    run: LongString | None = Field(default=None, description="The latest run that has used it.")
