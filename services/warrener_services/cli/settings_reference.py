"""The groups, descriptions and formatted values of settings, for the CLI and the documentation."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Mapping
from contextlib import suppress
from datetime import timedelta
from functools import cache
from types import MappingProxyType
from typing import Any

from pydantic_core import PydanticUndefined

from warrener.config.base import ACCEPTS_FOREVER, CommonSettings
from warrener.config.settings import PLUGIN_SETTINGS, Settings
from warrener.formats.durations import format_duration_literal
from warrener.formats.redaction import redact_secrets, redact_url
from warrener.plugins import PluginError

_SECRET_SETTINGS = frozenset({"token", "broker_login", "store_login", "webhook", "oidc_client_secret"})
_URL_SETTINGS = frozenset({"broker", "store", "gossip", "gateway", "mail_servers"})
_COMPUTED_DEFAULTS = {
    "state": "~/.local/state/warrener",
    "host": "the host's name",
    "slots": "the number of CPUs, at least 2",
}


def _load_plugin_groups() -> list[type[Settings]]:
    groups = []
    for name in PLUGIN_SETTINGS.list_names():
        with suppress(PluginError):  # The plug-in's own commands report this.
            groups.append(PLUGIN_SETTINGS.load(name))
    return list(dict.fromkeys(groups))


_PLUGIN_GROUPS = _load_plugin_groups()
ALL_SETTINGS: type[Settings] = type("AllSettings", (*_PLUGIN_GROUPS, Settings), {"__module__": __name__})
"""The class that has the settings of the core and of all installed plug-ins."""
_RETENTION_SETTINGS = frozenset(
    name for name, field in ALL_SETTINGS.model_fields.items() if ACCEPTS_FOREVER in field.metadata
)

SETTING_GROUPS: Mapping[str, type[CommonSettings]] = MappingProxyType(
    {
        group.__name__.removesuffix("Settings").lower(): group
        for group in (CommonSettings, *reversed(Settings.__bases__), *_PLUGIN_GROUPS)
        if issubclass(group, CommonSettings)
    }
)
"""The settings classes, by group name."""


def list_setting_names(group: type[CommonSettings]) -> list[str]:
    """Return the names of a group's own settings, without those that it inherits."""
    return [name for name in inspect.get_annotations(group) if name in group.model_fields]


@cache
def get_descriptions() -> Mapping[str, str]:
    """Return the docstring of each setting, read from the source code and joined into one line."""
    return {
        name: description
        for group in SETTING_GROUPS.values()
        for name, description in _parse_field_docstrings(group).items()
    }


def _parse_field_docstrings(group: type[CommonSettings]) -> dict[str, str]:
    (tree,) = ast.parse(inspect.getsource(group)).body
    assert isinstance(tree, ast.ClassDef)
    found: dict[str, str] = {}
    for field, after in zip(tree.body, tree.body[1:], strict=False):
        match field, after:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(description))):
                found[name] = " ".join(description.split())
    return found


def format_default(name: str) -> str:
    """Format the default value of a setting for display."""
    return _COMPUTED_DEFAULTS.get(name) or format_value(name, ALL_SETTINGS.model_fields[name].default)


def format_value(name: str, value: Any) -> str:
    """Format a value as it would be written in an environment variable, with secrets redacted."""
    if value in (None, "", (), PydanticUndefined):
        return "forever" if name in _RETENTION_SETTINGS else ""
    if name in _SECRET_SETTINGS:
        return "(secret)"
    if isinstance(value, timedelta):
        return format_duration_literal(value.total_seconds()) if value.days else f"{value.total_seconds():g}s"
    if isinstance(value, tuple):
        return (":" if name == "stage_roots" else ",").join(format_value(name, item) for item in value)
    text = redact_secrets(str(value).lower() if isinstance(value, bool) else str(value))
    return redact_url(text) if name in _URL_SETTINGS else text
