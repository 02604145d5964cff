"""Writes the table of settings, from the fields and their docstrings."""

from __future__ import annotations

import sys

from generators.base import draw, replaced
from warrener.config.reference import GROUPS, default_of, meanings, names_of

PAGE = "operating/settings.md"


def tables() -> str:
    """Return a table for each group of settings."""
    return "\n\n".join(_table(group) for group in GROUPS)


def _table(group: str) -> str:
    about = (GROUPS[group].__doc__ or "").strip()
    lines = [about, "", "| variable | default | meaning |", "|---|---|---|"]
    for name in names_of(GROUPS[group]):
        default = default_of(name)
        meaning = meanings()[name].replace("|", "\\|")
        lines.append(f"| `WARRENER_{name.upper()}` | {f'`{default}`' if default else ''} | {meaning} |")
    return "\n".join(lines)


def page(was: str) -> str:
    """Return the page with the tables made anew."""
    return replaced(was, "settings", tables())


if __name__ == "__main__":
    sys.exit(draw("settings", {PAGE: page}))
