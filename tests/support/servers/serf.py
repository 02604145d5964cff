"""A private Serf agent on 127.0.0.1."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import quote

from tests.support.servers.process import (
    LOOPBACK,
    ManagedProcess,
    NetworkLocation,
    ServerError,
    find_free_port,
    find_program,
    is_listening,
)

RPC_AUTH = "clover"


class SerfAgent:
    """A Serf agent that can be frozen, killed or made to leave, and restarted with the same name and address.

    `join` is the `address` of another agent. `encrypt_key` is 16, 24 or 32 bytes, encoded in Base64.
    """

    def __init__(
        self,
        directory: Path,
        name: str,
        *,
        join: str | None = None,
        rpc_auth: str = RPC_AUTH,
        encrypt_key: str = "",
        profile: str = "lan",
        tags: Mapping[str, str] | None = None,
        location: NetworkLocation = LOOPBACK,
        port: int = 0,
        rpc_port: int = 0,
    ) -> None:
        self.directory = directory
        self.name = name
        self.rpc_auth = rpc_auth
        self.location = location
        self.port = port or find_free_port()
        self.rpc_port = rpc_port or find_free_port()
        self._extra_config = {
            "profile": profile,
            "tags": dict(tags or {}),
            "disable_coordinates": True,
            **({"encrypt_key": encrypt_key} if encrypt_key else {}),
            **({"rpc_auth": rpc_auth} if rpc_auth else {}),
        }
        self._join = [join] if join else []
        self._agent: ManagedProcess | None = None

    @property
    def address(self) -> str:
        """The address at which other agents join this one."""
        return f"{self.location.address}:{self.port}"

    @property
    def rpc_url(self) -> str:
        key = f"{quote(self.rpc_auth, safe='')}@" if self.rpc_auth else ""
        return f"serf://{key}{self.location.address}:{self.rpc_port}"

    def start(self) -> None:
        serf = find_program("serf", package="serf")
        command = [serf, "agent", f"-config-file={self._write_configuration()}"]
        log = self.directory / f"{self.name}.log"
        self._agent = ManagedProcess.start(f"Serf agent {self.name}", command, log=log, location=self.location)
        self._agent.wait_until(lambda: is_listening(self.rpc_port, address=self.location.address), timeout_s=30.0)

    def stop(self) -> None:
        """Leave the cluster gracefully and exit."""
        if self._agent is not None:
            self._agent.stop(number=signal.SIGINT)

    def kill(self) -> None:
        """Kill the agent as a power cut would. The other members see it fail."""
        if self._agent is not None:
            self._agent.kill()

    def set_tag(self, name: str, value: str) -> None:
        """Set a tag with Serf's own command, as an administrator would."""
        env = {"SERF_RPC_ADDR": f"{self.location.address}:{self.rpc_port}", "SERF_RPC_AUTH": self.rpc_auth}
        command = [str(find_program("serf", package="serf")), "tags", "-set", f"{name}={value}"]
        subprocess.run(command, env=env, check=True, capture_output=True)

    def pause(self) -> None:
        """Freeze the agent. The other members see it fail, and see it recover after `unpause`."""
        self._get_process().freeze()

    def unpause(self) -> None:
        """Resume a frozen agent."""
        self._get_process().thaw()

    def _get_process(self) -> ManagedProcess:
        if self._agent is None:
            raise ServerError(f"the Serf agent {self.name} has not been started")
        return self._agent

    def _write_configuration(self) -> Path:
        self.directory.mkdir(parents=True, exist_ok=True)
        path = self.directory / f"{self.name}.json"
        path.touch(mode=0o600)
        path.chmod(0o600)  # The file holds the keys, which keeps them off the command line.
        settings = {
            "node_name": self.name,
            "bind": self.address,
            "rpc_addr": f"{self.location.address}:{self.rpc_port}",
            "log_level": "info",
            # On a restart, the agents to join may be down too, and that must not prevent this one from starting.
            "start_join" if self._agent is None else "retry_join": self._join,
            "retry_interval": "1s",
            **self._extra_config,
        }
        path.write_text(json.dumps(settings, indent=2))
        return path
