"""New versions of the files that admins apply."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any

from warrener.api.admin import FileAsked
from warrener.core.errors import Conflict
from warrener.core.json_utils import compact
from warrener.db.rows.configuration import AdminFile, FileVersion


def add_version(versions: AdminFile, name: str, asked: FileAsked, now: datetime) -> FileVersion:
    """Let a checked file hold; raises Conflict if it does not follow the newest version."""
    row, newest = FileVersion(asked.after + 1, compact(asked.file), asked.by, now), versions.newest()
    if newest is not None and (newest.version, newest.text) == (row.version, row.text):
        return newest  # the answer to the same request was lost
    if (0 if newest is None else newest.version) != asked.after:
        raise Conflict(f"somebody else has applied another {name} file meanwhile; look at it, and apply yours again")
    versions.add(row)
    return row


def fields_of(row: FileVersion | None) -> dict[str, Any]:
    """Return a version as the fields of its view."""
    if row is None:
        return {"version": 0}
    return {"version": row.version, "file": json.loads(row.text), "by": row.by, "at": row.at}
