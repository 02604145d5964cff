"""Reads and writes the numbered versions of the targets file and of the scheduling policy."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from warrener.formats.json_utils import Json, dump_json
from warrener_services.control_plane.db.queries.configuration import ConfigFileQueries
from warrener_services.control_plane.db.rows.configuration import ConfigFileRow
from warrener_services.gateway.kinds.base import (
    KindRequest,
)


def load_applied_file(versions: ConfigFileQueries) -> dict[str, Json]:
    """Return the latest version that someone has applied, or an empty file. The default, version 0, does not count."""
    row = versions.get_latest()
    return dict(json.loads(row.text)) if row and row.version else {}


def save_file(versions: ConfigFileQueries, file: Mapping[str, Json], request: KindRequest) -> None:
    """Store a file as the next version, unless it equals the latest. The caller must hold the journal's lock."""
    if file != load_applied_file(versions):
        versions.add(
            ConfigFileRow(versions.get_version() + 1, dump_json(file), request.by, request.gateway.clock.now())
        )


def get_file_view_fields(row: ConfigFileRow | None) -> dict[str, Any]:
    """Return the API view fields for a stored targets file or scheduling policy, or version 0 if `row` is `None`."""
    if row is None:
        return {"version": 0}
    return {"version": row.version, "file": json.loads(row.text), "by": row.by, "at": row.at}
