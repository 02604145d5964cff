"""The installation for chaos campaigns: a complete fleet on virtual hosts that can lose power or network.

The hosts are:

    servers      RabbitMQ and PostgreSQL.
    db-1, db-2   PostgreSQL instead, if it is replicated.
    head-1, …    One scheduler each. The first also runs the gateway and the gossip service.
    node-1, …    One job worker and one Python worker each.

Every head and node runs a Serf agent. The driver process is on the same network, so it can reach everything
that it observes. It reaches the gateway through a Unix socket.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Literal, Self

from tests.chaos.smtp_recorder import PORT
from tests.support.servers.postgresql import PostgreSQLPair, PostgreSQLServer
from tests.support.servers.process import ManagedProcess
from tests.support.servers.rabbitmq import RABBITMQ_4, RabbitMQCluster, RabbitMQNode
from tests.support.servers.serf import SerfAgent
from tests.support.servers.virtual_hosts import VirtualHost, VirtualNetwork
from warrener.config.settings import Settings
from warrener.messages.signing import create_keys

_ROOT = str(Path(__file__).parents[2])

ReplicatedServer = Literal["broker", "database"]

SERF_PORT, SERF_RPC_PORT = 7946, 7373

FAST_SETTINGS = {
    "WARRENER_LEASE": "6s",
    "WARRENER_DISPATCH_TIMEOUT": "15s",
    "WARRENER_SHARD_LEASE": "4s",
}
"""Short timeouts, so that lost attempts are requeued within the duration of a campaign."""

MAIL_SETTINGS = {
    "WARRENER_MAIL_SERVERS": f"plain://127.0.0.1:{PORT}",
    "WARRENER_MAIL_TO": "admin@burrow.example",
    "WARRENER_ALERT_WINDOW": "2s",  # Many hosts fail at once, and the campaign waits for the email about each of them.
}
_AUXILIARY_SERVICES = ("gossip", "smtp")
_WITHOUT_HOST_ENV = ("smtp",)
"""The processes that do not get the variables from `get_host_env`."""


def _get_no_throttle_settings() -> dict[str, str]:
    """Return the settings that disable load throttling, because all virtual hosts see the load of the whole machine."""
    return {"WARRENER_LOAD_THROTTLE": "false"} if "load_throttle" in Settings.model_fields else {}


class ChaosInstallation:
    """The fleet and its hosts, with methods for injecting faults. All methods block."""

    def __init__(
        self,
        directory: Path,
        *,
        worker_hosts: int,
        scheduler_hosts: int = 2,
        slots: int = 4,
        serf: bool = True,
        replicated: ReplicatedServer | None = None,
        settings: Mapping[str, str] | None = None,
        get_host_env: Callable[[Path, str], Mapping[str, str]] = lambda _directory, _host: {},
    ) -> None:
        """Prepare the fleet. `get_host_env(directory, host_name)` returns extra variables for a host's processes."""
        self.directory = directory
        self._get_host_env = get_host_env
        self.history = directory / "history.jsonl"
        self.keys = directory / "keys"
        self.socket = directory / "gateway.sock"
        self._counts, self._slots, self._serf = (scheduler_hosts, worker_hosts), slots, serf
        self._extra_settings = _get_no_throttle_settings() | dict(settings or {})
        self._exit = ExitStack()
        self._replicated = replicated
        self.rabbitmq_cluster: RabbitMQCluster | None = None
        self.postgresql_pair: PostgreSQLPair | None = None
        self.processes: dict[str, ManagedProcess] = {}
        self._commands: dict[str, tuple[VirtualHost, list[str], dict[str, str]]] = {}
        self.agents: dict[str, SerfAgent] = {}

    def __enter__(self) -> Self:
        self.directory.mkdir(parents=True, exist_ok=True)
        self.directory.chmod(0o755)  # The PostgreSQL user must be able to reach its data directory.
        create_keys(self.keys)
        with ExitStack() as starting:
            self.hosts = starting.enter_context(VirtualNetwork())
            scheduler_hosts, worker_hosts = self._counts
            self.servers = self.hosts.add("servers")
            self.scheduler_hosts = [self.hosts.add(f"head-{n + 1}") for n in range(scheduler_hosts)]
            self.worker_hosts = [self.hosts.add(f"node-{n + 1}") for n in range(worker_hosts)]
            self.store_url = self._start_database(self.directory / "postgresql")
            self.broker_url = self._start_broker(self.directory / "rabbitmq")
            self._start_agents()
            self._start_services()
            self._exit = starting.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._exit.close()

    @property
    def settings(self) -> Settings:
        """The settings for a client of this installation."""
        return Settings.read(
            state=self.directory, keys=self.keys, listen=f"unix:{self.socket}", broker=self.broker_url,
            store=self.store_url, trust_network=True,
        )  # fmt: skip

    def _start_database(self, directory: Path) -> str:
        if self._replicated != "database":
            self.postgresql = PostgreSQLServer(directory, self.servers.location)
            self.postgresql.start()
            return self.postgresql.url
        self.postgresql, standby = (
            PostgreSQLServer(directory / name, self.hosts.add(name).location) for name in ("db-1", "db-2")
        )
        self.postgresql_pair = PostgreSQLPair(self.postgresql, standby)
        self.postgresql_pair.start()
        return self.postgresql_pair.url

    def _start_broker(self, directory: Path) -> str:
        if self._replicated != "broker":
            self.rabbitmq = RabbitMQNode(directory, location=self.servers.location)
            self.rabbitmq.start()
            return self.rabbitmq.url
        self.rabbitmq_cluster = RabbitMQCluster(directory, RABBITMQ_4, location=self.servers.location)
        self.rabbitmq_cluster.start()
        return f"{self.rabbitmq_cluster.url}?queues=quorum"

    def _start_agents(self) -> None:
        if not self._serf:
            return
        first: SerfAgent | None = None
        for host in (*self.scheduler_hosts, *self.worker_hosts):
            agent = SerfAgent(
                self.directory / f"serf-{host.name}",
                host.name,
                join=first.address if first else None,
                location=host.location,
                port=SERF_PORT,
                rpc_port=SERF_RPC_PORT,
            )
            agent.start()
            self.agents[host.name] = agent
            first = first or agent

    def _start_services(self) -> None:
        for head in self.scheduler_hosts:
            self.start(f"scheduler-{head.name}", head, "-m", "warrener_services.scheduler")
        self.start("gateway", self.scheduler_hosts[0], "-m", "warrener_services.gateway")
        if self._serf:
            self.start("smtp", self.scheduler_hosts[0], "-m", "tests.chaos.smtp_recorder", str(self.history))
            self.start("gossip", self.scheduler_hosts[0], "-m", "warrener_services.gossip", **MAIL_SETTINGS)
        for worker_host in self.worker_hosts:
            self.start(f"job-{worker_host.name}", worker_host, "-m", "warrener_services.job_submission")
            self.start(
                f"call-{worker_host.name}",
                worker_host,
                "-m",
                "warrener_services.cli",
                "serve",
                "app",
                "tests.support.load.app",
            )

    # ── Processes ────────────────────────────────────────────────────────────────────────────────────────────────

    def start(self, name: str, host: VirtualHost, *args: str, **settings: str) -> None:
        """Start a named Python process on a host, without waiting for it."""
        own = {
            "PYTHONPATH": _ROOT,
            "WARRENER_STATE": str(self.get_state_dir(host)),
            "WARRENER_KEYS": str(self.keys),
            "WARRENER_LISTEN": f"unix:{self.socket}",
            "WARRENER_BROKER": self.broker_url,
            "WARRENER_STORE": self.store_url,
            "WARRENER_TRUST_NETWORK": "true",
            "WARRENER_GOSSIP": self.agents[host.name].rpc_url if host.name in self.agents else "static://",
            "WARRENER_WORKER": name,
            "WARRENER_HOST": host.name,
            "WARRENER_SLOTS": str(self._slots),
            **self._extra_settings,
            **(self._get_host_env(self.directory, host.name) if name not in _WITHOUT_HOST_ENV else {}),
            **settings,
        }
        self._commands[name] = (host, [sys.executable, *args], own)
        self.restart(name)

    def restart(self, name: str) -> None:
        """Start a process again with its previous command and environment, unless it is running."""
        if name in self.processes and self.processes[name].running:
            return
        host, command, env = self._commands[name]
        log = self.directory / f"{name}.log"
        self.processes[name] = ManagedProcess.start(name, command, log=log, env=env, location=host.location)

    def kill(self, name: str) -> None:
        """Send SIGKILL to one process only. Its children, such as job runners, survive as in a real crash."""
        process = self.processes[name]
        if process.running:
            os.kill(process.pid, signal.SIGKILL)
            process.reap()

    def signal(self, name: str, number: signal.Signals) -> None:
        """Send a signal to one process, but not to its children."""
        with suppress(ProcessLookupError):
            os.kill(self.processes[name].pid, number)

    def get_state_dir(self, host: VirtualHost) -> Path:
        """Return the state directory of a host's services."""
        return self.directory / "hosts" / host.name

    def list_processes_on(self, host: VirtualHost) -> list[str]:
        """Return the names of all processes that belong to a host, whether or not they are running."""
        return [name for name, (where, _, _) in self._commands.items() if where is host]

    def list_services_on(self, host: VirtualHost) -> list[str]:
        """Return the names of the host's processes that handle work, which excludes gossip and the mail server."""
        return [name for name in self.list_processes_on(host) if name not in _AUXILIARY_SERVICES]

    @property
    def services(self) -> list[str]:
        return [name for name in self.processes if name not in _AUXILIARY_SERVICES]

    # ── Hosts ────────────────────────────────────────────────────────────────────────────────────────────────────

    def power_off(self, host: VirtualHost) -> None:
        """Stop a host as a power cut would. Its peers are not notified that its connections have closed."""
        host.cut()
        host.power_off()
        for name in self.list_processes_on(host):
            self.processes[name].reap()

    def power_on(self, host: VirtualHost) -> None:
        """Restart a host with its Serf agent and all of its processes."""
        host.heal()
        if host.name in self.agents:
            self.agents[host.name].start()
        for name in self.list_processes_on(host):
            self.restart(name)

    def list_job_processes(self, runs: Iterable[str] = (), *, with_suspended: bool = True) -> list[str]:
        """Describe the running processes that belong to the jobs of these runs, or of any run if none is given."""
        run_variables, found = {f"WARRENER_RUN={run}".encode() for run in runs}, []
        for entry in Path("/proc").iterdir():
            if not entry.name.isdigit():
                continue
            with suppress(OSError):
                if not with_suspended and "\nState:\tT" in (entry / "status").read_text():
                    continue
                variables = (entry / "environ").read_bytes().split(b"\0")
                matching = [variable for variable in variables if variable.startswith(b"WARRENER_RUN=")]
                if matching and (not run_variables or run_variables & set(matching)):
                    command = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
                    found.append(f"{entry.name} {matching[0].decode()} {command:.80}")
        return found
