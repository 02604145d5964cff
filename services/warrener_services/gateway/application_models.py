"""REST models for applications, which are deployed workflows that end users may start, and for their runs."""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator, Field

from warrener.api.base import RequestModel, ResponseList, ResponseModel
from warrener.api.runs import RunProgressView
from warrener.api.workflows import ParamFile, ParamView
from warrener.core.field_types import Int64, LongString, UtcDatetime, validate_email_address
from warrener.core.json_utils import Json
from warrener.messages.base import KeyText

MAX_ATTACHMENTS = 1_000


class ApplicationView(ResponseModel):
    """An application, with what a form needs to start it."""

    name: LongString = Field(description="The name of its workflow.")
    project: LongString
    title: LongString
    description: LongString = ""
    params: ResponseList[ParamView] = Field(description="The parameters that it exposes, in the order of its form.")
    attachments: LongString = Field(default="", description="What it takes as further files. Empty if it takes none.")


class StartApplicationRequest(RequestModel):
    """A request to start a run of an application. It can set only the parameters that the application exposes."""

    params: dict[str, Json] = Field(default={}, max_length=100, description="Values of parameters other than files.")
    param_texts: dict[str, Annotated[str, Field(max_length=100_000)]] = Field(
        default={}, max_length=100, description="Further values as text, as a form has them."
    )
    param_files: dict[str, ParamFile] = Field(
        default={}, max_length=100, description="The uploaded files for the parameters of the type `file`."
    )
    attachments: list[ParamFile] = Field(
        default=[], max_length=MAX_ATTACHMENTS, description="Further uploaded files, which a sheet can name."
    )
    key: KeyText | None = Field(
        default=None, description="An idempotency key. For one user, the same key always returns the same run."
    )
    email: Annotated[str, AfterValidator(validate_email_address)] | None = Field(
        default=None, description="Only for a portal: its user's address, which is told when their runs have ended."
    )
    results_url: Annotated[str, Field(max_length=2_000, pattern=r"^https?://[!-~]+$")] | None = Field(
        default=None, description="Only for a portal: the page to which that email links. `{run}` becomes the run's ID."
    )


class ResultFileView(ResponseModel):
    """A file that a run has published. `GET /runs/{run}/files/{path}` downloads it."""

    path: LongString
    size_bytes: Int64


class ApplicationRunView(ResponseModel):
    """What the user of an application may know about a run."""

    id: LongString
    application: LongString = Field(description="The name of the application's workflow.")
    project: LongString
    owner: LongString
    state: LongString
    accepted_at: UtcDatetime
    finished_at: UtcDatetime | None = None
    params: dict[str, Json] = Field(description="The values that the user has given. A file is shown by its name.")
    progress: RunProgressView
    error: LongString = Field(default="", description="Why the run has failed, in one line.")


class ApplicationRunDetailView(ApplicationRunView):
    """A run of an application, with its results."""

    results: ResponseList[ResultFileView] = Field(description="The files that it has published.")


class ApplicationRunPage(ResponseModel):
    """A page of a user's runs of applications, newest first."""

    runs: ResponseList[ApplicationRunView]
    next: LongString | None = Field(default=None, description="Pass this value as `before` to get the next page.")
