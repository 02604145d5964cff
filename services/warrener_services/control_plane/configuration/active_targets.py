"""Loads the version of the targets file that is in effect."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, NamedTuple

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.targets_config import (
    EMPTY_TARGETS_CONFIG,
    TargetsConfig,
    parse_targets_config,
)

if TYPE_CHECKING:
    from warrener_services.control_plane.db.base import Transaction


class ActiveTargetsConfig(NamedTuple):
    """The targets file that is in effect. Version 0 means that no file has ever been applied."""

    version: int = 0
    config: TargetsConfig = EMPTY_TARGETS_CONFIG


NO_ACTIVE_TARGETS = ActiveTargetsConfig()
"""The value of a cache before the first load. The database may have defaults, which also have version 0."""


def load_active_targets(tx: Transaction, cached: ActiveTargetsConfig) -> ActiveTargetsConfig:
    """Return the current targets file, which is usually the cached one. Raise `ValueError` if it is unreadable."""
    if cached is not NO_ACTIVE_TARGETS and tx.targets.get_version() == cached.version:
        return cached
    row = tx.targets.get_effective()
    if row is None:
        return ActiveTargetsConfig()
    try:
        config = parse_targets_config(json.loads(row.text), is_applied=True)
        capacity = tx.targets.get_default().get("local_capacity", {})
        return ActiveTargetsConfig(row.version, config.model_copy(update={"local_capacity": capacity}))
    except InvalidWorkflowError as error:  # The file was written by a later release.
        raise ValueError(f"version {row.version} of the targets file cannot be read: {error}") from error
