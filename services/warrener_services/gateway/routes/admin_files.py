"""Helpers for the routes that store new versions of the targets file and the scheduling policy."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any

from warrener.api.admin import ApplyFileRequest
from warrener.core.errors import ConflictError
from warrener.core.json_utils import dump_json
from warrener.db.queries.configuration import ConfigFileQueries
from warrener.db.rows.configuration import ConfigFileRow


def add_file_version(versions: ConfigFileQueries, name: str, request: ApplyFileRequest, now: datetime) -> ConfigFileRow:
    """Store a validated file as the next version. Raise `ConflictError` if it is not based on the latest version."""
    row, newest = ConfigFileRow(request.after + 1, dump_json(request.file), request.by, now), versions.get_latest()
    if newest is not None and (newest.version, newest.text) == (row.version, row.text):
        return newest  # This is a retry of a request whose response was lost.
    if (0 if newest is None else newest.version) != request.after:
        raise ConflictError(
            f"someone else has applied another {name} file in the meantime; review it, then apply yours again"
        )
    versions.add(row)
    return row


def get_file_view_fields(row: ConfigFileRow | None) -> dict[str, Any]:
    """Return the fields of the API view for a file version, or for version 0 if there is none."""
    if row is None:
        return {"version": 0}
    return {"version": row.version, "file": json.loads(row.text), "by": row.by, "at": row.at}
