"""Encodes jobs and their states as JSON, and messages as frames. Both sides run the same version of this code.

A frame is a length followed by that many bytes of JSON. If the message contains `bytes` values, the JSON is followed by
a line with a random key, and then by those values, unencoded and in order. In the JSON, `{KEY: LENGTH}` stands for each
of them. The key is random so that no mapping from a workflow can be mistaken for such a value.

A long message, such as a list of 100,000 files, is sent as several frames with its `id` and a `part` each. Other
messages can pass between them, so that it does not hold up a worker's heartbeat on a slow link.
"""

from __future__ import annotations

import io
import json
import os
import struct
from collections.abc import Iterator, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any

from warrener.model.ids import AttemptRef, RunId
from warrener.targets.base import (
    AfterCommand,
    BeforeCommand,
    CheckpointConfig,
    ContainerMount,
    Job,
    JobContainer,
    JobResources,
    JobStatus,
)

FRAME_LENGTH = struct.Struct("!I")
MAX_FRAME_BYTES = 4 * 1024 * 1024
MAX_MESSAGE_BYTES = 256 * 1024 * 1024
_PART_BYTES = 1024 * 1024
HANDSHAKE_MARKER = b"\x1ewarrener: "
"""Starts each handshake line. Anything before it is the host's login banner."""

_PARTS = {"before": BeforeCommand, "after": AfterCommand, "checkpoint": CheckpointConfig, "resources": JobResources}


def encode_frame(payload: object) -> bytes:
    """Encode JSON-compatible data, which may also contain `bytes`, as a frame with its length prefix."""
    key = os.urandom(8).hex()
    attachments = list[bytes]()

    def attach(value: object) -> dict[str, int]:
        attachments.append(require_bytes(value))
        return {key: len(attachments[-1])}

    parts = [json.dumps(payload, default=attach).encode()]
    if attachments:
        parts += [f"\n{key}\n".encode(), *attachments]
    return b"".join([FRAME_LENGTH.pack(sum(map(len, parts))), *parts])


def encode_message(message: Mapping[str, Any]) -> Iterator[bytes]:
    """Yield the frames of a message, which has an `id`. Raise `OSError` if it is too long."""
    frame = encode_frame(message)
    if len(frame) <= MAX_FRAME_BYTES:
        yield frame
        return
    if len(frame) > MAX_MESSAGE_BYTES:
        raise OSError("the list of files is too long for an SSH target; pack them into archives")
    for at in range(FRAME_LENGTH.size, len(frame), _PART_BYTES):
        part = frame[at : at + _PART_BYTES]
        yield encode_frame({"id": message["id"], "part": part, "is_last": at + _PART_BYTES >= len(frame)})


def assemble_message(frame: dict[str, Any], parts: dict[int, bytearray]) -> Any:
    """Return the message that a decoded frame completes, or None. `parts` keeps the incomplete messages by ID."""
    if "part" not in frame:
        parts.pop(frame["id"], None)
        return frame
    parts.setdefault(frame["id"], bytearray()).extend(require_bytes(frame["part"]))
    if len(parts[frame["id"]]) > MAX_MESSAGE_BYTES:
        raise ValueError("the message is too long")
    return decode_frame(bytes(parts.pop(frame["id"]))) if frame["is_last"] else None


def decode_frame(frame: bytes) -> Any:
    """Decode a frame without its length prefix. Raises `ValueError` or `TypeError` if it is malformed."""
    stream = io.BytesIO(frame)
    text = stream.readline()
    key = stream.readline().decode().strip()

    def restore(value: dict[str, Any]) -> object:
        if key not in value:
            return value
        data = stream.read(value[key])
        if len(data) != value[key]:
            raise ValueError("the frame is shorter than its binary values")
        return data

    return json.loads(text, object_hook=restore if key else None)


def require_bytes(value: object) -> bytes:
    """Return a value if it is `bytes`, and raise `TypeError` otherwise."""
    if not isinstance(value, bytes):
        raise TypeError(f"expected bytes, not {type(value).__name__}")
    return value


def encode_job(job: Job) -> dict[str, Any]:
    """Convert a job to JSON-compatible data. `lease_until_s` is omitted, because remote jobs have no lease."""
    payload = {field.name: getattr(job, field.name) for field in fields(Job) if field.name != "lease_until_s"}
    return (
        payload
        | {name: dict(payload[name]) for name in ("files", "env", "secrets", "options", "config")}
        | {"directory": str(job.directory)}
    )


def decode_job(payload: dict[str, Any]) -> Job:
    """Restore a job from the output of `encode_job`."""
    parts = {name: None if payload[name] is None else kind(*payload[name]) for name, kind in _PARTS.items()}
    if payload["container"] is not None:
        container = JobContainer(*payload["container"])
        mounts = tuple(map(ContainerMount._make, container.mounts))
        parts["container"] = container._replace(mounts=mounts, resources=JobResources(*container.resources))
    return Job(**{**payload, **parts, "directory": Path(payload["directory"])})


def encode_state(state: JobStatus) -> list[Any]:
    """Convert a job status to its class name and its fields."""
    payload = state if isinstance(state, tuple) else {field.name: getattr(state, field.name) for field in fields(state)}
    return [type(state).__name__, payload]


def decode_ref(payload: list[Any]) -> AttemptRef:
    """Restore an attempt reference from its JSON form."""
    run, n, attempt = payload
    return AttemptRef(RunId(run), n, attempt)
