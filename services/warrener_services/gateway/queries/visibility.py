"""Decide what the current caller may know about the resources that projects share.

Limits, pauses, fair shares and dedicated workers belong to no project, but they name owners, projects and workflows.
Administrators see all of them. Other users see those that can affect their own work.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from warrener.api.admin import LimitView
from warrener.model.users import Role
from warrener.scheduling.limits import QUOTA_PREFIX
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.schedules import build_schedule_name
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow, list_worker_suspension_keys
from warrener_services.gateway.permissions import current_access


def is_visible_name(kind: str, name: str) -> bool:
    """Return whether the caller may see the name of an `owner` or a `project`. Other kinds of names are visible."""
    caller = current_access.get().caller
    if kind == "owner":
        return caller.is_admin or caller.owns(name)
    return kind != "project" or caller.has_role(name, Role.VIEWER)


def hide_shared_error(message: str) -> str:
    """Return the error that has blocked a shared host or target only to administrators. Any task may have raised it."""
    return message if current_access.get().caller.is_admin else "administrators can see the error"


def filter_limits(tx: Transaction, views: Sequence[LimitView]) -> list[LimitView]:
    """Leave out the quotas of other owners, and the limits that only the tasks of other projects use."""
    if current_access.get().caller.is_admin:
        return [*views]
    names = _list_visible_limit_names(tx)
    return [view for view in views if view.name in names]


def _list_visible_limit_names(tx: Transaction) -> set[str]:
    keys = [count.key for count in tx.monitoring.count_ready()] + [key for key, *_ in tx.monitoring.count_in_flight()]
    retained = tx.limits.list_retained()
    visible_runs = tx.runs.load({item.run for item in retained})
    defined = (
        row.name
        for row in tx.limits.list_all()
        if not row.name.startswith(QUOTA_PREFIX) or is_visible_name("owner", row.name.removeprefix(QUOTA_PREFIX))
    )
    used = (use.name for key in keys for use in key.limits)
    return {*defined, *used, *(item.name for item in retained if item.run in visible_runs)}


def list_visible_suspensions(tx: Transaction, now: datetime) -> Sequence[SuspensionRow]:
    """Return the drains and pauses that can affect the caller's work."""
    rows = tx.suspensions.load(now).list_all()
    if not rows or current_access.get().caller.is_admin:
        return rows
    worker_keys = {key for worker in tx.workers.list_recent(now) for key in list_worker_suspension_keys(worker)}
    limits = _list_visible_limit_names(tx) if any(row.scope == "limit" for row in rows) else set()

    def is_visible(row: SuspensionRow) -> bool:
        match row.scope:
            case "worker" | "host":
                return (row.scope, row.name) in worker_keys
            case "workflow":
                names = [build_schedule_name(project, row.name) for project in tx.runs.visible_projects or ()]
                return bool(tx.monitoring.list_recent_runs(row.name, 1) or tx.schedules.load(names))
            case "limit":
                return row.name in limits
            case _:
                return is_visible_name(row.scope, row.name)

    return [*filter(is_visible, rows)]
