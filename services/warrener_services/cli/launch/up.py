"""`warrener up`: every program in one process, over the in-process broker and SQLite.

The end of the last `warrener up`: whether it was planned, and if not, which attempts it had in hand.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from typing import TextIO

from warrener.broker.factory import open_broker
from warrener.client.address import UP_LOCK
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettings, Unavailable
from warrener.core.kinds import PROGRAMS
from warrener.fs.safe_io import owned
from warrener.fs.site import Site
from warrener.messages.signing import make_keys
from warrener.runtime.health import OFF
from warrener.runtime.service import serve
from warrener.runtime.watchdog import watched
from warrener.worker.functions.worker import Worker
from warrener.worker.persistence.journal import left_in
from warrener.worker.startup import run_worker, site_of
from warrener_services.cli.formatting.terminal import say, say_aside
from warrener_services.cli.launch.apps import load_apps
from warrener_services.external.executor import FrameworkPerformer, load_frameworks

_SHOWN = 5


def without_goodbye(site: Site) -> list[str]:
    """Return the sentence about an `up` that was ended by force, or by one of its tasks."""
    tasks = _in_hand(site)
    if not tasks:
        return ["The last `warrener up` here ended without a goodbye; it had nothing in hand."]
    more = f" and {len(tasks) - _SHOWN} more" if len(tasks) > _SHOWN else ""
    return [
        f"The last `warrener up` here ended without a goodbye. In hand were {', '.join(tasks[:_SHOWN])}{more}.",
        "Jobs that still run go on, and all else is done again.",
        "A task that ends this process three times has failed, with the cause poison.",
    ]


def _in_hand(site: Site) -> list[str]:
    """Name the attempts that the last life of each worker left; its notes may still have those of earlier deaths."""
    names: dict[str, None] = {}
    for folder in sorted((site.root / "spool").glob("*/")):
        found = left_in(folder)
        last = max((left.life.boot for left in found), default=None)
        names.update((f"{left.life.run}/{left.what}", None) for left in found if left.life.boot == last)
    return list(names)


BROKER = "memory://"
_SERVICES = ("scheduler", "gossip", "gateway")
_WORKERS = tuple(PROGRAMS.values())
_LOOK_EVERY_S = 0.05
_GREETING_WAITS_S = 15.0


def run_together(app: Sequence[str], *, slots: int | None, state: Path | None, verbose: bool) -> int:
    """Run everything until Ctrl-C; return the exit code. Raises InvalidSettings."""
    settings = _settings(slots, state, verbose=verbose)
    apps, frameworks = load_apps(app), load_frameworks(settings)
    for name in {one.app for one in apps} & {one.name for one in frameworks}:
        raise InvalidSettings(f"WARRENER_FRAMEWORKS: {name} is also the name of an app; rename one of the two")
    with _alone(settings.state) as said_goodbye:
        if not said_goodbye:
            for line in without_goodbye(site_of(settings)):
                say_aside(line)
        make_keys(settings.keys_folder)
        return serve(
            lambda: _together(settings, apps, frameworks),
            name="warrener up",
            stop_timeout=settings.stop_timeout,
            level=settings.log,
        )


def _settings(slots: int | None, state: Path | None, *, verbose: bool = False) -> Settings:
    """Read the environment, and overrule the settings that would need servers."""
    given: dict[str, object] = {
        "broker": BROKER,
        "gossip": "static://",
        "agent": "",
        "join": "",
        "store": "",
        "worker": "",
    }
    if slots is not None:
        given["slots"] = slots
    if state is not None:
        given["state"] = state.absolute()
    for variable in ("WARRENER_BROKER", "WARRENER_STORE", "WARRENER_GOSSIP", "WARRENER_AGENT"):
        if os.environ.get(variable):
            say_aside(f"{variable} is not used here: `up` needs no servers; for a fleet there is `warrener serve`.")
    settings = Settings.read(**given)
    if verbose or "log" not in settings.model_fields_set:
        settings = settings.model_copy(update={"log": "info" if verbose else "warning"})
    if not settings.stage_roots and Path.cwd() != Path("/"):
        settings = settings.model_copy(update={"stage_roots": (Path.cwd(),)})
    return settings


@contextmanager
def _alone(state: Path) -> Iterator[bool]:
    """Hold the folder of state, and return whether the last `up` there ended as planned.

    Raises InvalidSettings if another one works there.
    """
    path = state / UP_LOCK
    try:
        state.mkdir(parents=True, exist_ok=True, mode=0o700)
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise InvalidSettings(
            f"cannot write to {state}: {error.strerror}; choose another folder with --state"
        ) from error
    with owned(descriptor), os.fdopen(descriptor, "r+", closefd=False) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            holder = file.read().strip()
            who = f" (process {holder})" if holder.isdigit() else ""
            raise InvalidSettings(
                f"another `warrener up`{who} already works in {state}; use it, stop it with Ctrl-C, or choose another"
                " folder with --state"
            ) from None
        said_goodbye = not file.read().strip()
        _write(file, f"{os.getpid()}\n")
        yield said_goodbye
        _write(file, "")


def _write(file: TextIO, text: str) -> None:
    file.seek(0)
    file.truncate()
    file.write(text)
    file.flush()


async def _together(settings: Settings, apps: Sequence[Worker], frameworks: Sequence[FrameworkPerformer]) -> None:
    """Run the programs. At the end the workers stop first, so that schedulers hear their last reports."""
    quiet = settings.model_copy(update={"health": OFF})  # all programs of a process share its health
    check_ready = partial(_check_ready, settings, len(_WORKERS) + len(apps) + len(frameworks))
    async with (
        open_broker(BROKER, name="up") as broker,  # the broker lives while programs come and go
        watched(settings, "up", "up", broker=broker, extra_checks={"services": check_ready}),
        asyncio.TaskGroup() as services,
    ):
        programs = [services.create_task(_run(name, quiet), name=name) for name in _SERVICES]
        services.create_task(_greet(settings, apps, [one.name for one in frameworks]))
        async with asyncio.TaskGroup() as workers:
            programs += [workers.create_task(_run(name, quiet), name=name) for name in _WORKERS]
            programs += [workers.create_task(app.serve(quiet), name=app.app) for app in apps]
            programs += [workers.create_task(run_worker(quiet, None, one, apps=(one.name,))) for one in frameworks]
            try:
                await asyncio.get_running_loop().create_future()
            except asyncio.CancelledError:
                if not any(program.done() for program in programs):  # otherwise one has failed, and its error is told
                    say("\nStopping; running tasks have a moment to end. Ctrl-C again ends it at once.")
                raise


async def _run(service: str, settings: Settings) -> None:
    """Run a program; each has a connection of its own to the one broker of this process."""
    await import_module(f"warrener_services.{service}.__main__").run(settings)


# ── the greeting ────────────────────────────────────────────────────────────────────────────────────────────────


async def _greet(settings: Settings, apps: Sequence[Worker], frameworks: Sequence[str]) -> None:
    """Say where the gateway listens and what to type next, once it works."""
    expected = len(_WORKERS) + len(apps) + len(frameworks)
    try:
        async with asyncio.timeout(_GREETING_WAITS_S), AsyncClient(settings.listen_url, token=settings.token) as client:
            while not await _works(client, expected):  # noqa: ASYNC110 - what is waited for lives behind a socket
                await asyncio.sleep(_LOOK_EVERY_S)
    except TimeoutError:
        say_aside("Not everything has started yet; --verbose shows what the programs say.")
    for line in greeting(settings, apps, frameworks):
        say(line)
    sys.stdout.flush()


async def _check_ready(settings: Settings, expected_workers: int) -> str:
    """Return what is not ready, or an empty string once runs can be submitted and executed."""
    async with AsyncClient(settings.listen_url, token=settings.token) as client:
        return "" if await _works(client, expected_workers) else "the gateway or a worker is not ready yet"


async def _works(client: AsyncClient, expected: int) -> bool:
    try:
        health = await client.health()
        return health.store and len(await client.workers()) >= expected
    except Unavailable:
        return False


def greeting(settings: Settings, apps: Sequence[Worker], frameworks: Sequence[str] = ()) -> list[str]:
    """Write the screen of a started `up`."""
    slots = "1 slot" if settings.slots == 1 else f"{settings.slots} slots"
    default = Settings.model_fields["state"].get_default(call_default_factory=True)
    elsewhere = settings.state not in (default, Path(os.environ.get("WARRENER_STATE", default)))
    return [
        f"Warrener {version('warrener')} is up, with {slots} for each kind of task.",
        "",
        f"  listens on  {settings.listen_url}",
        f"  keeps       {settings.state}",
        f"  stages      {' '.join(str(root) for root in settings.stage_roots) or 'no files of this host'}",
        *(f"  serves      {app.app}: {_functions(app)}" for app in apps),
        *(f"  serves      the framework {name}" for name in frameworks),
        "",
        "In another terminal:",
        "",
        *([f"  export WARRENER_STATE={shlex.quote(str(settings.state))}"] if elsewhere else []),
        "  warrener submit FILE --watch     run a workflow",
        "  warrener runs                    see what there is",
        "  warrener --help                  and what else you can do",
        "",
        "Ctrl-C stops it; accepted runs go on at the next start.",
    ]


def _functions(app: Worker) -> str:
    names = [name.partition(".")[2] for name in app.functions]
    return ", ".join(names) or "no functions yet; mark some with @worker.function"
