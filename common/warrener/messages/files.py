"""How messages and task rows refer to files, and what a worker finds out about a job's inputs."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Annotated, Final, Literal, NamedTuple

from pydantic import Field, StringConstraints

from warrener.formats.field_types import (
    MAX_INT32,
    MAX_TOUCH_PATTERNS,
    LongString,
    MessageText,
    SanitizeForStorage,
    ShortString,
)
from warrener.formats.json_utils import Json
from warrener.messages.base import DigestText, MessageModel, RunIdText
from warrener.scheduling.wait_state import ExaminedInputs

MAX_KEY_FILES = 100
MAX_KEY_FILE_NAME_CHARS = 200
"""The maximum number of inputs that the reason for a cache miss can name, and the maximum length of their names."""
MAX_LAYERS = 4_000
"""The maximum number of manifests in one dispatch. More are first combined by a `MergeRequest`."""
MAX_MISSING_TASKS = 5_000
MAX_COPIED_BYTES = 2**53 - 1
MAX_PLANNED_PATHS = 2_000
MAX_QUERIES = 200
"""The maximum number of `InputQuery` objects in one message."""
MAX_TRACE_CHARS = 4_000
"""A job whose trace would be longer has none, and its inputs are examined in full."""
MAX_KNOWN_INPUTS = 16
"""The maximum number of `Dispatch.known_inputs`. A job with more results is examined before its dispatch."""

RUN_FILE_REQUEST_KIND: Final = "run-file-request/2"
"""The kind of a `RunFileRequest`, for workers that import its module only when they get one."""
FILES_FIELD: Final = "files_request"
"""The field in the body of a dispatch that holds a `FilesRequest`, instead of a job or files to stage."""

LayerTask = Annotated[int, Field(ge=-MAX_INT32, le=MAX_INT32)]
"""The number of a task. Negative numbers mark layers that no single task has produced."""
UnixTime = Annotated[float, Field(ge=-1e12, le=1e12, allow_inf_nan=False)]
ShortDigest = Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{0,32}$")]
_OPTIONAL_DIGEST_PATTERN = re.compile(r"^(?:[0-9a-f]{64})?$")
TraceText = Annotated[str, StringConstraints(max_length=MAX_TRACE_CHARS, pattern=r"^[ -~]*$")]
_OptionalDigest = Annotated[str, StringConstraints(pattern=_OPTIONAL_DIGEST_PATTERN.pattern)]


class Layer(NamedTuple):
    """The outputs of an upstream task, or of several. `is_direct` says whether the reader has an edge from it."""

    task: LayerTask
    manifest: DigestText
    is_direct: bool = False


def hash_layers(layers: Iterable[Layer]) -> str:
    """Return a digest of the files that a job's layers offer it. The numbers of their tasks do not count."""
    text = " ".join([f"{layer.manifest}{layer.is_direct:d}" for layer in layers])
    return hashlib.sha256(text.encode()).hexdigest()[:32]


_MAX_WRITTEN_LENGTH = 10_000
_MIN_STORED_FIELDS = 4
MAX_FOUND_LENGTH = 400_000


class TaskFiles(NamedTuple):
    """What a successful attempt has written and read.

    Attributes:
        outputs: The digest of the manifest of its outputs. It is empty if there are none.
        output_digest: The `content_digest` of that manifest.
        inputs: The digest of the manifest of its inputs. It is empty if there are none.
        input_digest: The `InputDigests.digest` of what the job got.
        written: The first paths that a function has written in the workflow's directory, one on each line.
        found: Those of its optional outputs and the files of its splits that exist, one on each line.
        left: For a cached function, the digest of the files that it has left in the project and of its outputs.
        touched_by: The run in which `--touch` has accepted these outputs, if the job has not computed them.
        unclear_input: An input that either a function or somebody else has changed while it ran.
        values_digest: Covers only the variables and the URLs in `input_digest`, if there are any.
    """

    outputs: _OptionalDigest = ""
    output_digest: ShortDigest = ""
    inputs: _OptionalDigest = ""
    input_digest: ShortDigest = ""
    written: Annotated[str, Field(max_length=_MAX_WRITTEN_LENGTH)] = ""
    found: Annotated[str, Field(max_length=MAX_FOUND_LENGTH)] = ""
    left: ShortDigest = ""
    touched_by: RunIdText | Literal[""] = ""
    unclear_input: Annotated[str, Field(max_length=MAX_KEY_FILE_NAME_CHARS), SanitizeForStorage] = ""
    values_digest: ShortDigest = ""

    def matches_project(self, project_outputs: str | None) -> bool:
        """Return whether the project still has what the attempt has left there. See `InputDigests`."""
        return project_outputs == self.left if self.left else project_outputs in (None, self.output_digest)

    @property
    def expected(self) -> TaskFiles:
        """The part of this that a query needs as `expected`."""
        return TaskFiles(input_digest=self.input_digest, output_digest=self.output_digest, left=self.left)

    @property
    def found_paths(self) -> list[str]:
        """The lines of `found`."""
        return self.found.split("\n") if self.found else []

    @property
    def text(self) -> str:
        """The form in which the database keeps this."""
        fields = [*self]
        while len(fields) > _MIN_STORED_FIELDS and not fields[-1]:
            fields.pop()
        return json.dumps(fields, separators=(",", ":"))


