"""The log of a simulation. It is printed on request, and always hashed so that two runs of a seed can be compared."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any


class Trace:
    """Records the events of one simulation, one line each."""

    def __init__(self, time: Callable[[], float], *, show: bool = False) -> None:
        self._time = time
        self._show = show
        self._hash = hashlib.blake2b(digest_size=16)
        self.lines = 0

    def add(self, actor: object, action: str, *facts: Any) -> None:
        line = f"{self._time():10.3f}  {actor!s:14} {action:10} {' '.join(map(str, facts))}"
        self._hash.update(line.encode())
        self.lines += 1
        if self._show:
            print(line)  # noqa: T201 - The user asked for the trace to be printed.

    def digest(self) -> str:
        return self._hash.hexdigest()
