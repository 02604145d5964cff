"""Retries: whether a failed task is tried again, when, and with more of what.

A failure has a cause, and often the exit code of the part that decided. `exit:75` is a cause with its code. A command
that signal 9 killed has the code 137, as shells say.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from datetime import timedelta
from itertools import pairwise
from typing import TYPE_CHECKING, Annotated, Any, Literal

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainSerializer,
    model_validator,
)

from warrener.core.errors import Cause
from warrener.core.json_utils import Json, compact
from warrener.core.sizes import read_size
from warrener.core.validation import meant, printable

if TYPE_CHECKING:
    from random import Random

JITTER = 0.1
"""A delay is spread by ± this part of itself, so that tasks that failed together do not come back together."""

LONGEST = timedelta(days=3650)
"""No duration of a workflow may be longer."""

_UNITS_S = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86_400.0}
_NUMBER = r"\d{1,12}(?:\.\d{1,9})?"
_PIECE = re.compile(rf"({_NUMBER})(ms|s|m|h|d)")
_WHOLE = re.compile(rf"(?:{_PIECE.pattern})+")
_HOW = "write a number of seconds, or a number with a unit: 500ms, 30s, 5m, 2h, 1d, 1h30m"


def read_duration(value: Any) -> timedelta:
    """Read a duration as people write it; raises ValueError, which explains the form."""
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
    elif isinstance(value, bool) or not isinstance(value, (int, float, str)):
        raise ValueError(f"expected a duration; {_HOW}")  # noqa: TRY004 - pydantic collects ValueErrors
    elif isinstance(value, str):
        seconds = _seconds_of(value)
    else:
        seconds = value
    if not 0 <= seconds <= LONGEST.total_seconds():  # also refuses NaN
        raise ValueError(f"a duration lies between 0 and {LONGEST.days} days")
    return timedelta(seconds=seconds)


def duration_text(seconds: float) -> str:
    """Write a duration as people do: `1h30m`."""
    words, left = [], seconds
    for unit, length_s in (("d", 86_400), ("h", 3_600), ("m", 60)):
        number, left = divmod(left, length_s)
        words += [f"{number:.0f}{unit}"] if number else []
    return "".join([*words, *([f"{left:g}s"] if left or not words else [])])


def _seconds_of(text: str) -> float:
    squeezed = text.strip().replace(" ", "")
    if re.fullmatch(_NUMBER, squeezed):  # environment variables have only texts
        return float(squeezed)
    if not _WHOLE.fullmatch(squeezed):
        raise ValueError(f"{text[:40]!r} is not a duration; {_HOW}")
    return sum(float(number) * _UNITS_S[unit] for number, unit in _PIECE.findall(squeezed))


def _above_zero(value: timedelta) -> timedelta:
    if not value:
        raise ValueError("must be longer than 0")
    return value


MIN_LEASE = timedelta(seconds=2)


def _long_enough_for_a_lease(value: timedelta) -> timedelta:
    if value < MIN_LEASE:
        raise ValueError(f"must be {MIN_LEASE.seconds}s or more, or the lease ends before a worker can start the task")
    return value


def _as_seconds(value: timedelta) -> float:
    seconds = value.total_seconds()
    return int(seconds) if seconds.is_integer() else seconds


Duration = Annotated[timedelta, BeforeValidator(read_duration), PlainSerializer(_as_seconds, return_type=float)]
"""A length of time: seconds in JSON, `30s`, `5m`, `2h`, `1d`, `500ms` where people write it."""

PositiveDuration = Annotated[Duration, AfterValidator(_above_zero)]

LeaseDuration = Annotated[Duration, AfterValidator(_long_enough_for_a_lease)]


# ── what grows ───────────────────────────────────────────────────────────────────────────────────────────────────

Grown = Literal["timeout", "memory"]
GROWS: dict[str, Grown] = {"timeout": "timeout", "oom": "memory"}
"""By cause, what the next try may have more of. No other cause lets them grow."""

LARGEST_MEMORY_BYTES = 1024**5
_FACTOR = re.compile(r"(\d{1,3}(?:\.\d{1,3})?)x")
_LARGEST_FACTOR = 100
_MOST_STEPS = 20


def _factor(value: str) -> float:
    found = _FACTOR.fullmatch(value.replace(" ", ""))
    if found is None or not 1 < float(found[1]) <= _LARGEST_FACTOR:
        raise ValueError(f"{value[:40]!r} is no growth; write 2x (more than 1x, at most 100x), or a list of steps")
    return float(found[1])


def _steps(value: Any, read: Any) -> Any:
    """Read a growth: a factor, or the amounts of the next tries."""
    if isinstance(value, str):
        return _factor(value)
    if not isinstance(value, (list, tuple)) or not 1 <= len(value) <= _MOST_STEPS:
        raise ValueError(f"expected a factor such as 2x, or a list of 1 to {_MOST_STEPS} growing steps")
    steps = tuple(read(one) for one in value)
    if any(after <= before for before, after in pairwise(steps)):
        raise ValueError("each step must be larger than the one before")
    return steps


def _bytes(value: Any) -> int:
    if isinstance(value, bool) or not isinstance(value, (int, str)):
        raise ValueError("expected a size, such as 4GiB")  # noqa: TRY004 - pydantic collects ValueErrors
    size = read_size(value) if isinstance(value, str) else value
    if not 0 < size <= LARGEST_MEMORY_BYTES:
        raise ValueError("a size of memory lies between 1 byte and 1024 TiB")
    return size


def _seconds(value: Any) -> float:
    return read_duration(value).total_seconds()


def _written(value: float | tuple[float, ...]) -> str | tuple[float, ...]:
    return value if isinstance(value, tuple) else f"{value:g}x"


_Steps = float | tuple[float, ...]
_AsWritten = PlainSerializer(_written)


class Most(BaseModel):
    """The largest amounts that a try may grow to."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    memory: Annotated[int, BeforeValidator(_bytes)] | None = None
    timeout: PositiveDuration | None = None


