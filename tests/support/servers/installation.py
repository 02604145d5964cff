"""Run Warrener's services as separate processes on private servers, as a complete fleet on one machine.

Example:
    with LocalInstallation(directory, database="postgresql") as installation:
        installation.start("scheduler", "job_submission")
        installation.kill("scheduler")  # SIGKILL
        installation.start("scheduler")
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Literal, Self

from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.process import ManagedProcess
from tests.support.servers.rabbitmq import RabbitMQNode
from tests.support.servers.serf import SerfAgent
from warrener.messages.signing import create_keys

SERVICES = ("scheduler", "env_setup", "data_staging", "job_submission", "gossip", "gateway")
WORKERS = ("env_setup", "data_staging", "job_submission")


class LocalInstallation:
    """Private servers and the services that use them, with all their files under one directory.

    With `with_serf`, each worker service gets its own Serf agent. `settings` is added to the environment of every
    service. If it includes `WARRENER_BROKER`, no private RabbitMQ node is started.

    `keeps_jobs` lets jobs outlive a stopped worker, which is restarted under the same name, as systemd would do it.
    Benchmarks turn it off, because they also run against commits that reject that setting.
    """

    def __init__(
        self,
        directory: Path,
        *,
        database: Literal["postgresql", "sqlite"] = "postgresql",
        with_serf: bool = False,
        keeps_jobs: bool = True,
        settings: Mapping[str, str] | None = None,
    ) -> None:
        self.directory = directory
        self.state = directory / "state"
        self._database, self._with_serf = database, with_serf
        self._keeps_jobs = keeps_jobs
        self._settings = dict(settings or {})
        self._processes: dict[str, ManagedProcess] = {}
        self._commands: dict[str, Sequence[str]] = {}
        self._agents: dict[str, SerfAgent] = {}
        self._servers = ExitStack()
        self.rabbitmq = RabbitMQNode(directory / "rabbitmq")
        self.postgresql = PostgreSQLServer(directory / "postgresql") if database == "postgresql" else None

    def __enter__(self) -> Self:
        self.directory.mkdir(parents=True, exist_ok=True)
        self.directory.chmod(0o755)  # The PostgreSQL user must be able to reach its data directory.
        self.state.mkdir(exist_ok=True)
        with ExitStack() as starting:
            if "WARRENER_BROKER" not in self._settings:
                starting.callback(self.rabbitmq.stop)
                self.rabbitmq.start()
            if self.postgresql:
                starting.callback(self.postgresql.stop)
                self.postgresql.start()
            if self._with_serf:
                starting.callback(self._stop_agents)
                self._start_agents()
            create_keys(self.state / "keys")
            self._servers = starting.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        try:
            for name in reversed(list(self._processes)):
                self._processes[name].stop()
        finally:
            self._servers.close()

    @property
    def store_url(self) -> str:
        return self.postgresql.url if self.postgresql else f"sqlite:///{self.state / 'warrener.db'}"

    @property
    def settings(self) -> dict[str, str]:
        """The environment variables for the clients and services of this installation."""
        return {
            "WARRENER_STATE": str(self.state),
            "WARRENER_BROKER": self.rabbitmq.url,
            "WARRENER_STORE": self.store_url,
            # The workers share one machine with all the other processes.
            "WARRENER_LOAD_THROTTLE": os.environ.get("WARRENER_LOAD_THROTTLE", "false"),
            **({"WARRENER_KEEP_JOBS": "true"} if self._keeps_jobs else {}),
            **self._settings,
        }

    def start(self, *names: str) -> None:
        """Start services without waiting for them. Use the name `SERVICE@NUMBER` for further instances of a service."""
        for name in names or SERVICES:
            service = name.partition("@")[0]
            self.run(name, [sys.executable, "-m", f"warrener_services.{service}"])

    def run(self, name: str, command: Sequence[str], **settings: str) -> None:
        """Start an arbitrary command as a named process of this installation."""
        self._commands[name] = command
        worker = name.replace("_", "-").replace("@", "-")
        own = {"WARRENER_WORKER": worker, "WARRENER_GOSSIP": self._get_gossip_url(name), **settings}
        log = self.directory / f"{name}.log"
        self._processes[name] = ManagedProcess.start(name, command, log=log, env={**self.settings, **own})

    def command(self, name: str) -> Sequence[str]:
        """Return the command with which a process was started."""
        return self._commands[name]

    def restart(self, name: str) -> None:
        """Restart a process that exited or was killed, with the same command but without its individual settings."""
        self.run(name, self._commands[name])

    def kill(self, name: str) -> None:
        """Send SIGKILL to one process only. Its children, such as job runners, survive as in a real crash."""
        process = self._processes[name]
        if process.running:
            os.kill(process.pid, signal.SIGKILL)
            process.reap()

    def signal(self, name: str, number: signal.Signals) -> None:
        """Send a signal to a process and all of its descendants."""
        self._processes[name].send_signal(number)

    def stop(self, name: str) -> None:
        self._processes[name].stop()

    def was_started(self, name: str) -> bool:
        """Return whether a process was ever started under this name."""
        return name in self._processes

    def is_running(self, name: str) -> bool:
        return self._processes[name].running

    def wait_until(self, name: str, ready: Callable[[], bool]) -> None:
        """Wait until `ready` returns true. Raise `ServerError`, with the end of the log, if the process exits first."""
        self._processes[name].wait_until(ready)

    def returncode(self, name: str) -> int | None:
        """Return the exit code of a process, or `None` if it is still running."""
        return self._processes[name].returncode

    def pid(self, name: str) -> int:
        return self._processes[name].pid

    def read_log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text(errors="replace")

    def get_agent(self, name: str) -> SerfAgent:
        """Return the Serf agent of a worker service."""
        return self._agents[name]

    def _get_gossip_url(self, name: str) -> str:
        agent = self._agents.get(name) or self._agents.get("gossip")
        return agent.rpc_url if agent else "static://"

    def _start_agents(self) -> None:
        first: SerfAgent | None = None
        for name in ("gossip", *WORKERS):
            agent = SerfAgent(
                self.directory / f"serf-{name}", f"{name.replace('_', '-')}-host", join=first.address if first else None
            )
            agent.start()
            self._agents[name] = agent
            first = first or agent

    def _stop_agents(self) -> None:
        for agent in self._agents.values():
            agent.stop()
