"""Tests that shared value objects are immutable."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import is_dataclass
from importlib import import_module
from pkgutil import iter_modules
from typing import Any

from warrener import messages, scheduling
from warrener.db import base, changes, rows
from warrener.messages.base import MessageModel

MUTABLE_CLASSES = {
    "QueueTimeAssigner",
    "RunThrottle",
    "ChangeSet",
    "RunChanges",
    "TaskChanges",
    "MapTaskChanges",
    "ResultCacheChanges",
    "DriverChanges",
    "AttemptChanges",
    "BrokerMessageChanges",
    "RunCommandChanges",
    "WorkerFailureChanges",
    "LimitUsageChanges",
    "ScheduleChanges",
    "EventProcessorQueueChanges",
    "ProcessedAlerts",
    "RunRow",
    "TaskRow",
    "ConditionalTaskUpdate",
    "MapTaskRow",
    "AlertRow",
    "NotificationRow",
    "ScheduleRow",
}
"""The classes that a scheduler or an alert processor modifies in memory, usually before writing them to the store."""


def classes() -> Iterator[Any]:
    for package in (scheduling, base, changes, rows, messages):
        names = [found.name for found in iter_modules(getattr(package, "__path__", []), f"{package.__name__}.")]
        for name in (package.__name__, *names):
            yield from (
                value for value in vars(import_module(name)).values() if getattr(value, "__module__", "") == name
            )


def test_only_listed_dataclasses_are_mutable() -> None:
    changing = {cls.__name__ for cls in classes() if is_dataclass(cls) and not cls.__dataclass_params__.frozen}
    assert changing == MUTABLE_CLASSES


def test_all_messages_are_immutable() -> None:
    found = [cls for cls in classes() if isinstance(cls, type) and issubclass(cls, MessageModel)]
    assert len(found) > 20
    assert [item for item in found if not item.model_config.get("frozen")] == []
