"""Looks: the dispatcher asks a worker for a file, a URL, or the job of a framework. They take no slot."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from warrener.core.field_types import MessageText, SanitizeForStorage, ShortString
from warrener.core.json_utils import Json
from warrener.messages.base import InstanceIdText, MessageBody, MessageModel

MAX_SENSOR_CHECKS = 10
SENSOR_CHECK_TIMEOUT_S = 20.0
"""A look that takes longer counts as a fault of its target."""
_Location = Annotated[str, Field(max_length=2_000)]


class SensorCheck(MessageModel):
    """One look. `at` is a place, or the id of a job, which `end` kills first; `job` is as it was launched."""

    what: Literal["file", "http", "job", "end"]
    at: _Location
    done: _Location = ""
    framework: ShortString = ""
    job: Json = None


class SensorResult(MessageModel):
    """The result of a look.

    A place is `there` or `absent`, and its `mark` changes when it does. A job is `running`, has `succeeded` or
    `failed`, or is `absent`. `down`: the target cannot be asked now. `refused`: this worker must not ask it.
    """

    state: Literal["there", "absent", "running", "succeeded", "failed", "down", "refused"]
    mark: Annotated[MessageText, SanitizeForStorage] = ""
    says: Annotated[MessageText, SanitizeForStorage] = ""
    output: Json = None


class SensorCheckRequest(MessageBody):
    """Looks for one life of a worker, straight into its control queue. Signed as orders are."""

    kind: Literal["ask-looks/1"] = "ask-looks/1"
    boot: InstanceIdText
    token: InstanceIdText
    looks: list[SensorCheck] = Field(min_length=1, max_length=MAX_SENSOR_CHECKS)


class SensorCheckResponse(MessageBody):
    """The answer, in the order of the looks, under `look.<worker>.<token>`."""

    kind: Literal["sightings/1"] = "sightings/1"
    sightings: list[SensorResult] = Field(max_length=MAX_SENSOR_CHECKS)
