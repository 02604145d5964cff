"""Implements the verbs of the kinds in `warrener.api.kinds`.

`apply` applies a file. The other modules have one function for each verb of their kinds, which they register when they
are imported. `gateway/routes/kinds.py` turns these functions into REST routes.
"""

from warrener_services.gateway.kinds import (
    alerts,
    circuits,
    datasets,
    dead_letters,
    events,
    limits,
    pools,
    projects,
    runs,
    secrets,
    settings,
    suspensions,
    targets,
    users,
    workers,
)

__all__ = [
    "alerts",
    "circuits",
    "datasets",
    "dead_letters",
    "events",
    "limits",
    "pools",
    "projects",
    "runs",
    "secrets",
    "settings",
    "suspensions",
    "targets",
    "users",
    "workers",
]
