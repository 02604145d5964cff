"""From workers to schedulers: claims, and reports of attempts that ended."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Literal

from pydantic import Field

from warrener.errors import Cause
from warrener.messages.usage import Progress, Used
from warrener.messages.wire import (
    AttemptPart,
    Body,
    BootText,
    NameText,
    Token,
    WorkerText,
)
from warrener.values.bounds import Code, Seconds, Serial, Storable
from warrener.values.json_text import Json

MOST_SAID = 500
"""The most claims, or reports, of one message."""


class Claim(AttemptPart):
    """May I have this attempt? `token` is that of a direct order that took long or came again."""

    token: Token | None = None


class Claims(Body):
    """Claims of one worker, to the shard of the first. `seq` counts this boot's claims messages."""

    kind: Literal["claims/1"] = "claims/1"
    worker: WorkerText
    boot: BootText
    site: NameText
    seq: Serial
    claims: list[Claim] = Field(min_length=1, max_length=MOST_SAID)


class Outcome(StrEnum):
    """How an attempt ended, by the word of its worker."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"


class Report(AttemptPart):
    """How one attempt ended. `token` is the claim token, or the direct order's token if it was never claimed."""

    token: Token
    outcome: Outcome
    cause: Cause | None = None
    message: Annotated[str, Field(max_length=16_384), Storable] = ""
    output: Json = None
    exit_code: Code | None = None
    seconds: Seconds = 0.0
    blames_host: bool = False
    """Whether the worker blames its host for a failure: the disk is full, no process can be started."""
    used: Used | None = None
    progress: Progress | None = None
    begun: bool = True
    """False: the grant came too late to begin, so the attempt had no effect."""


class Reports(Body):
    """Reports of one worker, to the shard of the first or the home that their orders named.

    `boot` is the life in which these attempts ran.
    """

    kind: Literal["reports/1"] = "reports/1"
    worker: WorkerText
    boot: BootText
    reports: list[Report] = Field(min_length=1, max_length=MOST_SAID)
