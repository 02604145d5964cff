"""Bounded pydantic field types for values that arrive from other processes.

A single value must not exhaust a scheduler's memory, or overflow a sum or a database column. Every field in
`warrener.messages` and `warrener.api` is therefore bounded by one of these types, by a pattern, or by its own limits.

Timestamps must be timezone-aware, are converted to UTC, and must not be close to either end of the calendar. For
example, Python parses `0001-01-01T00:00:00+14:00`, but cannot represent that time in UTC. Storing or listing such a
value, or adding a duration to it, would fail later, when it is too late to reject the input.
"""

from __future__ import annotations

import re
from datetime import datetime
from email.errors import MessageError
from email.headerregistry import Address
from typing import Annotated, Any

from pydantic import AfterValidator, AwareDatetime, BeforeValidator, Field, ValidationError, WrapValidator
from pydantic_core import PydanticCustomError

from warrener.formats.redaction import is_secret_reference
from warrener.formats.timezones import to_utc

MAX_TOUCH_PATTERNS = 10_000
"""How many paths of other tasks and of `publish` a job in a run with `--touch` can be told about."""
MAX_INT32 = 2**31 - 1
"""The largest value of an integer column."""

Count = Annotated[int, Field(ge=0, le=MAX_INT32)]
"""A non-negative integer that fits in an integer column."""
SequenceNumber = Annotated[int, Field(ge=0, le=2**63 - 1)]
"""A counter that increases throughout the lifetime of a process or a table."""
Int64 = Annotated[int, Field(ge=-(2**63), le=2**63 - 1)]
"""Any integer that the database can hold. An unusual stored value must not make an API response fail."""
ExitCode = Annotated[int, Field(ge=-MAX_INT32, le=MAX_INT32)]
"""The exit code of a process."""
MAX_DURATION_S = 1e9
Seconds = Annotated[float, Field(ge=0, le=MAX_DURATION_S, allow_inf_nan=False)]
"""A duration in seconds, up to about thirty years."""
CpuLoad = Annotated[float, Field(ge=0, le=1e6, allow_inf_nan=False)]
"""The number of runnable threads per core."""

MAX_SHORT_STRING_LENGTH = 255
ShortString = Annotated[str, Field(max_length=MAX_SHORT_STRING_LENGTH)]
"""A name chosen elsewhere, such as that of a host, a task queue or a Serf member."""
LongString = Annotated[str, Field(max_length=64 * 1024 * 1024)]
"""A long text that this installation stored itself, such as a workflow definition or a log."""

_MAX_MESSAGE_LENGTH = 1_000


def _truncate_message(value: Any) -> Any:
    if isinstance(value, str) and len(value) > _MAX_MESSAGE_LENGTH:
        return f"{value[: _MAX_MESSAGE_LENGTH - 1]}…"
    return value


MessageText = Annotated[str, Field(max_length=_MAX_MESSAGE_LENGTH), BeforeValidator(_truncate_message)]
"""A human-readable message. Text that is too long is truncated instead of rejected."""


def sanitize_for_storage(text: str) -> str:
    """Return the text with the characters that a database cannot store replaced: NUL and lone surrogates.

    Programs sometimes print NUL, which PostgreSQL cannot store. Neither database can store lone surrogates.
    """
    return text.replace("\0", "\N{REPLACEMENT CHARACTER}").encode(errors="replace").decode()


SanitizeForStorage = AfterValidator(sanitize_for_storage)
"""A validator for every text field of a message that is stored verbatim."""

MAX_RESPONSE_ITEMS = 100_000
"""The maximum number of items in a response that this installation produces itself."""


def _validate_datetime(value: Any, handler: Any) -> datetime:
    try:
        timestamp: datetime = handler(value)
    except ValidationError:
        raise PydanticCustomError(
            "instant", "a timestamp must have a date, a time and a UTC offset, such as 2026-12-18T09:30:00Z"
        ) from None
    try:
        return to_utc(timestamp)
    except ValueError as error:
        raise PydanticCustomError("instant", "{why}", {"why": str(error)}) from None


UtcDatetime = Annotated[AwareDatetime, WrapValidator(_validate_datetime)]
"""The type of every timestamp in a message, a request or a response."""


_EMAIL_PATTERN = re.compile(r"[A-Za-z0-9.!#$%&'*+/=?^_`{|}~-]{1,64}@[A-Za-z0-9](?:[A-Za-z0-9.-]{0,252}[A-Za-z0-9])?")


def validate_email_address(text: str) -> str:
    """Return the email address if it is valid, and raise `ValueError` otherwise."""
    try:
        if _EMAIL_PATTERN.fullmatch(text):
            return Address(addr_spec=text).addr_spec
    except (MessageError, IndexError, ValueError):  # The `email` package can raise any of these.
        pass
    raise ValueError(f"{text[:80]!r} is not an email address such as ada@example.org")


def _validate_secret_reference(text: str) -> str:
    if not is_secret_reference(text):
        raise ValueError("write secret://NAME, and keep the value in a file of that name in WARRENER_SECRETS")
    return text


SecretReference = Annotated[str, Field(max_length=1_000), AfterValidator(_validate_secret_reference)]
