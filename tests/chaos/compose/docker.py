"""A wrapper for the Docker and Compose commands, which finds Compose and inspects the containers of a stack."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

ROOT = Path(__file__).parents[3]
_COMMAND_TIMEOUT_S = 60.0


class StackError(Exception):
    """An operation on the stack failed. The message explains what failed and what to do."""


@dataclass(frozen=True, slots=True)
class Container:
    """A container of the stack.

    Attributes:
        name: Its service and its number, such as `job-submission-2`.
        health: The status of its health check, or an empty string if it has none.
        networks: The networks that it is connected to, each with its aliases on that network.
    """

    id: str
    name: str
    service: str
    state: str
    health: str
    networks: Mapping[str, tuple[str, ...]]

    @property
    def is_healthy(self) -> bool:
        return self.state == "running" and self.health in ("healthy", "")


class DockerCompose:
    """Runs Docker and Compose commands for one Compose project."""

    def __init__(self, project: str) -> None:
        self.project = project
        # Without the developer's .env, the alerts that a test causes never reach a real mail server.
        self._compose = [
            "docker",
            "compose",
            "-p",
            project,
            "-f",
            str(ROOT / "docker-compose.yml"),
            "--env-file",
            os.devnull,
        ]

    @classmethod
    def detect(cls) -> Self:
        """Find Compose and a running Docker engine, or raise `StackError`."""
        if _try_run(["docker", "compose", "version"]) is None:
            raise StackError("`docker compose` was not found: install Docker with its Compose plug-in")
        version = _try_run(["docker", "version", "--format", "{{.Server.Version}}"])
        if version is None:
            where = os.environ.get("DOCKER_HOST", "its usual socket")
            raise StackError(
                f"no Docker engine responds at {where}: start it (on Debian: apt-get install docker.io, then as root"
                " service docker start), or set DOCKER_HOST"
            )
        return cls(os.environ.get("COMPOSE_PROJECT_NAME") or "warrener-chaos")

    def compose(self, *args: str) -> int:
        """Run a Compose command with its output on the terminal, and return the exit code."""
        return subprocess.run([*self._compose, *args], cwd=ROOT, check=False).returncode

    def build_command(self, *args: str) -> list[str]:
        """Return a complete Compose command line for the caller to run."""
        return [*self._compose, *args]

    def docker(self, *args: str) -> str:
        """Run a Docker command and return its output. Raise `StackError` if it fails."""
        try:
            done = subprocess.run(
                ["docker", *args], capture_output=True, text=True, check=False, timeout=_COMMAND_TIMEOUT_S
            )
        except subprocess.TimeoutExpired as error:
            raise StackError(f"docker {' '.join(args)}: no response within {_COMMAND_TIMEOUT_S:.0f} s") from error
        if done.returncode:
            raise StackError(f"docker {' '.join(args)}: {done.stderr.strip() or done.stdout.strip()}")
        return done.stdout

    def list_containers(self) -> dict[str, Container]:
        """Return the stack's containers by name, excluding `init` and one-off containers."""
        label = f"label=com.docker.compose.project={self.project}"
        ids = self.docker("ps", "-aq", "--filter", label).split()
        if not ids:
            return {}
        found = [
            _parse_container(inspection)
            for inspection in json.loads(self.docker("inspect", *ids))
            if not _is_one_off(inspection)
        ]
        return {container.name: container for container in found if container.service != "init"}

    def list_services(self) -> list[str]:
        """Return the names of the stack's long-running services."""
        done = subprocess.run(
            self.build_command("config", "--services"), cwd=ROOT, capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise StackError(f"Compose does not accept docker-compose.yml: {done.stderr.strip()}")
        return [name for name in done.stdout.split() if name != "init"]

    def wait_until_healthy(self, within_s: float) -> None:
        """Wait until every service is running and healthy. On timeout, raise `StackError` with the unhealthy ones."""
        services, deadline_s = set(self.list_services()), time.monotonic() + within_s
        while unhealthy := self._list_unhealthy(services):
            if time.monotonic() > deadline_s:
                first = min(unhealthy).split(" ")[0]
                raise StackError(
                    f"not healthy after {within_s:.0f} s: {', '.join(sorted(unhealthy))}; "
                    f"see `docker compose -p {self.project} logs {first}`"
                )
            time.sleep(1.0)

    def _list_unhealthy(self, services: set[str]) -> list[str]:
        containers = self.list_containers().values()
        missing = [f"{name} (no container)" for name in services - {container.service for container in containers}]
        return missing + [
            f"{container.service} ({container.health or container.state})"
            for container in containers
            if container.service in services and not container.is_healthy
        ]


def _try_run(command: Sequence[str]) -> str | None:
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=_COMMAND_TIMEOUT_S)
    except (FileNotFoundError, subprocess.TimeoutExpired):
        return None
    return done.stdout.strip() if done.returncode == 0 else None


def _parse_container(inspection: dict[str, Any]) -> Container:
    state = inspection["State"]
    labels = inspection["Config"]["Labels"]
    service = labels["com.docker.compose.service"]
    return Container(
        id=inspection["Id"],
        name=f"{service}-{labels['com.docker.compose.container-number']}",
        service=service,
        state=state["Status"],
        health=state.get("Health", {}).get("Status", ""),
        networks={
            name: tuple(alias for alias in network["Aliases"] or () if not inspection["Id"].startswith(alias))
            for name, network in inspection["NetworkSettings"]["Networks"].items()
        },
    )


def _is_one_off(inspection: dict[str, Any]) -> bool:
    return str(inspection["Config"]["Labels"].get("com.docker.compose.oneoff", "")).lower() == "true"