@lru_cache(maxsize=4096)
def parse_task_files(text: str | None) -> TaskFiles:
    """Parse the `files` column of a task or a cache entry. A corrupt value refers to a manifest that no store has."""
    try:
        files = TaskFiles(*json.loads(text)) if text else TaskFiles()
        if all(isinstance(value, str) for value in files) and _OPTIONAL_DIGEST_PATTERN.fullmatch(files.outputs):
            return files
    except (ValueError, TypeError):
        pass
    return TaskFiles(UNKNOWN_MANIFEST)


UNKNOWN_MANIFEST: Final = "0" * 64
"""Stands for a manifest that has to be created again. A worker reports it as missing."""


class TouchRequest(MessageModel):
    """Tells a worker to accept the existing outputs of a job, and not to start it. See `touched_outputs`."""

    is_named: bool
    """Whether the user has allowed that for this job. Otherwise it fails."""
    results_dir: LongString
    """The directory into which the workflow publishes."""
    published: tuple[LongString, ...] = Field(default=(), max_length=MAX_TOUCH_PATTERNS)
    """The patterns of what it publishes there."""
    rewritten: tuple[LongString, ...] = Field(default=(), max_length=MAX_TOUCH_PATTERNS)
    """The patterns of the job's files that later tasks write again."""
    time_s: UnixTime | None = None
    """When the job's last result was stored, if it has one."""
    files: TaskFiles = TaskFiles()
    output: Json = None


class InputDigests(MessageModel):
    """The answer to an `InputQuery`, or the reason why there is none."""

    n: LayerTask
    digest: ShortDigest = ""
    """Covers all files, programs and inherited variables that the job uses."""
    parts: dict[Annotated[str, Field(max_length=MAX_KEY_FILE_NAME_CHARS), SanitizeForStorage], ShortString] = Field(
        default={}, max_length=MAX_KEY_FILES
    )
    """A digest for each of those, by name. Too many files are combined by directory."""
    project_outputs: ShortDigest | None = None
    """For a job that leaves files in the workflow's directory, the present `left`, or else `output_digest`."""
    trace: TraceText = ""
    """What the worker has looked at, if it can check that again without the job. See `input_traces`."""
    layers_digest: ShortDigest = ""
    """The result of `hash_layers` for the layers that the job had."""
    is_outdated: bool = False
    """For a `TraceQuery`, whether that no longer holds. The inputs may be the same nevertheless."""
    copied_bytes: int = Field(default=0, ge=0, le=MAX_COPIED_BYTES)
    """How much would be copied into the job's private directory."""
    size_bytes: int | None = Field(default=None, ge=0, le=MAX_COPIED_BYTES)
    """For a `TotalSizeQuery`, the size of all files that the job's `inputs` select."""
    missing: list[LayerTask] = Field(default=[], max_length=MAX_MISSING_TASKS)
    """The upstream tasks whose manifests are missing."""
    change: MessageText | None = None
    """For a `ComparingQuery`, what has changed since the task read its inputs. It is empty if nothing has."""
    doubt: MessageText = ""
    """A change that may or may not outdate an uncached task: one to its software, or to a file that is not declared."""
    problem: MessageText = ""
    is_task_error: bool = False
    """Whether `problem` would make the job fail, as a missing input does."""

    def to_examined(self) -> ExaminedInputs:
        """Return what decides whether the job reuses a result."""
        change = self.change or ""
        return ExaminedInputs(self.digest, self.parts, self.project_outputs, change, self.trace, self.layers_digest)

    def matches(self, files: TaskFiles) -> bool:
        """Return whether these are the inputs of a finished job, whose outputs are still as it has left them."""
        return bool(self.digest) and self.digest == files.input_digest and files.matches_project(self.project_outputs)
