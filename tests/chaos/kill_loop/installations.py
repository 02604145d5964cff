"""The installations for the kill loop: a fleet of separate services, or the single process of `warrener up`."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Protocol, Self

from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import ManagedProcess
from warrener.config.settings import Settings

_ROOT = str(Path(__file__).parents[3])

FAST_SETTINGS = {
    "WARRENER_SLOTS": "8",
    "WARRENER_LEASE": "6s",
    "WARRENER_DISPATCH_TIMEOUT": "15s",
    "WARRENER_SHARD_LEASE": "4s",
    "WARRENER_LOAD_THROTTLE": "false",  # Workers must not throttle themselves because of the test's own load.
}
"""Short timeouts, so that the attempts of a killed worker are requeued within the duration of the test."""


class KillableInstallation(Protocol):
    """An installation whose processes can be killed. All methods block. `settings` holds the settings for a client."""

    settings: Settings
    targets: tuple[str, ...]
    logs: Path

    def __enter__(self) -> Self: ...
    def __exit__(self, *exc_info: object) -> None: ...
    def kill(self, name: str) -> None:
        """Send SIGKILL to one process only. Its job runners survive."""
        ...

    def restart(self, name: str) -> None:
        """Restart a process without waiting for it."""
        ...


class MultiProcessInstallation:
    """One process for each service, with a private RabbitMQ node and PostgreSQL server."""

    app = (sys.executable, "-m", "warrener_services.cli", "serve", "app", "tests.support.load.app")
    targets: tuple[str, ...] = ("scheduler", "job_submission", "app", "gateway", "data_staging", "env_setup")

    def __init__(self, directory: Path, settings_env: Mapping[str, str] = FAST_SETTINGS) -> None:
        self.logs = directory
        self.fleet = LocalInstallation(
            directory, settings={**settings_env, "PYTHONPATH": _ROOT, "WARRENER_STAGE_ROOTS": str(directory)}
        )

    def __enter__(self) -> Self:
        fleet = self.fleet
        fleet.__enter__()
        self.settings = Settings.read(state=fleet.state, broker=fleet.rabbitmq.url, store=fleet.store_url)
        for name in self.targets:
            fleet.run(name, self.app if name == "app" else (sys.executable, "-m", f"warrener_services.{name}"))
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.fleet.__exit__(*exc_info)

    def kill(self, name: str) -> None:
        self.fleet.kill(name)

    def restart(self, name: str) -> None:
        self.fleet.restart(name)


class SingleProcessInstallation:
    """`warrener up`: all services in one process, with SQLite and the in-process broker."""

    targets: tuple[str, ...] = ("up",)

    def __init__(self, directory: Path, settings_env: Mapping[str, str] = FAST_SETTINGS) -> None:
        self.logs = directory
        self._state = directory / "state"
        self._environment = {**settings_env, "PYTHONPATH": _ROOT, "WARRENER_STAGE_ROOTS": str(directory)}
        self._process: ManagedProcess | None = None

    def __enter__(self) -> Self:
        self._state.mkdir(parents=True)
        self.settings = Settings.read(state=self._state, broker="memory://", store="")
        self._start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        if self._process is not None:
            self._process.stop()

    def kill(self, name: str) -> None:
        assert self._process is not None
        if self._process.running:
            os.kill(self._process.pid, signal.SIGKILL)
            self._process.reap()

    def restart(self, name: str) -> None:
        self._start()

    def _start(self, **settings: str) -> None:
        command = [sys.executable, "-m", "warrener_services.cli", "up", "--verbose", "--app", "tests.support.load.app"]
        command += ["--state", str(self._state)]
        environment = {**self._environment, **settings}
        self._process = ManagedProcess.start("up", command, log=self.logs / "up.log", env=environment)


INSTALLATIONS: dict[str, Callable[..., KillableInstallation]] = {
    "fleet": MultiProcessInstallation,
    "embedded": SingleProcessInstallation,
}
