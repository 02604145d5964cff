"""Values do not change under those who keep them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import is_dataclass
from importlib import import_module
from pkgutil import iter_modules
from typing import Any

from warrener import messages, scheduling
from warrener.db import base, rows
from warrener.messages.base import MessageModel

CHANGING = {
    "QueueTimeAssigner",
    "ChangeSet",
    "ProcessedAlerts",
    "RunRow",
    "TaskRow",
    "TaskChange",
    "MapRow",
    "AlertRow",
    "NotificationRow",
    "ScheduleRow",
    "BackfillRow",
}
"""What a scheduler or a desk writes on until the store has it."""


def classes() -> Iterator[Any]:
    for package in (scheduling, base, rows, messages):
        names = [found.name for found in iter_modules(getattr(package, "__path__", []), f"{package.__name__}.")]
        for name in (package.__name__, *names):
            yield from (one for one in vars(import_module(name)).values() if getattr(one, "__module__", "") == name)


def test_only_what_is_still_being_written_can_be_changed() -> None:
    changing = {one.__name__ for one in classes() if is_dataclass(one) and not one.__dataclass_params__.frozen}
    assert changing == CHANGING


def test_no_message_can_be_changed() -> None:
    found = [one for one in classes() if isinstance(one, type) and issubclass(one, MessageModel)]
    assert len(found) > 20
    assert [one for one in found if not one.model_config.get("frozen")] == []
