"""The file work that job workers do for the result cache: in cache attempts, and on request for a dry run."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field, StringConstraints

from warrener.core.field_types import LongString, MessageText, SanitizeForStorage, ShortString
from warrener.core.json_utils import Json
from warrener.messages.base import AttemptScopedModel, MessageBody, MessageModel, NameText
from warrener.messages.dispatches import CodePackageDownloadLink

MAX_KEY_FILES, MAX_KEY_FILE_NAME_CHARS = 200, 200
"""The maximum number of input files that are separate parts of a cache key, and the maximum length of their names."""
MAX_DRY_RUN_TASKS = 20_000
"""The maximum number of tasks and items in a dry run."""
CACHE_ATTEMPT_FIELD = "cache_attempt"
"""The only field in the body of a cache attempt's dispatch. It holds a `CacheAttemptRequest`."""
TEMPORARY_FIELD = "temporary_outputs"
"""The only field in the body of a stage task that deletes or checks files. It holds a `TemporaryOutputsRequest`."""

_RequestId = Annotated[str, StringConstraints(pattern=r"^[0-9a-z]{1,32}$")]


class InputDigests(MessageModel):
    """The digests of a job's input files.

    `files` maps each path to a digest of its content. Too many files are combined by directory. `stamp` also covers
    their inodes and timestamps, so it reveals a file that was changed and then changed back.
    """

    files: dict[Annotated[str, Field(max_length=MAX_KEY_FILE_NAME_CHARS), SanitizeForStorage], ShortString] = Field(
        max_length=MAX_KEY_FILES
    )
    stamp: ShortString


class CacheAttemptRequest(MessageModel):
    """An instruction to hash a job's inputs or, if `restore` is set, to restore the outputs that this attempt has."""

    job: dict[str, Json]
    """The rendered spec of the job."""
    restore: AttemptScopedModel | None = None


class TemporaryOutputsRequest(MessageModel):
    """An instruction to delete the temporary outputs of another task of the run, or to report whether they exist."""

    n: int
    attempt: int
    """The last attempt of that task."""
    paths: list[str]
    delete: bool


class CacheProbeRequest(MessageBody):
    """A gateway's request to a job worker during a dry run. The worker changes nothing.

    With `job`, the worker hashes the inputs that the job would have if the attempts in `holders` were restored first.
    With `glob`, it lists the items of a map in the same situation. Otherwise it checks that their outputs are intact.
    The response is published with the routing key `reply.<token>`.
    """

    kind: Literal["cache-probe-request/1"] = "cache-probe-request/1"
    token: _RequestId
    probe: _RequestId
    """Stays the same when the gateway asks again for a result that was pending."""
    project: NameText
    holders: list[AttemptScopedModel] = Field(max_length=MAX_DRY_RUN_TASKS)
    """The attempts whose outputs are used."""
    task_queue: LongString = ""
    """The queue of the task, which decides on which host its absolute inputs are."""
    job: dict[str, Json] | None = None
    glob: dict[str, Json] | None = None
    """A `GlobListingSpec`."""
    temporary: list[LongString] = Field(default=[], max_length=1_000)
    """The outputs of `holders` that may be missing."""
    checks_image: bool = False
    """Whether `holders` must have run in the default image of the queue's target, as the task has no environment."""
    is_fast: bool = False
    code_address: CodePackageDownloadLink | None = None


class CacheProbeResponse(MessageBody):
    """A job worker's response to a `CacheProbeRequest`. `problem` names a missing input or a damaged output."""

    kind: Literal["cache-probe/1"] = "cache-probe/1"
    is_pending: bool = False
    """Whether the worker is still reading files, so that the gateway must ask again."""
    lacks_temporary: bool = False
    """Whether a hit would come without its temporary outputs."""
    inputs: InputDigests | None = None
    items: list[Json] | None = Field(default=None, max_length=MAX_DRY_RUN_TASKS + 1)
    problem: MessageText = ""
    is_task_error: bool = False
    """Whether `problem` would make the task fail, as a missing input does."""
