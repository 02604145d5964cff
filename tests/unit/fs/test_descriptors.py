"""Tests that a process forked by a task function does not keep the locks of its parent."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from multiprocessing import get_context
from multiprocessing.synchronize import Event
from pathlib import Path

import pytest

from warrener.targets.environments.lifecycle import try_build_lock
from warrener_services.cli.launch.up.state_lock import lock_state_dir

Held = Callable[[Path], AbstractContextManager[bool]]


def _sleep_in_child(started: Event) -> None:
    started.set()
    time.sleep(60)


@pytest.fixture
def fork_child() -> Iterator[Callable[[], None]]:
    """Provide a function that forks a child which outlives the lock, and returns once the child is running."""
    fork = get_context("fork")
    started = fork.Event()
    child = fork.Process(target=_sleep_in_child, args=(started,))

    def leave() -> None:
        child.start()
        assert started.wait(10)

    yield leave
    assert child.is_alive()
    child.kill()
    child.join()


@pytest.mark.parametrize(
    "hold",
    [
        lock_state_dir,
        lambda directory: try_build_lock(directory / "env"),
    ],
    ids=["up", "environment"],
)
def test_forked_child_does_not_keep_lock(hold: Held, fork_child: Callable[[], None], tmp_path: Path) -> None:
    with hold(tmp_path) as held:
        assert held
        fork_child()
    with hold(tmp_path) as held:
        assert held
