"""A base for the hosts with which tests run a workflow function's driver in their own process."""

from __future__ import annotations

from typing import Any

from warrener.sdk.caller.state import Baseline, Caller


class StubHost:
    """The parts of a driver's `Host` that concern its process and its files. Subclasses add `end_turn`."""

    def set_replaying(self, *, is_replaying: bool) -> None:
        pass

    def is_safe_to_replay(self) -> bool:
        return True

    def locate_caller(self) -> str:
        return ""

    def get_caller(self) -> Caller:
        return Caller(Baseline("", is_complete=False), lambda _: None, None, "00" * 32)

    def choose_signature(self, own: str, digest: str) -> str:
        return own

    def find_lost_file(self, call: object) -> str:
        return ""

    def find_changed_input(self, call: object) -> str:
        return ""

    def locate_function(self, task: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        return {"function": f"{task.__module__}:{task.__name__}"}, {}
