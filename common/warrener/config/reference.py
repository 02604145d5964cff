"""Settings as people read them: their groups, meanings and values."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Mapping
from datetime import timedelta
from functools import cache
from types import MappingProxyType
from typing import Any

from pydantic_core import PydanticUndefined

from warrener.config.base import OR_FOREVER, CommonSettings
from warrener.config.settings import Settings
from warrener.core.credentials import with_hidden_login
from warrener.scheduling.alerts import redacted
from warrener.scheduling.retries import duration_text

_SECRET = frozenset({"token", "broker_login", "store_login", "webhook"})
_WITH_LOGIN = frozenset({"broker", "store", "gossip", "gateway", "mail_servers"})
_COMPUTED = {"state": "~/.local/state/warrener", "host": "the host's name", "slots": "the number of CPUs, at least 2"}
_FOREVER = frozenset(name for name, field in Settings.model_fields.items() if OR_FOREVER in field.metadata)

GROUPS: Mapping[str, type[CommonSettings]] = MappingProxyType(
    {
        group.__name__.removesuffix("Settings").lower(): group
        for group in (CommonSettings, *reversed(Settings.__bases__))
    }
)
"""The groups of settings, by name."""


def names_of(group: type[CommonSettings]) -> list[str]:
    """Return the settings that a group adds to those that all programs have."""
    common = () if group is CommonSettings else CommonSettings.model_fields
    return [name for name in group.model_fields if name not in common]


@cache
def meanings() -> Mapping[str, str]:
    """Return the text below each field in the source, on one line."""
    return {name: says for group in GROUPS.values() for name, says in _said_below(group).items()}


def _said_below(group: type[CommonSettings]) -> dict[str, str]:
    (tree,) = ast.parse(inspect.getsource(group)).body
    assert isinstance(tree, ast.ClassDef)
    found: dict[str, str] = {}
    for field, after in zip(tree.body, tree.body[1:], strict=False):
        match field, after:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(says))):
                found[name] = " ".join(says.split())
    return found


def default_of(name: str) -> str:
    """Return the default of a setting, for people."""
    return _COMPUTED.get(name) or value_text(name, Settings.model_fields[name].default)


def value_text(name: str, value: Any) -> str:
    """Write a value in the form of the environment, without any secret."""
    if value in (None, "", (), PydanticUndefined):
        return "forever" if name in _FOREVER else ""
    if name in _SECRET:
        return "(secret)"
    if isinstance(value, timedelta):
        return duration_text(value.total_seconds()) if value.days else f"{value.total_seconds():g}s"
    if isinstance(value, tuple):
        return (":" if name == "stage_roots" else ",").join(value_text(name, one) for one in value)
    text = redacted(str(value).lower() if isinstance(value, bool) else str(value))
    return with_hidden_login(text) if name in _WITH_LOGIN else text
