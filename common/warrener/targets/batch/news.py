"""News of attempts from their nodes: a file for each event, in one folder for all of them.

    news/<attempt>.begun    a member has taken the attempt
    news/<attempt>.ended    its runner has told the end

So a look at 10,000 attempts reads one folder, and the files of those to which something has happened. News may be lost,
by a full disk or by a job that removes them: then the next answer of the batch system tells what to read.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection
from pathlib import Path

from warrener.files.regular import entered

_EVENTS = ("begun", "ended")


def news_of_end(folder: Path) -> Path:
    """Return the file that tells the end of the attempt with this folder; make room for it. Raises OSError."""
    news = folder.parent.with_name("news")
    news.mkdir(mode=0o700, parents=True, exist_ok=True)
    return news / f"{folder.name}.ended"


class NodeNews:
    """The news of the attempts below a folder, which it is given. Every method waits for a disk."""

    def __init__(self, attempts: Path) -> None:
        self._attempts, self._folder = attempts, attempts.with_name("news")
        self._heard: frozenset[str] = frozenset()

    def listen(self) -> Collection[str]:
        """Return the attempts of which something is new; raises OSError if the attempts cannot be reached."""
        with entered(self._attempts):
            pass
        there: frozenset[str] = frozenset()
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            there = frozenset(os.listdir(self._folder))  # noqa: PTH208 - without a path for each of them
        new, self._heard = there - self._heard, there
        return {name.rpartition(".")[0] for name in new}

    def forget(self, name: str) -> None:
        for event in _EVENTS:
            with contextlib.suppress(OSError):
                (self._folder / f"{name}.{event}").unlink()

    def clear(self) -> None:
        """Remove what was told of attempts that are gone by now."""
        with contextlib.suppress(OSError):
            for name in {file.stem for file in self._folder.iterdir()}:
                if not (self._attempts / name).exists():
                    self.forget(name)
