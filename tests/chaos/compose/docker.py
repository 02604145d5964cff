"""A wrapper for the Docker and Compose commands, which finds Compose and inspects the containers of a stack."""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

ROOT = Path(__file__).parents[3]
_COMPOSES = (["docker", "compose"], ["docker-compose"])
_COMMAND_TIMEOUT_S = 60.0


class StackError(Exception):
    """An operation on the stack failed. The message explains what failed and what to do."""


@dataclass(frozen=True, slots=True)
class Container:
    """A container of the stack.

    Attributes:
        health: The status of its health check, or an empty string if it has none.
        networks: The networks that it is connected to, each with its aliases on that network.
    """

    id: str
    service: str
    state: str
    health: str
    networks: Mapping[str, tuple[str, ...]]

    @property
    def is_healthy(self) -> bool:
        return self.state == "running" and self.health in ("healthy", "")


class DockerCompose:
    """Runs Docker and Compose commands for one Compose project."""

    def __init__(self, compose: Sequence[str], project: str, files: Sequence[Path]) -> None:
        self.project = project
        self.compose_name = " ".join(compose)
        named = [token for file in files for token in ("-f", str(file))]
        self._compose = [*compose, "-p", project, *named]

    @classmethod
    def detect(cls, *more_files: Path) -> Self:
        """Find Compose and a running Docker engine, or raise `StackError`. `STACK_COMPOSE` selects the command."""
        compose = _find_compose()
        version = _try_run(["docker", "version", "--format", "{{.Server.Version}}"])
        if version is None:
            where = os.environ.get("DOCKER_HOST", "its usual socket")
            raise StackError(
                f"no Docker engine responds at {where}: start it (on Debian: apt-get install docker.io, then as root"
                " service docker start), or set DOCKER_HOST"
            )
        project = os.environ.get("COMPOSE_PROJECT_NAME") or _get_project_name(ROOT)
        return cls(compose, project, [ROOT / "docker-compose.yml", *more_files])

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
        """Return the stack's containers by service, excluding one-off containers."""
        label = f"label=com.docker.compose.project={self.project}"
        ids = self.docker("ps", "-aq", "--filter", label).split()
        if not ids:
            return {}
        found = [
            _parse_container(inspection)
            for inspection in json.loads(self.docker("inspect", *ids))
            if not _is_one_off(inspection)
        ]
        return {container.service: container for container in found}

    def list_services(self) -> list[str]:
        """Return the names of the stack's services, excluding those in a profile."""
        done = subprocess.run(
            self.build_command("config", "--services"), cwd=ROOT, capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise StackError(f"{self.compose_name} does not accept docker-compose.yml: {done.stderr.strip()}")
        return [name for name in done.stdout.split() if name != "orchestrator"]

    def wait_until_healthy(self, within_s: float, report: Callable[[str], None]) -> None:
        """Wait until every service has a healthy container. On timeout, raise `StackError` with the unhealthy ones."""
        services, deadline_s = set(self.list_services()), time.monotonic() + within_s
        while unhealthy := self._list_unhealthy(services):
            if time.monotonic() > deadline_s:
                first = min(unhealthy).split(" ")[0]
                raise StackError(
                    f"not healthy after {within_s:.0f} s: {', '.join(sorted(unhealthy))}; "
                    f"see `scripts/stack logs {first}`"
                )
            report(f"waiting for {len(unhealthy)} of {len(services)}: {', '.join(sorted(unhealthy))}")
            time.sleep(1.0)

    def _list_unhealthy(self, services: set[str]) -> list[str]:
        containers = self.list_containers()
        missing = [f"{name} (no container)" for name in services - containers.keys()]
        return missing + [
            f"{name} ({container.health or container.state})"
            for name, container in containers.items()
            if name in services and not container.is_healthy
        ]


def _find_compose() -> Sequence[str]:
    configured = os.environ.get("STACK_COMPOSE")
    for command in [configured.split()] if configured else _COMPOSES:
        if _try_run([*command, "version"]) is not None:
            return command
    raise StackError(
        "Compose was not found: install the Docker Compose v2 plugin or docker-compose 1.29"
        if not configured
        else f"STACK_COMPOSE={configured} cannot be run"
    )


def _try_run(command: Sequence[str]) -> str | None:
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=_COMMAND_TIMEOUT_S)
    except (FileNotFoundError, subprocess.TimeoutExpired):
        return None
    return done.stdout.strip() if done.returncode == 0 else None


def _get_project_name(directory: Path) -> str:
    """Return the project name that Compose would use by default."""
    return re.sub(r"[^-_a-z0-9]", "", directory.name.lower()).lstrip("-_") or "warrener"


def _parse_container(inspection: dict[str, Any]) -> Container:
    state = inspection["State"]
    return Container(
        id=inspection["Id"],
        service=inspection["Config"]["Labels"]["com.docker.compose.service"],
        state=state["Status"],
        health=state.get("Health", {}).get("Status", ""),
        networks={
            name: tuple(alias for alias in network["Aliases"] or () if not inspection["Id"].startswith(alias))
            for name, network in inspection["NetworkSettings"]["Networks"].items()
        },
    )


def _is_one_off(inspection: dict[str, Any]) -> bool:
    return str(inspection["Config"]["Labels"].get("com.docker.compose.oneoff", "")).lower() == "true"
