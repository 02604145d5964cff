"""Implements the verbs of the kinds in `warrener.api.kinds`.

`apply` applies a file. The other modules have one function for each verb of their kinds, which they register when they
are imported. `gateway/routes/kinds.py` turns these functions into REST routes.
"""

from warrener_services.gateway.kinds import (
    circuits,
    dead_letters,
    events,
    limits,
    projects,
    runs,
    secrets,
    settings,
    suspensions,
    targets,
)

__all__ = [
    "circuits",
    "dead_letters",
    "events",
    "limits",
    "projects",
    "runs",
    "secrets",
    "settings",
    "suspensions",
    "targets",
]
