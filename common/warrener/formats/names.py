"""The syntax of the names that people give to workflows, projects and the like."""

from __future__ import annotations

NAME_REGEX = r"[a-z0-9](?:[a-z0-9_-]{0,62}[a-z0-9])?"
"""Matches the name of a workflow, project, user, site, target, class, app or worker. `a_b` and `a-b` are different."""
NAME_RULE = "a name must have 1 to 64 characters of a-z, 0-9, _ and -, and begin and end with a letter or digit"
