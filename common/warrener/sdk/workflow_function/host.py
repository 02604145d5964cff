"""Declares what a driver needs from the process in which it runs."""

from __future__ import annotations

from typing import Any, NoReturn, Protocol

from warrener.sdk.caller.state import Caller
from warrener.sdk.workflow_function.call_values import Source, ValueHost
from warrener.sdk.workflow_function.calls import Call


class Host(ValueHost, Protocol):
    """Connects a driver to its run."""

    def end_turn(self, turn: dict[str, Any]) -> None:
        """Report a turn. Return after passing the next entries of the history to `Driver.receive`."""

    def abort(self, message: str) -> NoReturn:
        """Fail the run, without executing any more of the workflow function."""

    def set_replaying(self, *, is_replaying: bool) -> None:
        """Note whether the function is repeating what an earlier process has done."""

    def is_safe_to_replay(self) -> bool:
        """Return whether a replay would neither write a file again, nor find one changed so far."""

    def match_outputs(self, source: Source, pattern: str) -> list[str]:
        """Return the paths of a task's outputs that match a pattern."""

    def locate_caller(self) -> str:
        """Return the line of the user's code that is executing."""

    def locate_function(self, task: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the fields that name a task's function, and any hidden arguments that its job needs for that."""

    def get_caller(self) -> Caller:
        """Return what captures the state of the function's process for its calls."""

    def choose_signature(self, own: str, digest: str) -> str:
        """Return the result of `warrener.sdk.workflow_function.omitted_calls.CallLog.choose_signature`."""

    def find_lost_file(self, call: Call) -> str:
        """Return a file that the same call has written in an earlier run, and that is no longer as it was, if any."""

    def find_changed_input(self, call: Call) -> str:
        """Return a file that the same call has read on a long-running worker, and that has changed since, if any."""
