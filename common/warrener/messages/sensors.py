"""Sensor checks, with which the event processor has a worker poll a file, a URL or an external job.

A sensor check does not occupy a slot.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from warrener.formats.field_types import MessageText, SanitizeForStorage, ShortString
from warrener.formats.json_utils import Json
from warrener.messages.base import InstanceIdText, MessageBody, MessageModel, NameText
from warrener.model.ids import DEFAULT_PROJECT

MAX_SENSOR_CHECKS = 10
SENSOR_CHECK_TIMEOUT_S = 20.0
"""The timeout of a sensor check. Exceeding it counts as a failure of the checked target."""
_Location = Annotated[str, Field(max_length=2_000)]


class SensorCheck(MessageModel):
    """A request for a worker to check once on a file, a URL or an external job that a task is waiting for.

    `location` is the location of a file, a URL, or the ID of an external job. A check of type `end` kills the job
    first. `job` is the job as it was launched. `directory` and `directory_inode` identify the workflow's directory.
    """

    type: Literal["file", "http", "job", "end"]
    location: _Location
    project: NameText = DEFAULT_PROJECT
    done_marker: _Location = ""
    directory: Annotated[str, Field(max_length=4_096)] | None = None
    directory_inode: int | None = Field(default=None, ge=0, le=2**64 - 1)
    results_dir: _Location = ""
    """The directory inside it to which the workflow publishes, and which `**` does not search."""
    external_system: ShortString = ""
    job: Json = None


class SensorResult(MessageModel):
    """The result of a sensor check.

    A file or URL is `present` or `absent`, and its `fingerprint` changes whenever it is modified. An external job is
    `running`, `succeeded`, `failed` or `absent`. `down` means that the target is currently unreachable, and `rejected`
    means that this worker is not allowed to access it.
    """

    state: Literal["present", "absent", "running", "succeeded", "failed", "down", "rejected"]
    fingerprint: Annotated[MessageText, SanitizeForStorage] = ""
    message: Annotated[MessageText, SanitizeForStorage] = ""
    output: Json = None


class SensorCheckRequest(MessageBody):
    """A batch of sensor checks, sent to the inbox of one worker instance.

    It is signed like a dispatch.
    """

    kind: Literal["sensor-checks/1"] = "sensor-checks/1"
    instance_id: InstanceIdText
    token: InstanceIdText
    checks: list[SensorCheck] = Field(min_length=1, max_length=MAX_SENSOR_CHECKS)


class SensorCheckResponse(MessageBody):
    """The results of sensor checks, in request order.

    They are published with the routing key `reply.<token>`.
    """

    kind: Literal["sensor-results/1"] = "sensor-results/1"
    results: list[SensorResult] = Field(max_length=MAX_SENSOR_CHECKS)