class Grow(BaseModel):
    """How timeout and memory grow: by a factor (`2x`), or in steps (`[4GiB, 16GiB]`).

    `max` bounds them; where only one of them grows, it may be written without its name.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    memory: Annotated[_Steps, BeforeValidator(lambda value: _steps(value, _bytes)), _AsWritten] | None = None
    timeout: Annotated[_Steps, BeforeValidator(lambda value: _steps(value, _seconds)), _AsWritten] | None = None
    max: Most = Field(default=Most())

    @model_validator(mode="before")
    @classmethod
    def _accept_a_bare_max(cls, value: Any) -> Any:
        if not isinstance(value, dict):
            raise ValueError("expected what grows, such as {timeout: 2x, max: 4h}")  # noqa: TRY004
        growing = [name for name in ("memory", "timeout") if value.get(name) is not None]
        most = value.get("max")
        if not growing:
            raise ValueError("says nothing that grows: write timeout: 2x, or memory: 2x")
        if most is None or isinstance(most, (dict, Most)):
            return value
        if len(growing) > 1:
            raise ValueError("max: memory and timeout grow, so write max: {memory: 256GiB, timeout: 4h}")
        return value | {"max": {growing[0]: most}}

    def amount(self, what: Grown, first: float, times: int) -> float | None:
        """Return the amount for a try, after so many others had too little; None if it cannot grow any more.

        `first` is that of the first try; the unit is seconds, or bytes.
        """
        how = self.memory if what == "memory" else self.timeout
        if how is None or times == 0:
            return first
        most = self._most(what)
        before, now = _step(how, first, times - 1), _step(how, first, times)
        return None if now is None or before is None or before >= most else min(now, most)

    def _most(self, what: Grown) -> float:
        if what == "memory":
            return self.max.memory or LARGEST_MEMORY_BYTES
        return (self.max.timeout or LONGEST).total_seconds()


def _step(how: _Steps, first: float, times: int) -> float | None:
    if times == 0:
        return first
    if isinstance(how, tuple):
        return how[times - 1] if times <= len(how) else None
    return first * how**times  # at most 10^200: a task has at most 100 further tries


# ── which failures count ─────────────────────────────────────────────────────────────────────────────────────────

COUNTED = ("exit", "error", "timeout", "oom", "before", "after", "stage", "env")
"""The causes that count against `retry`."""
USUAL: frozenset[str] = frozenset({Cause.EXIT, Cause.ERROR, Cause.TIMEOUT, Cause.STAGE, Cause.ENV})
"""The causes that are tried again if `on` is not written."""

_BY_ITSELF = "is tried again by itself and costs no retry; leave it out (`on_lost` says what follows a lost worker)"
_NEVER = "is never tried again, because another try would end alike; leave it out"
APART = {
    **dict.fromkeys(("lost", "preempted", "target_down"), _BY_ITSELF),
    **dict.fromkeys(("template", "refused", "cancelled", "poison"), _NEVER),
}
"""Causes that do not count against `retry`, each with the reason why nobody may name it."""

_EXIT = re.compile(r"exit:([1-9]\d{0,2})")
_LARGEST_EXIT = 255
_WITH_EXIT = frozenset({"exit", "before", "after"})
_MOST_NAMED = 300
_MOST_CHANGED_BYTES = 16 * 1024


def _cause(value: Any) -> str:
    """Read a cause of `on` or `not_on`; raises ValueError."""
    name = value if isinstance(value, str) else ""
    if name in COUNTED or ((code := _EXIT.fullmatch(name)) and int(code[1]) <= _LARGEST_EXIT):
        return name
    if name in APART:
        raise ValueError(f"'{value}' {APART[value]}")
    near = meant(value, COUNTED)
    raise ValueError(f"{printable(value)!r} is no cause{near}; there are {', '.join(COUNTED)}, and codes: exit:75")


CauseName = Annotated[str, BeforeValidator(_cause)]


def _small(change: Mapping[str, Mapping[str, Json]]) -> Mapping[str, Mapping[str, Json]]:
    if len(compact(change)) > _MOST_CHANGED_BYTES:
        raise ValueError(f"has more than {_MOST_CHANGED_BYTES // 1024} KiB: pass large data in files")
    return change


Change = Annotated[Mapping[CauseName, Mapping[str, Json]], AfterValidator(_small)]


Failure = frozenset[str]
"""The names of a failed try, as `names_of` gives them."""


class Retry(BaseModel):
    """How often, when and after which causes a failed task is tried again.

    Attempts that were lost with their worker do not count: `on_lost` rules those. The delay before retry k is
    `delay · backoff^(k-1)`, at most `max_delay`, ± 10 % by chance. In a workflow `retry: 3` is short for
    `retry: {count: 3}`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)

    count: int = Field(default=0, ge=0, le=100, strict=True)
    """Further tries after the first."""
    delay: Duration = timedelta(seconds=10)
    backoff: float = Field(default=2.0, ge=1, le=10)
    max_delay: Duration = timedelta(hours=1)
    on: tuple[CauseName, ...] | None = Field(default=None, max_length=_MOST_NAMED)
    """The causes that are worth another try; None: the usual ones."""
    not_on: tuple[CauseName, ...] = Field(default=(), max_length=_MOST_NAMED)
    """The causes that are not, even if `on` has them."""
    grow: Grow | None = None
    change: Change = Field(default={}, max_length=_MOST_NAMED)
    """By cause, parameters that the tries after it have instead of the run's."""
    child: Literal["resume", "fresh", "always_resume"] = "resume"
    """Whether a retry resumes the task's failed inner run or starts a new one.

    `always_resume` also resumes it after an upstream task has run again.
    """

    @model_validator(mode="before")
    @classmethod
    def _accept_a_count(cls, value: Any) -> Any:
        if isinstance(value, int) and not isinstance(value, bool):
            return {"count": value}
        if isinstance(value, (dict, Retry)):
            return value
        raise ValueError("expected how many further tries, such as 3, or a mapping such as {count: 3, delay: 10s}")

    def covers(self, cause: str, exit_code: int | None = None) -> bool:
        """Tell whether a failure is worth another try."""
        names = names_of(cause, exit_code)
        usual = (USUAL if self.grow is None else USUAL | {"oom"}) | self.change.keys()
        wanted: Collection[str] = usual if self.on is None else self.on
        return not names.isdisjoint(wanted) and names.isdisjoint(self.not_on)

    def amount(self, what: Grown, first: float, failed: Iterable[Failure]) -> float | None:
        """Return how much of something a try has after others have failed; None if it cannot grow any more."""
        times = sum(any(GROWS.get(name) == what for name in names) for names in failed)
        return first if self.grow is None else self.grow.amount(what, first, times)

    def changed(self, failed: Iterable[Failure]) -> dict[str, Json]:
        """Return the parameters that a try has instead of the run's, after others have failed; the latest count."""
        found: dict[str, Json] = {}
        for names in failed:
            for name in sorted(names):  # `exit` before `exit:3`, which is more exact
                found |= self.change.get(name, {})
        return found


def names_of(cause: str, exit_code: int | None = None) -> Failure:
    """Return the names of a failure: its cause, and perhaps the exit code of the part that decided."""
    if exit_code is None or cause not in _WITH_EXIT:
        return frozenset({cause})
    return frozenset({cause, f"exit:{as_in_shells(exit_code)}"})


def as_in_shells(exit_code: int) -> int:
    """Return an exit code as shells have it: 128 and the number of the signal that killed the command."""
    return 128 - exit_code if exit_code < 0 else exit_code


def next_delay(
    retry: Retry, failed_tries: int, cause: str, rng: Random, *, exit_code: int | None = None
) -> timedelta | None:
    """Return how long to wait before the next try, or None when there is none.

    `failed_tries` counts the tries that failed, this one included; lost ones are not counted. `exit_code` is that of
    the part that decided.
    """
    if failed_tries > retry.count or not retry.covers(cause, exit_code):
        return None
    longest_s = retry.max_delay.total_seconds()
    growth = retry.backoff ** max(failed_tries - 1, 0)  # at most 10^99: count is at most 100
    delay_s = min(retry.delay.total_seconds() * growth, longest_s)
    return timedelta(seconds=min(delay_s * rng.uniform(1 - JITTER, 1 + JITTER), longest_s))
