"""Jobs and their states as JSON, and frames of JSON. Both sides have the same version of this."""

from __future__ import annotations

import json
import struct
from base64 import b64encode
from dataclasses import fields
from pathlib import Path
from typing import Any

from warrener.core.ids import AttemptRef, RunId
from warrener.targets.base import After, Before, Checkpoint, Job, Piece, Resources, State

LENGTH = struct.Struct("!I")
MOST_BYTES = 64 * 1024 * 1024
MARK = b"\x1ewarrener: "
"""Everything before it is what the host says to anybody who logs in."""

_PARTS = {"before": Before, "after": After, "checkpoint": Checkpoint, "resources": Resources}


def frame(said: object) -> bytes:
    """Write a message behind its length."""
    data = json.dumps(said).encode()
    return LENGTH.pack(len(data)) + data


def written_job(job: Job) -> dict[str, Any]:
    """Write a job. It has no lease there."""
    said = {one.name: getattr(job, one.name) for one in fields(Job) if one.name != "lease_until_s"}
    return (
        said | {name: dict(said[name]) for name in ("files", "env", "secrets", "options")} | {"folder": str(job.folder)}
    )


def read_job(said: dict[str, Any]) -> Job:
    """Read a job as `written_job` writes it."""
    parts = {name: None if said[name] is None else kind(*said[name]) for name, kind in _PARTS.items()}
    return Job(**{**said, **parts, "folder": Path(said["folder"])})


def written_state(state: State) -> list[Any]:
    """Write the name of a state's class, and its fields."""
    said = state if isinstance(state, tuple) else {one.name: getattr(state, one.name) for one in fields(state)}
    return [type(state).__name__, said]


def written_pieces(pieces: list[Piece]) -> list[Any]:
    """Write pieces of output; their bytes need not be text."""
    return [(piece.stream, b64encode(piece.data).decode(), piece.missing) for piece in pieces]


def read_ref(said: list[Any]) -> AttemptRef:
    """Read the name of an attempt."""
    run, n, attempt = said
    return AttemptRef(RunId(run), n, attempt)
