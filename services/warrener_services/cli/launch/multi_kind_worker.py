"""`warrener serve worker`: several kinds in one process, on one budget of slots."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import timedelta
from importlib import import_module
from random import SystemRandom

from warrener.broker.base import Broker
from warrener.broker.factory import open_broker
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettings
from warrener.core.kinds import PROGRAMS
from warrener.core.task_queues import of_app
from warrener.core.validation import meant
from warrener.runtime.health import OFF
from warrener.scheduling.fleet.slot_shifting import SlotBounds
from warrener.worker.functions.worker import Worker
from warrener.worker.multi_kind import Several
from warrener_services.cli.launch.apps import load_apps

DEFAULT = "env,stage,job"
_KIND = re.compile(r"(?P<kind>[a-z0-9-]+)(?::(?P<least>\d{1,6})(?:-(?P<most>\d{1,6}))?)?")

Run = Callable[[Settings, Broker, Several], Awaitable[None]]


def read_kinds(text: str, apps: Sequence[str]) -> dict[str, SlotBounds]:
    """Read `env,stage:1-4,job:2` and the lanes of apps; raises InvalidSettings."""
    lanes: dict[str, SlotBounds] = {}
    for part in filter(None, (word.strip() for word in text.split(","))):
        match = _KIND.fullmatch(part)
        if match is None:
            raise InvalidSettings(
                f"--kinds: {part!r} is no kind; write a kind, with its least and most slots if wanted:"
                " job, job:2, job:2-8"
            )
        kind = match["kind"]
        lane = of_app(kind) if kind in apps else kind
        if lane not in PROGRAMS and kind not in apps:
            raise InvalidSettings(
                f"--kinds: there is no kind {kind!r}, only {', '.join([*PROGRAMS, *apps])}, and the apps of modules"
                f" given with --app{meant(kind, [*PROGRAMS, *apps])}"
            )
        if lane in lanes:
            raise InvalidSettings(f"--kinds: {kind} is there twice")
        lanes[lane] = _bounds(match["least"], match["most"])
    lanes |= {of_app(app): SlotBounds() for app in apps if of_app(app) not in lanes}
    if not lanes:
        raise InvalidSettings(f"--kinds: name a kind at least, for example --kinds {DEFAULT}")
    return lanes


def _slots(settings: Settings, lanes: Mapping[str, SlotBounds]) -> int:
    """Return the slots of the whole process: the set number, or enough for every kind."""
    least = sum(bounds.least for bounds in lanes.values())
    return settings.slots if "slots" in settings.model_fields_set else max(settings.slots, least)


def _bounds(least: str | None, most: str | None) -> SlotBounds:
    usual = SlotBounds()
    return SlotBounds(usual.least if least is None else int(least), usual.most if most is None else int(most))


def make_worker(kinds: str, app: Sequence[str], settle: timedelta, settings: Settings) -> Callable[[], Awaitable[None]]:
    """Check everything, and return the function that runs the kinds until cancelled. Raises InvalidSettings."""
    apps = load_apps(app)
    lanes = read_kinds(kinds, [one.app for one in apps])
    several = Several(lanes, _slots(settings, lanes), settle=settle, rng=SystemRandom())
    runs = {lane: _run_of(lane, apps) for lane in lanes}

    async def run() -> None:
        async with (
            open_broker(settings.broker, name=f"worker-{settings.worker or settings.host}") as broker,
            asyncio.TaskGroup() as workers,
        ):
            dividing = workers.create_task(several.run(broker))
            async with asyncio.TaskGroup() as kinds_of_work:
                for number, (lane, serve) in enumerate(runs.items()):
                    own = _named(settings, lane, first=number == 0)
                    kinds_of_work.create_task(_run(serve, own, broker, several), name=lane)
            dividing.cancel()  # all have ended, because they were drained

    return run


async def _run(serve: Run, settings: Settings, broker: Broker, several: Several) -> None:
    await serve(settings, broker, several)


def _run_of(lane: str, apps: Sequence[Worker]) -> Run:
    if lane in PROGRAMS:
        run: Run = import_module(f"warrener_services.{PROGRAMS[lane]}.__main__").run
        return run
    return next(app.serve for app in apps if lane == of_app(app.app))


def _named(settings: Settings, lane: str, *, first: bool) -> Settings:
    """Give each kind a worker's name of its own; the address of the program's health belongs to the first."""
    changed: dict[str, object] = {}
    if settings.worker:
        kind = lane.replace(".", "-")
        changed["worker"] = f"{kind}-{settings.worker}"[:64].strip("-")
    if settings.health and not first:
        changed["health"] = OFF
    return settings.model_copy(update=changed)
