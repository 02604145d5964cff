"""The bounds of values from other programs: numbers, texts, lists and mappings that travel.

A single value must not fill the memory of a scheduler, nor be too large for a sum or a column. So every field of
`messages.py` and `views.py` has bounds: one of these types, a pattern, or numbers of its own.

A moment that every part can keep: aware, in UTC, and far enough from both ends of the calendar.

`0001-01-01T00:00:00+14:00` is a date that Python reads, and there is no such moment in UTC. A database, a list or a sum
with a duration would fail on such a value later, when it is too late to refuse it.

Addresses of mail.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from email.errors import MessageError
from email.headerregistry import Address
from typing import Annotated, Any

from pydantic import AfterValidator, AwareDatetime, BeforeValidator, Field, ValidationError, WrapValidator
from pydantic_core import PydanticCustomError

MAX_INT32 = 2**31 - 1
"""The largest number of a column of whole numbers."""

Count = Annotated[int, Field(ge=0, le=MAX_INT32)]
"""A count."""
SequenceNumber = Annotated[int, Field(ge=0, le=2**63 - 1)]
"""A number that counts up for as long as a program lives, or a table."""
Int64 = Annotated[int, Field(ge=-(2**63), le=2**63 - 1)]
"""Any whole number in the store: an odd one must not make an answer fail."""
ExitCode = Annotated[int, Field(ge=-MAX_INT32, le=MAX_INT32)]
"""The exit code of a process."""
MAX_DURATION_S = 1e9
Seconds = Annotated[float, Field(ge=0, le=MAX_DURATION_S, allow_inf_nan=False)]
"""A length of time, of at most thirty years."""
CpuLoad = Annotated[float, Field(ge=0, le=1e6, allow_inf_nan=False)]
"""Runnable threads per core."""

MAX_SHORT_STRING_LENGTH = 255
ShortString = Annotated[str, Field(max_length=MAX_SHORT_STRING_LENGTH)]
"""A name that others gave: of a host, a lane, a member."""
LongString = Annotated[str, Field(max_length=64 * 1024 * 1024)]
"""A text that this deployment kept itself, such as a definition or a log."""

_MAX_MESSAGE_LENGTH = 1_000


def _truncate_message(value: Any) -> Any:
    if isinstance(value, str) and len(value) > _MAX_MESSAGE_LENGTH:
        return f"{value[: _MAX_MESSAGE_LENGTH - 1]}…"
    return value


MessageText = Annotated[str, Field(max_length=_MAX_MESSAGE_LENGTH), BeforeValidator(_truncate_message)]
"""A text for people. A longer one is cut, and never refused."""


def sanitize_for_storage(text: str) -> str:
    """Replace NUL, which programs print and PostgreSQL does not keep, and half characters, which no store keeps."""
    return text.replace("\0", "\N{REPLACEMENT CHARACTER}").encode(errors="replace").decode()


SanitizeForStorage = AfterValidator(sanitize_for_storage)
"""Of every text of a message that is stored as it is."""

MAX_RESPONSE_ITEMS = 100_000
"""The most items of an answer of this deployment's own."""


MIN_DATETIME = datetime(2, 1, 1, tzinfo=UTC)
MAX_DATETIME = datetime(9998, 12, 31, 23, 59, 59, 999_999, tzinfo=UTC)


def to_utc(timestamp: datetime) -> datetime:
    """Return an aware moment in UTC; raises ValueError near the ends of the calendar."""
    try:
        found = timestamp.astimezone(UTC)
    except OverflowError:
        found = None
    if found is None or not MIN_DATETIME <= found <= MAX_DATETIME:
        raise ValueError(f"a moment lies between {MIN_DATETIME.date()} and {MAX_DATETIME.date()}, in UTC")
    return found


def _validate_datetime(value: Any, handler: Any) -> datetime:
    try:
        timestamp: datetime = handler(value)
    except ValidationError:
        raise PydanticCustomError(
            "instant", "a moment has a date, a time and an offset from UTC, such as 2026-12-18T09:30:00Z"
        ) from None
    try:
        return to_utc(timestamp)
    except ValueError as error:
        raise PydanticCustomError("instant", "{why}", {"why": str(error)}) from None


UtcDatetime = Annotated[AwareDatetime, WrapValidator(_validate_datetime)]
"""The type of every moment in a message, a request or an answer."""


_EMAIL_PATTERN = re.compile(r"[A-Za-z0-9.!#$%&'*+/=?^_`{|}~-]{1,64}@[A-Za-z0-9](?:[A-Za-z0-9.-]{0,252}[A-Za-z0-9])?")


def validate_email_address(text: str) -> str:
    """Return an address of mail; raises ValueError."""
    try:
        if _EMAIL_PATTERN.fullmatch(text):
            return Address(addr_spec=text).addr_spec
    except (MessageError, IndexError, ValueError):  # any error of the library that writes mails
        pass
    raise ValueError(f"{text[:80]!r} is no address of mail; write one as ada@example.org")
