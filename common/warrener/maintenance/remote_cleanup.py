"""One cleaning of a site on a host behind SSH. `cleaner.py` does the work there, by the same code as on this host."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import asdict
from typing import Any, Final, TypeVar

from pydantic import TypeAdapter

from warrener.core.ids import RunId, is_run_id
from warrener.maintenance import remote_cleanup_server
from warrener.maintenance.site_cleanup import REMOVED_AT_ONCE, AskEnds, Cleaned, FoundFolders, Going, Retention, ends_by
from warrener.targets.remote.channel import Channel, understood

CLEANER: Final = remote_cleanup_server.__name__
"""The program that the channel of a cleaning has to lead to."""

T = TypeVar("T")


class FarCleaning:
    """Cleans as `Cleaning` does; its methods raise Unavailable, too. `wait` returns the result of a coroutine."""

    def __init__(self, channel: Channel, ask: AskEnds, wait: Callable[[Any], Any]) -> None:
        self._channel, self._ask, self._wait = channel, ask, wait
        self.is_doubtful = False

    def free_bytes(self) -> int:
        return self._asked(int, "free_bytes")

    def disk_bytes(self) -> int:
        return self._asked(int, "disk_bytes")

    def look(self, keeping: Retention) -> Sequence[FoundFolders]:
        ends = self._ends(self._asked(list[str], "runs"))
        self.is_doubtful = bool(ends) and not any(ends.values())
        return [] if self.is_doubtful else self._asked(list[FoundFolders], "look", keeping=asdict(keeping), ends=ends)

    def remove(self, going: Sequence[Going]) -> Cleaned:
        cleaned = Cleaned()
        for first in range(0, max(1, len(going)), REMOVED_AT_ONCE):
            some = going[first : first + REMOVED_AT_ONCE]
            ends = self._ends([one.found.name for one in some])  # a run may have been retried since the look
            done = self._asked(Cleaned, "remove", going=list(map(asdict, some)), ends=ends)
            cleaned.gone += [one for one in some if one in done.gone]
            cleaned.trouble = list(dict.fromkeys(cleaned.trouble + done.trouble))
        return cleaned

    def _ends(self, names: Collection[str]) -> remote_cleanup_server.ToldEnds:
        runs = [RunId(name) for name in names if is_run_id(name)]
        known = {run: (end.over_s, end.retriable) for run, end in ends_by(self._ask, runs).items()}
        return {run: known.get(run) for run in runs}

    def _asked(self, shape: type[T], do: str, **said: Any) -> T:
        answer = self._wait(self._channel.ask(do, **said))
        with understood():
            return TypeAdapter(shape).validate_python(answer)
