"""Implements `warrener serve worker`, which runs the workers of several kinds in one process.

The schedulers see each kind as a separate worker, with its own name, queues and slots.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from importlib import import_module
from typing import Any

from warrener.broker.base import Broker
from warrener.broker.factory import open_broker
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.formats.validation_messages import suggest_name
from warrener.model.task_kinds import SERVICE_BY_KIND
from warrener.model.task_queues import get_app_queue
from warrener.runtime.health import OFF
from warrener.worker.functions.worker import Worker, load_apps

_KIND_PATTERN = re.compile(r"(?P<kind>[a-z0-9_-]+)(?::(?P<slots>[1-9]\d{0,4}))?")

WorkerEntryPoint = Callable[[Settings, Broker], Coroutine[Any, Any, None]]


def parse_kinds(text: str, apps: Sequence[str], default_slots: int) -> dict[str, int]:
    """Parse a `--kinds` value such as `env:2,stage,job` into the number of slots of each task queue.

    Kinds without a number, and apps that the value does not mention, get `default_slots`.

    Raises:
        InvalidSettingsError: If the value is invalid.
    """
    task_queues: dict[str, int] = {}
    for part in filter(None, (entry.strip() for entry in text.split(","))):
        match = _KIND_PATTERN.fullmatch(part)
        if match is None:
            raise InvalidSettingsError(
                f"--kinds: {part!r} is not valid; write a kind, optionally with a fixed number of slots "
                "from 1 to 99999, as in job or job:8"
            )
        kind = match["kind"]
        task_queue = get_app_queue(kind) if kind in apps else kind
        if task_queue not in SERVICE_BY_KIND and kind not in apps:
            raise InvalidSettingsError(
                f"--kinds: there is no kind {kind!r}, only {', '.join([*SERVICE_BY_KIND, *apps])}, "
                "and the apps of modules"
                f" given with --app{suggest_name(kind, [*SERVICE_BY_KIND, *apps])}"
            )
        if task_queue in task_queues:
            raise InvalidSettingsError(f"--kinds: {kind} is listed twice")
        task_queues[task_queue] = int(match["slots"] or default_slots)
    for app in apps:
        task_queues.setdefault(get_app_queue(app), default_slots)
    if not task_queues:
        raise InvalidSettingsError("--kinds: specify at least one kind, for example --kinds env,stage,job")
    return task_queues


def create_multi_kind_worker(
    kinds: str, modules: Sequence[str], default_slots: int
) -> Callable[[Settings], Awaitable[None]]:
    """Validate the options, and return a function that runs all kinds until they are drained or it is cancelled.

    That function takes the final settings, which include the address of the Serf agent and the discovered addresses.

    Raises:
        InvalidSettingsError: If an option is invalid or an app cannot be loaded.
    """
    apps = load_apps(modules)
    slots = parse_kinds(kinds, [worker.app for worker in apps], default_slots)
    entry_points = {task_queue: _get_entry_point(task_queue, apps) for task_queue in slots}

    async def run(settings: Settings) -> None:
        async with (
            open_broker(settings.broker_url, name=f"worker-{settings.worker or settings.host}") as broker,
            asyncio.TaskGroup() as workers,
        ):
            for number, (task_queue, serve) in enumerate(entry_points.items()):
                kind_settings = _derive_kind_settings(settings, task_queue, slots[task_queue], first=number == 0)
                workers.create_task(serve(kind_settings, broker), name=task_queue)

    return run


def _get_entry_point(task_queue: str, apps: Sequence[Worker]) -> WorkerEntryPoint:
    if task_queue in SERVICE_BY_KIND:
        run: WorkerEntryPoint = import_module(f"warrener_services.{SERVICE_BY_KIND[task_queue]}.__main__").run
        return run
    return next(app.serve for app in apps if task_queue == get_app_queue(app.app))


def _derive_kind_settings(settings: Settings, task_queue: str, slots: int, *, first: bool) -> Settings:
    """Return the settings for one kind, with its own worker name. Only the first kind serves the health endpoint."""
    changed: dict[str, object] = {"slots": slots}
    if settings.worker:
        kind = task_queue.replace(".", "-")
        changed["worker"] = f"{kind}-{settings.worker}"[:64].strip("-")
    if settings.health and not first:
        changed["health"] = OFF
    return settings.model_copy(update=changed)
