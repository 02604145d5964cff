"""Private RabbitMQ nodes and clusters. They have no plugins, their own directories and their own epmd.

A node runs either the system's RabbitMQ release, or one from conda-forge that `scripts/setup` has installed.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Self

from tests.support.servers.process import (
    LOOPBACK,
    ManagedProcess,
    NetworkLocation,
    ServerError,
    find_free_port,
    find_program,
    is_listening,
    run_command,
)

if TYPE_CHECKING:
    from tests.support.mail_server import CertificateAuthority

USER = "warrener"
PASSWORD = "rabbits"
# Debian's wrapper scripts on the PATH insist on a fixed user and directory.
_SEARCH_DIRS = [Path("/usr/lib/rabbitmq/bin")]
_PROTOCOL_HEADER = b"AMQP\x00\x00\x09\x01"
_INSTALL_DIR = Path(__file__).parents[3] / ".warrener"


@dataclass(frozen=True, slots=True)
class RabbitMQRelease:
    """A RabbitMQ release. `component` is its name in `scripts/setup`, or `None` for the system's release."""

    component: str | None = None

    def get_skip_reason(self) -> str:
        """Return why this release cannot be used on this machine, or an empty string if it can."""
        if self.component is None or (_INSTALL_DIR / self.component / ".complete").exists():
            return ""
        return f"this RabbitMQ release is not installed; with micromamba, run: scripts/setup {self.component}"

    def find_program(self, name: str) -> Path:
        """Return the path of one of this release's scripts."""
        if self.component is None:
            return find_program(name, package="rabbitmq-server", search_dirs=_SEARCH_DIRS)
        return _INSTALL_DIR / self.component / "lib/rabbitmq/sbin" / name

    def build_environment(self) -> dict[str, str]:
        """Return the variables with which the scripts find the Erlang of this release."""
        if self.component is None:
            return {}
        return {"PATH": f"{_INSTALL_DIR / self.component / 'bin'}{os.pathsep}{os.environ['PATH']}"}


INSTALLED = RabbitMQRelease()
RABBITMQ_3 = RabbitMQRelease("rabbitmq3")
RABBITMQ_4 = RabbitMQRelease("rabbitmq4")


