"""Tracks how far a workflow function has come in the history of its run.

`warrener.sdk.workflow_function.driver` explains the design.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from warrener.sdk.caller.state import format_variables
from warrener.sdk.workflow_function.call_state import get_changed_variables
from warrener.sdk.workflow_function.calls import MAX_EDGES, Call
from warrener.sdk.workflow_function.host import Host

MAX_TURN_CALLS = 200
_MAX_TURN_BYTES = 100 * 1024


class History:
    """The entries that have yet to be applied, and the calls that the scheduler has yet to record.

    Args:
        host: The connection to the run.
        calls: All calls of the function, by name.

    Attributes:
        position: How many entries have been taken.
        cancelled_at: The position at which the run was cancelled, if it was.
        is_frozen: Whether the function must not go on until the entry of that cancellation has been taken.
        elapsed_s: The time from the first entry to the latest that has been taken.
    """

    def __init__(self, host: Host, calls: Mapping[str, Call]) -> None:
        self._host = host
        self._calls = calls
        self._entries = deque[Mapping[str, Any]]()
        self._recorded_names = set[str]()
        self.position = 0
        self._ends = 0
        """How many of the entries that have been taken were ends."""
        self._replayed = -1
        """The position at which the latest accepted turn has ended."""
        self.cancelled_at: int | None = None
        self.is_frozen = False
        self._unrecorded = dict[Call, None]()
        self._to_cancel = dict[Call, None]()
        self._first_entry_s: float | None = None
        self.elapsed_s = 0.0

    def receive(self, entries: Iterable[Mapping[str, Any]], replayed: int) -> bool:
        """Take the next entries of the history. Return False if only a new process can continue from them.

        `replayed` is the number of entries that the latest accepted turn had, or -1 if there is none.
        """
        self._replayed = replayed
        for entry in entries:
            self._recorded_names.update(recorded[0] for recorded in entry.get("calls", ()))
            self._entries.append(entry)
            if "cancelled_at" in entry:
                self.cancelled_at = entry["cancelled_at"]
                if entry["cancelled_at"] < self.position:  # It has gone on in a turn that was not accepted.
                    return False
        self._host.set_replaying(is_replaying=self.is_replaying)
        return True

    @property
    def is_replaying(self) -> bool:
        """Whether an accepted turn has already executed what the function is doing now."""
        return self.position <= self._replayed

    @property
    def has_entries(self) -> bool:
        """Whether an entry is waiting to be taken."""
        return bool(self._entries)

    def lists_call(self, name: str) -> bool:
        """Return whether an entry that has been received has recorded a call."""
        return name in self._recorded_names

    def take_entry(self) -> Mapping[str, Any]:
        """Advance by one entry, and return it."""
        self.is_frozen |= self.position == self.cancelled_at
        entry = self._entries.popleft()
        self.position = self.position + 1
        self._host.set_replaying(is_replaying=self.is_replaying)
        if "time" in entry:
            self._first_entry_s = self._first_entry_s or entry["time"]
            self.elapsed_s = max(self.elapsed_s, entry["time"] - self._first_entry_s)
        if "calls" not in entry:
            if "cancelled_at" in entry:
                self.is_frozen = False
            else:
                self._ends += 1
        return entry

    def add_call(self, call: Call) -> None:
        """Report a call that can start in the next turn."""
        self._unrecorded[call] = None

    def add_cancellation(self, call: Call) -> None:
        """Ask the scheduler to cancel a recorded call, in every turn until it has ended."""
        self._to_cancel[call] = None

    def discard(self, call: Call) -> None:
        """Report nothing more about a call that has ended."""
        self._unrecorded.pop(call, None)
        self._to_cancel.pop(call, None)

    def list_unrecorded(self) -> list[Call]:
        """Return the calls that can start, and that no entry has listed yet."""
        return [*self._unrecorded]

    def acknowledge(self, entry: Mapping[str, Any], location: str) -> None:
        """Match the calls of an entry with the function's, or fail the run. The function is blocked at `location`."""
        for recorded in entry["calls"]:
            self._acknowledge(*recorded, location=location)

    def _acknowledge(
        self,
        name: str,
        signature: str,
        summary: str,
        n: int | None,
        variables: Mapping[str, str] | None = None,
        *,
        location: str,
    ) -> None:
        call = self._calls.get(name)
        if call is None or call.signature != signature or call not in self._unrecorded:
            other = call if call is not None else next(iter(self._unrecorded), None)
            found = f"now it calls {other.summary}" if other else "now it does not"
            if other and other.summary == summary:
                different = get_changed_variables(other).items() ^ (variables or {}).items()
                found += f" after a different change to {format_variables(dict(different))}" if different else ""
            self._host.abort(
                f"{other.location if other else location}: the workflow function does not repeat itself: "
                f"it first called {summary} as {name}, but {found}. The function is executed again after a crash, "
                "sleep, approve or wait_for, so read clocks with warrener.now(), and files, databases and random "
                "numbers in a task"
            )
        del self._unrecorded[call]
        call.n = n
        if call.is_cancelled and n is not None:
            self._to_cancel[call] = None

    def build_turn(
        self, describe_call: Callable[[Call], dict[str, Any]], *, missing_ends: int, keeps_process: bool
    ) -> dict[str, Any]:
        """Return the report of a turn.

        Args:
            describe_call: Returns the `NewCall` for a call.
            missing_ends: How many calls are known to have to end before anything can go on.
            keeps_process: Whether an outstanding call needs the function's process to stay alive.
        """
        calls = list[dict[str, Any]]()
        size_bytes = 0
        for call in self._unrecorded:
            if len(calls) == MAX_TURN_CALLS or size_bytes > _MAX_TURN_BYTES:
                break
            calls.append(describe_call(call))
            size_bytes += len(json.dumps([calls[-1].get("task"), calls[-1].get("variables")]))
        has_more = len(calls) < len(self._unrecorded) or len(self._to_cancel) > MAX_EDGES
        return {
            "calls": calls,
            "cancels": [call.n for call in self._to_cancel][:MAX_EDGES],
            "wake_at": self._ends if has_more else self._ends + max(1, missing_ends),
            "is_kept": has_more or keeps_process or not self._host.is_safe_to_replay(),
        }
