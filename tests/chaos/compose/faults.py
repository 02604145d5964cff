"""Inject and undo container faults: containers are killed, paused, or disconnected from their networks."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from random import Random

from tests.chaos.compose.docker import Container, DockerCompose, StackError

_SHORT_S, _LONG_S = 8.0, 40.0
_FREEZES = 10
_LONG_SHARE = 0.08
"""The fraction of faults that outlast a lease, so that attempts are requeued while their worker may still be alive."""


class FaultKind(StrEnum):
    """The kinds of faults."""

    KILL = "kill"
    PAUSE = "pause"
    CUT = "cut off"


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault of one container, which starts after `after_s` and lasts for `for_s`."""

    kind: FaultKind
    container: str
    after_s: float
    for_s: float

    def __str__(self) -> str:
        return f"{self.kind} {self.container} for {self.for_s:.1f} s"


def generate_faults(containers: Sequence[str], rng: Random, *, short: bool) -> Iterator[Fault]:
    """Yield faults forever. Every kind is applied to every container before any combination is repeated."""
    pairs = [(kind, name) for name in sorted(containers) for kind in FaultKind]
    while True:
        rng.shuffle(pairs)
        for kind, name in pairs:
            is_long = not short and rng.random() < _LONG_SHARE
            max_s = _SHORT_S / 2 if short else _SHORT_S
            yield Fault(kind, name, rng.uniform(0.5, 2.0), _LONG_S if is_long else rng.uniform(1.0, max_s))


def inject_fault(engine: DockerCompose, fault: Fault) -> None:
    """Inject a fault, wait for its duration, and undo it. Raise `StackError` if the container is not running."""
    container = engine.list_containers().get(fault.container)
    if container is None or container.state != "running":
        raise StackError(f"{fault.container} is not running: {container.state if container else 'no container'}")
    _begin(engine, fault.kind, container)
    try:
        time.sleep(fault.for_s)
    finally:
        _end(engine, fault.kind, container)


def undo_all(engine: DockerCompose, before: Mapping[str, Container]) -> None:
    """Restore all containers that are stopped, paused or disconnected. `before` is their state without faults."""
    for container in engine.list_containers().values():
        if container.state == "paused":
            engine.docker("unpause", container.id)
        elif container.state != "running":
            engine.docker("start", container.id)
        _connect(engine, before[container.name], extra=container.networks)


def _begin(engine: DockerCompose, kind: FaultKind, container: Container) -> None:
    match kind:
        case FaultKind.KILL:
            with suppress(StackError):  # The container may have just exited.
                engine.docker("kill", container.id)
        case FaultKind.PAUSE:
            _pause(engine, container)
        case FaultKind.CUT:
            for network in container.networks:
                engine.docker("network", "disconnect", network, container.id)


def _pause(engine: DockerCompose, container: Container) -> None:
    """Pause a container. This can take several tries while processes are starting in it."""
    for tries_left in reversed(range(_FREEZES)):
        try:
            engine.docker("pause", container.id)
        except StackError:
            if not tries_left:
                raise
            time.sleep(0.2)
        else:
            return


def _end(engine: DockerCompose, kind: FaultKind, container: Container) -> None:
    match kind:
        case FaultKind.KILL:
            engine.docker("start", container.id)  # Docker does not restart a container that `docker kill` stopped.
        case FaultKind.PAUSE:
            engine.docker("unpause", container.id)
        case FaultKind.CUT:
            _connect(engine, container)


def _connect(engine: DockerCompose, container: Container, *, extra: Iterable[str] = ()) -> None:
    """Reconnect a container to its networks, and restore the aliases that it lost when it was disconnected."""
    for network in container.networks.keys() - set(extra):
        names = [token for alias in container.networks[network] for token in ("--alias", alias)]
        engine.docker("network", "connect", *names, network, container.id)
