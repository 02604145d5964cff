"""Encodes jobs and their states as JSON, and JSON messages as frames. Both sides run the same version of this code."""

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
    JobOutputChunk,
    JobResources,
    JobStatus,
)

FRAME_LENGTH = struct.Struct("!I")
MAX_FRAME_BYTES = 64 * 1024 * 1024
HANDSHAKE_MARKER = b"\x1ewarrener: "
"""Starts each handshake line. Anything before it is the host's login banner."""

_PARTS = {"before": BeforeCommand, "after": AfterCommand, "checkpoint": CheckpointConfig, "resources": JobResources}


def encode_frame(payload: object) -> bytes:
    """Encode a message as JSON with a length prefix."""
    data = json.dumps(payload).encode()
    return FRAME_LENGTH.pack(len(data)) + data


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
    return Job(**{**payload, **parts, "directory": Path(payload["directory"])})


def encode_state(state: JobStatus) -> list[Any]:
    """Convert a job status to its class name and its fields."""
    payload = state if isinstance(state, tuple) else {field.name: getattr(state, field.name) for field in fields(state)}
    return [type(state).__name__, payload]


def encode_chunks(chunks: list[JobOutputChunk]) -> list[Any]:
    """Convert output chunks to JSON-compatible data, using base64 because they may be binary."""
    return [(chunk.stream, b64encode(chunk.data).decode(), chunk.missing_bytes) for chunk in chunks]


def decode_ref(payload: list[Any]) -> AttemptRef:
    """Restore an attempt reference from its JSON form."""
    run, n, attempt = payload
    return AttemptRef(RunId(run), n, attempt)
