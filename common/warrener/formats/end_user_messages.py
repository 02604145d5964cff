"""Adapts Warrener's messages for the users of applications, who have neither a terminal nor the workflow's file.

A message states a problem, and then gives advice after a semicolon or a full stop. So the parts that name a command, an
option, a setting or a template can be left out, wherever the message comes from.
"""

from __future__ import annotations

import re

_BOUNDARY_PATTERN = re.compile(r"(?=; |\. [A-Z])")
_DEVELOPER_PATTERN = re.compile(r"`|\{\{|\bwarrener [a-z]|WARRENER_|\bYAML\b|(?<!\S)--[a-z]|\bmax_items\b|'s log\b")
ASK_FOR_HELP = "ask the people who offer this application"


def remove_developer_advice(message: str) -> str:
    """Return a message without the parts that only a workflow's author or an operator can act on."""
    problem, *advice = _BOUNDARY_PATTERN.split(message)
    # The problem itself may quote a value of the user that looks like an option.
    if "{{" in problem or "`" in problem or "YAML" in problem:
        return f"something went wrong that cannot be explained here; {ASK_FOR_HELP}"
    kept = [part for part in advice if not _DEVELOPER_PATTERN.search(part)]
    return "".join([problem, *kept]) + ("" if kept == advice else f"; if you need help, {ASK_FOR_HELP}")
