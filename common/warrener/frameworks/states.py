"""The words of a framework for the ends of its jobs."""

from __future__ import annotations

from warrener.framework import Sighting
from warrener.values.json_text import Json
from warrener.workflows.written import Written


class StateWords(Written):
    """Any other word means that a job goes on. Upper and lower case are alike."""

    succeeded: tuple[str, ...] = ("succeeded",)
    failed: tuple[str, ...] = ("failed", "cancelled")
    absent: tuple[str, ...] = ("absent",)

    def sighting(self, word: str, output: Json, error: str) -> Sighting:
        """Return the meaning of a word."""
        if word.lower() in map(str.lower, self.succeeded):
            return Sighting(state="succeeded", output=output)
        if word.lower() in map(str.lower, self.failed):
            return Sighting(state="failed", says=error or word)
        if word.lower() in map(str.lower, self.absent):
            return Sighting(state="absent")
        return Sighting(state="running", says="" if word == "running" else word)
