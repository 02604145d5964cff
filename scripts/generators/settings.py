"""Generate the settings reference from the settings' fields and their docstrings."""

from __future__ import annotations

from generators.base import replace_section
from warrener.config.dynamic import DYNAMIC_SETTINGS
from warrener_services.cli.settings_reference import (
    SETTING_GROUPS,
    format_default,
    get_descriptions,
    list_setting_names,
)

FILE = "reference/settings.md"
_TITLES = {"serfagent": "Serf agent", "alert": "Alerts", "externaljob": "External jobs"}


def render_tables() -> str:
    """Return a table for each group of settings."""
    return "\n\n".join(_render_table(group) for group in SETTING_GROUPS)


def _render_table(group: str) -> str:
    about = (SETTING_GROUPS[group].__doc__ or "").strip()
    title = _TITLES.get(group, group.capitalize())
    lines = [f"### {title}", "", about, "", "| key and variable | default | meaning |", "|---|---|---|"]
    for name in list_setting_names(SETTING_GROUPS[group]):
        default = format_default(name)
        meaning = get_descriptions()[name].replace("|", "\\|")
        lines.append(f"| `{name}`<br>`WARRENER_{name.upper()}` | {f'`{default}`' if default else ''} | {meaning} |")
    return "\n".join(lines)


def render_page(current: str) -> str:
    """Return the page with its generated sections updated."""
    dynamic = ", ".join(f"`{name}`" for name in sorted(DYNAMIC_SETTINGS))
    return replace_section(replace_section(current, "dynamic", f"{dynamic}."), "settings", render_tables())
