"""Reads what the commands of any batch system print."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from warrener.targets.host_checks import NOT_STARTED_EXIT_CODE, HostCommandResult
from warrener_plugins.hpc.batch.base import (
    BatchSubmitAccepted,
    BatchSubmitDeferred,
    BatchSubmitRejected,
    BatchSubmitTooLarge,
    BatchSubmitUnconfirmed,
    SubmitResult,
)

_MAX_ERROR_CHARS: Final = 800
_MAX_ARRAY_INDEX: Final = 1000
"""Larger indexes belong to other programs' arrays, whose ranges are not worth expanding."""


class OutputPatterns(NamedTuple):
    """The regular expressions that tell apart the answers of a batch system. Any other error rejects a job.

    Attributes:
        title: The system's name in messages.
        accepted: The whole line that confirms a submission. Its only group is the batch's ID.
        too_large: An error that a smaller array might avoid.
        unavailable: An error that is not the job's fault, and after which the request has certainly had no effect.
        interrupted: A broken connection, after which the request may have had its effect.
    """

    title: str
    accepted: str
    too_large: str
    unavailable: str
    interrupted: str

    def parse_submission(self, result: HostCommandResult) -> SubmitResult:
        """Return what has become of a submission."""
        ids = set(re.findall(rf"^(?:{self.accepted})\s*$", result.stdout, re.MULTILINE))
        if result.code == 0 and len(ids) == 1:
            return BatchSubmitAccepted(ids.pop())
        message = describe_failure(result)
        if result.code == NOT_STARTED_EXIT_CODE or re.search(self.unavailable, message):
            return BatchSubmitDeferred(f"{self.title} is not accepting jobs right now: {message}")
        if re.search(self.too_large, message):
            return BatchSubmitTooLarge(f"{self.title}'s submission limit is reached: {message}")
        if result.code is None or result.code <= 0 or re.search(self.interrupted, message):
            return BatchSubmitUnconfirmed(f"{self.title} may or may not have accepted the job: {message}")
        return BatchSubmitRejected(f"{self.title} rejected the job: {message}")

    def was_received(self, result: HostCommandResult) -> bool:
        """Return whether the server has received a request, even if it did not apply to every job."""
        if result.code is None or result.code < 0 or result.code == NOT_STARTED_EXIT_CODE:
            return False
        return result.code == 0 or not self.is_outage(describe_failure(result))

    def is_outage(self, message: str) -> bool:
        """Return whether an error says nothing about the request itself."""
        return message == "timed out" or bool(re.search(f"{self.unavailable}|{self.interrupted}", message))


def describe_failure(result: HostCommandResult) -> str:
    """Return why a command has failed, in one line."""
    fallback = "timed out" if result.code is None else f"exit code {result.code}"
    return summarize_output(result.stderr or result.stdout) or fallback


def get_rejection(result: HostCommandResult) -> str:
    """Return why a command has failed, or an empty string if it has succeeded."""
    return "" if result.code == 0 else describe_failure(result)


def summarize_output(text: str) -> str:
    """Join an output into one printable line. If it is too long, keep its end, because banners come first."""
    summary = "".join(character for character in " ".join(text.split()) if character.isprintable())
    return summary if len(summary) <= _MAX_ERROR_CHARS else f"…{summary[-_MAX_ERROR_CHARS:]}"


def parse_ranges(text: str) -> Iterator[int]:
    """Yield the indexes in a list of ranges, such as `7` or `0-3,8-12:2`."""
    for first, last, step in re.findall(r"(\d+)(?:-(\d+)(?::([1-9]\d*))?)?", text):
        yield from range(int(first), min(int(last or first), _MAX_ARRAY_INDEX) + 1, int(step or 1))
