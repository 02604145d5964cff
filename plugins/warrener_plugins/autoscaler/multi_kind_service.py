"""Implement `warrener serve worker`, which runs several kinds of workers in one process with shared slots."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from datetime import timedelta
from importlib import import_module
from random import SystemRandom
from typing import Any

from warrener.broker.base import Broker
from warrener.broker.factory import open_broker
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.core.task_kinds import SERVICE_BY_KIND
from warrener.core.task_queues import get_app_queue
from warrener.core.validation_messages import suggest_name
from warrener.runtime.health import OFF
from warrener.worker.functions.worker import Worker
from warrener_plugins.autoscaler.multi_kind_worker import MultiKindWorker
from warrener_plugins.autoscaler.queue_slot_shifting import SlotBounds
from warrener_services.cli.launch.app_loader import load_apps

DEFAULT_KINDS = "env,stage,job"
_KIND_PATTERN = re.compile(r"(?P<kind>[a-z0-9_-]+)(?::(?P<least>\d{1,6})(?:-(?P<most>\d{1,6}))?)?")

WorkerEntryPoint = Callable[[Settings, Broker, MultiKindWorker], Coroutine[Any, Any, None]]


def parse_kinds(text: str, apps: Sequence[str]) -> dict[str, SlotBounds]:
    """Parse a `--kinds` value such as `env,stage:1-4,job:2` into the slot bounds of each task queue.

    Apps that the value does not mention are added with default bounds.

    Raises:
        InvalidSettingsError: If the value is invalid.
    """
    task_queues: dict[str, SlotBounds] = {}
    for part in filter(None, (entry.strip() for entry in text.split(","))):
        match = _KIND_PATTERN.fullmatch(part)
        if match is None:
            raise InvalidSettingsError(
                f"--kinds: {part!r} is not valid; write a kind, optionally with its minimum and maximum slots: "
                "job, job:2, job:2-8"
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
        task_queues[task_queue] = _parse_bounds(match["least"], match["most"])
    task_queues |= {get_app_queue(app): SlotBounds() for app in apps if get_app_queue(app) not in task_queues}
    if not task_queues:
        raise InvalidSettingsError(f"--kinds: specify at least one kind, for example --kinds {DEFAULT_KINDS}")
    return task_queues


def _count_total_slots(settings: Settings, task_queues: Mapping[str, SlotBounds]) -> int:
    """Return the slots of the whole process: the configured number, or else at least the sum of all minimums."""
    minimum = sum(bounds.minimum for bounds in task_queues.values())
    return settings.slots if "slots" in settings.model_fields_set else max(settings.slots, minimum)


def _parse_bounds(minimum: str | None, maximum: str | None) -> SlotBounds:
    defaults = SlotBounds()
    return SlotBounds(
        defaults.minimum if minimum is None else int(minimum), defaults.maximum if maximum is None else int(maximum)
    )


def create_multi_kind_worker(
    kinds: str, app: Sequence[str], settle: timedelta, settings: Settings
) -> Callable[[Settings], Awaitable[None]]:
    """Validate the options, and return a function that runs all kinds of workers until cancelled.

    That function takes the final settings, which include the address of the Serf agent and the discovered addresses.

    Raises:
        InvalidSettingsError: If an option is invalid or an app cannot be loaded.
    """
    apps = load_apps(app)
    task_queues = parse_kinds(kinds, [worker.app for worker in apps])
    multi_worker = MultiKindWorker(
        task_queues, _count_total_slots(settings, task_queues), cooldown=settle, rng=SystemRandom()
    )
    entry_points = {task_queue: _get_entry_point(task_queue, apps) for task_queue in task_queues}

    async def run(settings: Settings) -> None:
        async with (
            open_broker(settings.broker_url, name=f"worker-{settings.worker or settings.host}") as broker,
            asyncio.TaskGroup() as workers,
        ):
            rebalancer = workers.create_task(multi_worker.run())
            async with asyncio.TaskGroup() as kind_tasks:
                for number, (task_queue, serve) in enumerate(entry_points.items()):
                    kind_settings = _derive_kind_settings(settings, task_queue, first=number == 0)
                    kind_tasks.create_task(serve(kind_settings, broker, multi_worker), name=task_queue)
            rebalancer.cancel()  # All kinds have exited because they were drained.

    return run


def _get_entry_point(task_queue: str, apps: Sequence[Worker]) -> WorkerEntryPoint:
    if task_queue in SERVICE_BY_KIND:
        run: WorkerEntryPoint = import_module(f"warrener_services.{SERVICE_BY_KIND[task_queue]}.__main__").run
        return run
    return next(app.serve for app in apps if task_queue == get_app_queue(app.app))


def _derive_kind_settings(settings: Settings, task_queue: str, *, first: bool) -> Settings:
    """Return the settings for one kind, with its own worker name. Only the first kind serves the health endpoint."""
    changed: dict[str, object] = {}
    if settings.worker:
        kind = task_queue.replace(".", "-")
        changed["worker"] = f"{kind}-{settings.worker}"[:64].strip("-")
    if settings.health and not first:
        changed["health"] = OFF
    return settings.model_copy(update=changed)
