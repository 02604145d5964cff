"""Tests that messages are immutable."""

from __future__ import annotations

from collections.abc import Iterator
from importlib import import_module
from pkgutil import iter_modules
from typing import Any

from warrener import messages, scheduling
from warrener.messages.base import MessageModel
from warrener_services.control_plane.db import base, changes, rows


def classes() -> Iterator[Any]:
    for package in (scheduling, base, changes, rows, messages):
        names = [found.name for found in iter_modules(getattr(package, "__path__", []), f"{package.__name__}.")]
        for name in (package.__name__, *names):
            yield from (
                value for value in vars(import_module(name)).values() if getattr(value, "__module__", "") == name
            )


def test_all_messages_are_immutable() -> None:
    found = [cls for cls in classes() if isinstance(cls, type) and issubclass(cls, MessageModel)]
    assert len(found) > 20
    assert [item for item in found if not item.model_config.get("frozen")] == []
