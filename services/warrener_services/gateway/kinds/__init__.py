"""Implements the verbs of the kinds in `warrener.api.kinds`.

`routes` builds the REST routes of a kind, and `apply` applies a file. The other modules have one function for each verb
of their kinds. They register these functions when they are imported.
"""

from warrener_services.gateway.kinds import circuits, dead_letters, events, limits, runs, settings, suspensions, targets

__all__ = ["circuits", "dead_letters", "events", "limits", "runs", "settings", "suspensions", "targets"]
