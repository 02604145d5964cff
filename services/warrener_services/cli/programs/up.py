"""`warrener up`: every program in one process, over the in-process broker and SQLite."""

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

from warrener.brokers import open_broker
from warrener.client.address import UP_LOCK
from warrener.client.on_asyncio import AsyncClient
from warrener.errors import InvalidSettings, Unavailable
from warrener.files.descriptors import owned
from warrener.kinds import PROGRAMS
from warrener.messages.keys import make_keys
from warrener.runtime.health import OFF
from warrener.runtime.serve import serve
from warrener.runtime.watched import watched
from warrener.settings import Settings
from warrener.worker.functions.worker import Worker
from warrener.worker.program import run_worker, site_of
from warrener_services.cli.screen import say, say_aside
from warrener_services.frameworks.performer import FrameworkPerformer
from warrener_services.frameworks.served import load_frameworks

from .apps import load_apps
from .goodbyes import without_goodbye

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
