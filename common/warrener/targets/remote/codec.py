"""Jobs and their states as JSON, and frames of JSON. Both sides have the same version of this."""

from __future__ import annotations

import json
import struct
from base64 import b64encode
from dataclasses import fields
from pathlib import Path
from typing import Any

from warrener.core.ids import AttemptRef, RunId
from warrener.targets.base import (
    AfterCommand,
    BeforeCommand,
    CheckpointConfig,
    Job,
    JobResources,
    JobStatus,
    OutputChunk,
)

FRAME_LENGTH = struct.Struct("!I")
MAX_FRAME_BYTES = 64 * 1024 * 1024
HANDSHAKE_MARKER = b"\x1ewarrener: "
"""Everything before it is what the host says to anybody who logs in."""

_PARTS = {"before": BeforeCommand, "after": AfterCommand, "checkpoint": CheckpointConfig, "resources": JobResources}


def encode_frame(payload: object) -> bytes:
    """Write a message behind its length."""
    data = json.dumps(payload).encode()
    return FRAME_LENGTH.pack(len(data)) + data


def encode_job(job: Job) -> dict[str, Any]:
    """Write a job. It has no lease there."""
    payload = {field.name: getattr(job, field.name) for field in fields(Job) if field.name != "lease_until_s"}
    return (
        payload
        | {name: dict(payload[name]) for name in ("files", "env", "secrets", "options")}
        | {"directory": str(job.directory)}
    )


def decode_job(payload: dict[str, Any]) -> Job:
    """Read a job as `encode_job` writes it."""
    parts = {name: None if payload[name] is None else kind(*payload[name]) for name, kind in _PARTS.items()}
    return Job(**{**payload, **parts, "directory": Path(payload["directory"])})


def encode_state(state: JobStatus) -> list[Any]:
    """Write the name of a state's class, and its fields."""
    payload = state if isinstance(state, tuple) else {field.name: getattr(state, field.name) for field in fields(state)}
    return [type(state).__name__, payload]


def encode_chunks(chunks: list[OutputChunk]) -> list[Any]:
    """Write pieces of output; their bytes need not be text."""
    return [(chunk.stream, b64encode(chunk.data).decode(), chunk.missing_bytes) for chunk in chunks]


def decode_ref(payload: list[Any]) -> AttemptRef:
    """Read the name of an attempt."""
    run, n, attempt = payload
    return AttemptRef(RunId(run), n, attempt)
