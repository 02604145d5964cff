"""Helpers for pages that are written by hand and contain generated sections."""

from __future__ import annotations

from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


def replace_section(page: str, name: str, generated: str) -> str:
    """Return the page with new text between the comments `<!-- generated: NAME -->` and `<!-- end: NAME -->`.

    Raises:
        ValueError: The page has no such section.
    """
    begin, end = f"<!-- generated: {name} -->\n", f"<!-- end: {name} -->"
    before, found_begin, rest = page.partition(begin)
    _, found_end, after = rest.partition(end)
    if not found_begin or not found_end:
        raise ValueError(f"the page has no section between {begin.strip()} and {end}")
    return f"{before}{begin}{generated.rstrip()}\n{end}{after}"