class RabbitMQNode:
    """A RabbitMQ node that can be frozen, killed or stopped, and restarted with the same data."""

    def __init__(
        self,
        directory: Path,
        release: RabbitMQRelease = INSTALLED,
        *,
        location: NetworkLocation = LOOPBACK,
        cluster: RabbitMQCluster | None = None,
        extra_config: str = "",
    ) -> None:
        """Prepare a node. `extra_config` holds additional lines for rabbitmq.conf, which override the defaults."""
        self.directory, self.location, self._extra_config = directory, location, extra_config
        self.release = release
        self.port = find_free_port()
        self.name = f"warrener{self.port}@localhost"
        self._cluster = cluster
        self._epmd_port = cluster.epmd_port if cluster else find_free_port()
        self._dist_port = find_free_port()
        self._node: ManagedProcess | None = None
        self._epmd: ManagedProcess | None = None
        self._vhosts_made = 0

    @property
    def url(self) -> str:
        return f"amqp://{USER}:{PASSWORD}@{self.location.address}:{self.port}/"

    @property
    def pid(self) -> int:
        """The process ID of the wrapper script. The server is its child."""
        return self._get_process().pid

    def start(self) -> None:
        self.start_nowait()
        self.wait()

    def start_nowait(self) -> None:
        """Start the node without waiting for it to become ready."""
        server = self._command("rabbitmq-server")
        self._write_configuration()
        if self._cluster is None and (self._epmd is None or not self._epmd.running):
            self._epmd = start_epmd(self.directory, self._epmd_port, self.location)
        log = self.directory / "rabbitmq.log"
        self._node = ManagedProcess.start(
            "RabbitMQ", server, log=log, env=self._environment(), cwd=self.directory, location=self.location
        )

    def wait(self) -> None:
        """Wait until the node accepts AMQP connections."""
        where = self.location.address
        self._get_process().wait_until(
            lambda: is_listening(self.port, probe=_PROTOCOL_HEADER, address=where), timeout_s=90.0
        )

    def stop(self) -> None:
        if self._node is not None and self._node.running:
            # Signal the Erlang VM directly, so that it shuts down gracefully. Its shell wrapper would only wait.
            self._node.thaw()
            self._node.send_signal(signal.SIGTERM)
            self._node.stop(grace_s=20.0)
        self._stop_epmd()

    def kill(self) -> None:
        """Kill the node as a power cut would. `start` then recovers from the data on disk."""
        if self._node is not None:
            self._node.kill()
        self._stop_epmd()

    def pause(self) -> None:
        """Freeze the node. Connections stay open but get no response."""
        self._get_process().freeze()

    def unpause(self) -> None:
        """Resume a frozen node."""
        self._get_process().thaw()

    def ctl(self, *args: str) -> str:
        """Run rabbitmqctl on this node and return its output. This takes about a second."""
        command = self.location.wrap_command(self._command("rabbitmqctl", "-q", *args))
        env = {**os.environ, **self._environment()}
        return run_command(command, description=f"rabbitmqctl {' '.join(args)}", env=env, cwd=self.directory)

    def evaluate(self, expressions: str) -> None:
        """Evaluate Erlang expressions on this node. Unlike rabbitmqctl, `erl_call` starts no Erlang VM of its own."""
        program = find_program("erl_call", package="erlang-base")
        address = f"{self.location.address}:{self._dist_port}"
        command = self.location.wrap_command([program, "-address", address, "-r", "-e"])
        done = subprocess.run(
            command,
            input=f"{expressions}\n",
            env=os.environ | {"HOME": str(self.directory)},
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )
        if not done.stdout.startswith("{ok,"):
            raise ServerError(f"RabbitMQ could not evaluate {expressions}: {done.stdout}{done.stderr}")

    def create_vhost(self) -> str:
        """Return the URL of an empty virtual host."""
        self._vhosts_made += 1
        name = f"t{self._vhosts_made}"
        self.evaluate(
            f'rabbit_vhost:add(<<"{name}">>, <<"tests">>), rabbit_auth_backend_internal:set_permissions('
            f'<<"{USER}">>, <<"{name}">>, <<".*">>, <<".*">>, <<".*">>, <<"tests">>).'
        )
        return self.url + name

    def add_user(self, url: str, name: str, *, configure: str, write: str, read: str) -> str:
        """Create a user with these permissions in the virtual host of `url`, and return the URL for that user."""
        vhost = url.rpartition("/")[2] or "/"
        allowed = ", ".join(f'<<"{item}">>'.replace("\\", "\\\\") for item in (configure, write, read))
        self.evaluate(
            f'begin rabbit_auth_backend_internal:add_user(<<"{name}">>, <<"{PASSWORD}">>, <<"tests">>),'
            f' rabbit_auth_backend_internal:set_permissions(<<"{name}">>, <<"{vhost}">>, {allowed}, <<"tests">>) end.',
        )
        return url.replace(f"//{USER}:", f"//{name}:")

    @contextmanager
    def import_users(self, definitions: str) -> Iterator[None]:
        """Import definitions in JSON. Delete their users on exit, because all virtual hosts share the user names."""
        (self.directory / "definitions.json").write_text(definitions)
        read = f'{{ok, Text}} = file:read_file("{self.directory}/definitions.json")'
        self.evaluate(f"{read}, ok = rabbit_definitions:import_raw(Text).")  # `import_definitions` may not wait.
        try:
            yield
        finally:
            names = ",".join(f'<<"{user["name"]}">>' for user in json.loads(definitions)["users"])
            self.evaluate(f'[rabbit_auth_backend_internal:delete_user(U, <<"tests">>) || U <- [{names}]].')

    def _get_process(self) -> ManagedProcess:
        if self._node is None:
            raise ServerError("this RabbitMQ node has not been started")
        return self._node

    def _stop_epmd(self) -> None:
        if self._epmd is not None:
            self._epmd.kill()

    def _command(self, program: str, *args: str) -> list[str]:
        """Return the command that runs one of the executables of this RabbitMQ release."""
        return [str(self.release.find_program(program)), *args]

    def _write_configuration(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        (self.directory / "plugins").write_text("[].\n")
        (self.directory / "rabbitmq.conf").write_text(
            f"listeners.tcp.1 = {self.location.address}:{self.port}\n"
            f"default_user = {USER}\n"
            f"default_pass = {PASSWORD}\n"
            "log.console = true\n"
            "log.console.level = info\n"
            "log.file = false\n"
            "vm_memory_high_watermark.absolute = 800MB\n"
            f"{self._cluster.configuration() if self._cluster else ''}"
            f"{self._extra_config}"
        )

    def _environment(self) -> dict[str, str]:
        home = self.directory
        return {
            **self.release.build_environment(),
            "HOME": str(home),  # The Erlang cookie is stored here.
            "ERL_EPMD_PORT": str(self._epmd_port),
            "ERL_EPMD_ADDRESS": self.location.address,
            "RABBITMQ_NODENAME": self.name,
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 1:1" if self._cluster else "",
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_NODE_IP_ADDRESS": self.location.address,
            "RABBITMQ_DIST_PORT": str(self._dist_port),
            "RABBITMQ_MNESIA_BASE": str(home / "data"),
            "RABBITMQ_LOG_BASE": str(home / "logs"),
            "RABBITMQ_PID_FILE": str(home / "pid"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins"),
            "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
            "RABBITMQ_ADVANCED_CONFIG_FILE": str(home / "advanced.config"),
            "RABBITMQ_CONF_ENV_FILE": str(home / "environment.conf"),
            "RABBITMQ_GENERATED_CONFIG_DIR": str(home / "generated"),
            "RABBITMQ_SCHEMA_DIR": str(home / "schema"),
        }


@dataclass(frozen=True, slots=True)
class TlsListener:
    """A node's port for TLS, and the authority that issues its certificate."""

    port: int
    authority: CertificateAuthority


def build_tls_config(port: int, certificate: Path) -> str:
    """Return the lines of rabbitmq.conf for a TLS listener. The certificate's file must also contain its key."""
    return (
        f"listeners.ssl.1 = {LOOPBACK.address}:{port}\n"
        f"ssl_options.certfile = {certificate}\n"
        f"ssl_options.keyfile = {certificate}\n"
    )


def start_epmd(directory: Path, port: int, location: NetworkLocation = LOOPBACK) -> ManagedProcess:
    """Start the Erlang port mapper in the foreground. The one that Erlang starts automatically outlives its node."""
    epmd = find_program("epmd", package="erlang-base")
    command = [epmd, "-port", str(port), "-address", location.address]
    process = ManagedProcess.start("epmd", command, log=directory / "epmd.log", location=location)
    process.wait_until(lambda: is_listening(port, address=location.address))
    return process


class RabbitMQCluster:
    """A RabbitMQ cluster on this machine. Use it as `with RabbitMQCluster(directory, RABBITMQ_4) as cluster`."""

    def __init__(
        self, directory: Path, release: RabbitMQRelease, *, size: int = 3, location: NetworkLocation = LOOPBACK
    ) -> None:
        self.directory, self.location = directory, location
        self.epmd_port = find_free_port()
        self._epmd: ManagedProcess | None = None
        self.nodes: Sequence[RabbitMQNode] = [
            RabbitMQNode(directory / f"node{number}", release, location=location, cluster=self)
            for number in range(size)
        ]

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.stop()

    @property
    def url(self) -> str:
        """A URL with the addresses of all nodes, in the format of `WARRENER_BROKER`."""
        first, *others = (f"{self.location.address}:{node.port}" for node in self.nodes)
        return f"amqp://{USER}:{PASSWORD}@{','.join([first, *others])}/"

    def start(self) -> None:
        """Start all nodes, and wait until they have formed a cluster."""
        self.directory.mkdir(parents=True, exist_ok=True)
        self._epmd = start_epmd(self.directory, self.epmd_port, self.location)
        try:
            for node in self.nodes:
                self._share_cookie(node)
                node.start_nowait()
            for node in self.nodes:
                node.wait()
            self.wait_for_all_nodes()
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        """Kill all nodes. Their data is no longer needed, so a graceful shutdown is unnecessary."""
        for node in self.nodes:
            node.kill()
        if self._epmd is not None:
            self._epmd.kill()

    def wait_for_all_nodes(self) -> None:
        """Wait until every node is running and sees all the others."""
        first = self.nodes[0]
        for node in self.nodes:
            node.ctl("await_online_nodes", str(len(self.nodes)), "--timeout", "60")
        first.ctl("await_startup")

    def find_leader(self, queue: str) -> RabbitMQNode:
        """Return the node that leads a quorum queue of the default virtual host."""
        lines = self.nodes[0].ctl("list_queues", "name", "leader").splitlines()
        return next(node for node in self.nodes if f"{queue}\t{node.name}" in lines)

    def configuration(self) -> str:
        """Return the lines of rabbitmq.conf that make a node join this cluster."""
        return "cluster_partition_handling = pause_minority\nnet_ticktime = 10\n" + "".join(
            f"cluster_formation.classic_config.nodes.{number} = {node.name}\n"
            for number, node in enumerate(self.nodes, start=1)
        )

    def _share_cookie(self, node: RabbitMQNode) -> None:
        node.directory.mkdir(parents=True, exist_ok=True)
        cookie = node.directory / ".erlang.cookie"
        if not cookie.exists():
            cookie.write_text("WARRENERCLUSTER")
            cookie.chmod(0o400)
