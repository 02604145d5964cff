"""The nodes that have lost attempts. The next attempt of such a task goes to another node."""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Callable, Collection
from typing import Final

from warrener.ids import TaskRef

_MOST_TASKS: Final = 1000
_MOST_NODES: Final = 5
_FORGOTTEN_S: Final = 6 * 3600.0


class BadNodes:
    """Remembers the newest ones, for some hours."""

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._of: OrderedDict[TaskRef, dict[str, float]] = OrderedDict()

    def add(self, task: TaskRef, node: str) -> None:
        nodes = self._of.setdefault(task, {})
        nodes.pop(node, None)
        nodes[node] = self._now_s()
        self._of.move_to_end(task)
        if len(nodes) > _MOST_NODES:
            del nodes[next(iter(nodes))]
        if len(self._of) > _MOST_TASKS:
            self._of.popitem(last=False)

    def of(self, task: TaskRef) -> Collection[str]:
        now_s = self._now_s()
        return [node for node, since_s in self._of.get(task, {}).items() if now_s - since_s < _FORGOTTEN_S]

    def forget(self, task: TaskRef) -> None:
        """Let a task go anywhere again."""
        self._of.pop(task, None)
