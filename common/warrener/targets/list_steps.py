"""The file work that a runner does for the jobs of its list. Runners import this module, so it must not use asyncio."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from warrener.core.shared_lookups import sharing_lookups
from warrener.files.directory_store import sync_together
from warrener.fs.cancellation import call_within

_MAX_STAGING_S = 1.0
_MAX_COLLECTING_S = 0.25
"""A runner leaves slower work to the worker, which can cancel it, and does not count it towards a job's timeout."""


class ListSteps(NamedTuple):
    """Implements `FileSteps` with the `stage` and the `collect` of each job."""

    stages: Sequence[Callable[[], None]]
    collects: Sequence[Callable[[], object] | None]

    def stage(self) -> list[int]:
        with sharing_lookups({}):
            return self._stage()

    def _stage(self) -> list[int]:
        staged = []
        until_s = time.monotonic() + _MAX_STAGING_S
        for number, stage in enumerate(self.stages):
            try:
                call_within(until_s - time.monotonic(), stage)
            except BaseException:  # noqa: BLE001, S112 - the worker repeats it, and gets the error
                continue
            staged.append(number)
        return staged

    def collect(self, numbers: Sequence[int]) -> dict[int, str]:
        collected = {}
        until_s = time.monotonic() + _MAX_COLLECTING_S
        try:
            with sharing_lookups({}), sync_together():
                for number in numbers:
                    if text := _call_for_json(self.collects[number], until_s):
                        collected[number] = text
        except OSError:
            return {}
        return collected


def _call_for_json(step: Callable[[], object] | None, until_s: float) -> str:
    try:
        return "" if step is None else json.dumps(call_within(until_s - time.monotonic(), step))
    except BaseException:  # noqa: BLE001 - the worker repeats it, and gets the error
        return ""
