"""Retry policies: whether and when a failed task is retried, and whether it gets more time or memory.

A failure has a cause, and often the exit code of the command that failed. `exit:75` denotes a cause with a specific
code. As in shells, a command that was killed by signal 9 has the code 137.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from datetime import timedelta
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Annotated, Any, Literal

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainSerializer,
    WithJsonSchema,
    model_validator,
)
from pydantic.json_schema import SkipJsonSchema

from warrener.core.errors import FailureCause
from warrener.formats.duration_fields import (
    Duration,
    PositiveDuration,
)
from warrener.formats.durations import MAX_DURATION, parse_duration
from warrener.formats.sizes import SIZE_REGEX, parse_size
from warrener.formats.validation_messages import format_name, suggest_name
from warrener.formats.yaml_shorthands import JsonSchemaTypeHint, ShortForm, ShortFormModel

if TYPE_CHECKING:
    from random import Random

JITTER = 0.1
"""Retry delays vary randomly by ± this fraction, so that tasks that failed together are not retried together."""


# ── Resource growth ──────────────────────────────────────────────────────────────────────────────────────────────

GrowableResource = Literal["timeout", "memory"]
RESOURCE_BY_CAUSE: dict[str, GrowableResource] = {"timeout": "timeout", "oom": "memory"}
"""The resource that may grow after a failure with each cause. No other cause increases a resource."""

MAX_MEMORY_BYTES = 1024**5
_FACTOR = re.compile(r"(\d{1,3}(?:\.\d{1,3})?)x")
_MAX_FACTOR = 100
_MAX_STEPS = 20


def _parse_factor(value: str) -> float:
    found = _FACTOR.fullmatch(value.replace(" ", ""))
    if found is None or not 1 < float(found[1]) <= _MAX_FACTOR:
        raise ValueError(
            f"{value[:40]!r} is not a growth factor; write 2x (more than 1x, at most 100x), or a list of steps"
        )
    return float(found[1])


def _parse_growth(value: Any, parse: Any) -> Any:
    """Parse how a resource grows on retries: either a factor such as `2x`, or a list of the amounts for each retry."""
    if isinstance(value, str):
        return _parse_factor(value)
    if not isinstance(value, (list, tuple)) or not 1 <= len(value) <= _MAX_STEPS:
        raise ValueError(f"expected a factor such as 2x, or a list of 1 to {_MAX_STEPS} increasing steps")
    steps = tuple(parse(step) for step in value)
    if any(after <= before for before, after in pairwise(steps)):
        raise ValueError("each step must be larger than the one before")
    return steps


def _parse_bytes(value: Any) -> int:
    if isinstance(value, bool) or not isinstance(value, (int, str)):
        raise ValueError("expected a size, such as 4GiB")  # noqa: TRY004 - pydantic collects ValueErrors
    size = parse_size(value) if isinstance(value, str) else value
    if not 0 < size <= MAX_MEMORY_BYTES:
        raise ValueError("a memory size must be between 1 byte and 1024 TiB")
    return size


def _parse_seconds(value: Any) -> float:
    return parse_duration(value).total_seconds()


def _serialize_growth(value: float | tuple[float, ...]) -> str | tuple[int | float, ...]:
    if not isinstance(value, tuple):
        return f"{value:g}x"
    return tuple(int(step) if step == int(step) else step for step in value)  # A size cannot be parsed from a float.


_Growth = float | tuple[float, ...]
_MemoryBytes = Annotated[
    int, BeforeValidator(_parse_bytes), WithJsonSchema({"type": ["integer", "string"], "pattern": SIZE_REGEX})
]
_FactorText = Annotated[str, Field(pattern=r"^[\d. ]+x *$")]
_MemoryGrowth = Annotated[
    _Growth,
    BeforeValidator(
        partial(_parse_growth, parse=_parse_bytes), json_schema_input_type=_FactorText | list[_MemoryBytes]
    ),
    PlainSerializer(_serialize_growth),
]
_TimeoutGrowth = Annotated[
    _Growth,
    BeforeValidator(partial(_parse_growth, parse=_parse_seconds), json_schema_input_type=_FactorText | list[Duration]),
    PlainSerializer(_serialize_growth),
]


class RetryResourceCaps(BaseModel):
    """The maximum memory and timeout that retries may grow to."""

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)

    memory: _MemoryBytes | None = None
    """The maximum memory."""
    timeout: PositiveDuration | None = None
    """The maximum timeout."""


class RetryResourceGrowth(BaseModel):
    """How the timeout and memory grow on retries: by a factor (`2x`) or in explicit steps (`[4GiB, 16GiB]`)."""

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)

    memory: _MemoryGrowth | None = None
    """How the memory grows after an out-of-memory failure."""
    timeout: _TimeoutGrowth | None = None
    """How the timeout grows after a timeout."""
    max: Annotated[RetryResourceCaps, JsonSchemaTypeHint(RetryResourceCaps | Duration | _MemoryBytes)] = (
        RetryResourceCaps()
    )
    """The upper bounds. If only one resource grows, this may be a plain value instead of a mapping."""

    @model_validator(mode="before")
    @classmethod
    def _accept_a_bare_max(cls, value: Any) -> Any:
        if not isinstance(value, dict):
            raise ValueError("expected a mapping of the resources to increase, such as {timeout: 2x, max: 4h}")  # noqa: TRY004
        growing = [name for name in ("memory", "timeout") if value.get(name) is not None]
        maximum = value.get("max")
        if not growing:
            raise ValueError("specifies no resource to increase; write timeout: 2x, or memory: 2x")
        if maximum is None or isinstance(maximum, (dict, RetryResourceCaps)):
            return value
        if len(growing) > 1:
            raise ValueError("max: both memory and timeout grow, so write max: {memory: 256GiB, timeout: 4h}")
        return value | {"max": {growing[0]: maximum}}

    def compute_amount(self, resource: GrowableResource, initial: float, times: int) -> float | None:
        """Return the timeout or memory for the next try, after `times` tries ran out of it, or None if it cannot grow.

        `initial` is the amount for the first try. Amounts are in seconds or bytes.
        """
        growth = self.memory if resource == "memory" else self.timeout
        if growth is None or times == 0:
            return initial
        maximum = self._get_maximum(resource)
        before = _compute_step(growth, initial, times - 1)
        current = _compute_step(growth, initial, times)
        return None if current is None or before is None or before >= maximum else min(current, maximum)

    def _get_maximum(self, resource: GrowableResource) -> float:
        if resource == "memory":
            return self.max.memory or MAX_MEMORY_BYTES
        return (self.max.timeout or MAX_DURATION).total_seconds()


def _compute_step(growth: _Growth, initial: float, times: int) -> float | None:
    if times == 0:
        return initial
    if isinstance(growth, tuple):
        return growth[times - 1] if times <= len(growth) else None
    return initial * growth**times  # The factor is at most 10^200, because a task has at most 100 retries.


# ── Failure causes and retry policy ──────────────────────────────────────────────────────────────────────────────

COUNTED_CAUSES = ("exit", "error", "timeout", "oom", "before", "after", "stage", "env")
"""The failure causes that count against `retries`."""
DEFAULT_RETRY_CAUSES: frozenset[str] = frozenset(
    {FailureCause.EXIT, FailureCause.ERROR, FailureCause.TIMEOUT, FailureCause.STAGE, FailureCause.ENV}
)
"""The failure causes that are retried if `on` is not set."""

_AUTOMATIC_RETRY_HINT = (
    "is retried automatically and does not count against `retries`; "
    "remove it (`on_lost` controls what happens when a worker is lost)"
)
_NEVER_RETRIED_HINT = "is never retried, because another attempt would fail in the same way; remove it"
UNCOUNTED_CAUSES = {
    **dict.fromkeys(("lost", "preempted", "target_down"), _AUTOMATIC_RETRY_HINT),
    **dict.fromkeys(("template", "rejected", "cancelled", "poison"), _NEVER_RETRIED_HINT),
}
"""The causes that do not count against `retries`, each with the error shown if a workflow names it."""

_EXIT = re.compile(r"exit:([1-9]\d{0,2})")
_MAX_EXIT_CODE = 255
_CAUSES_WITH_EXIT_CODE = frozenset({"exit", "before", "after"})
_MAX_CAUSES = 300


def _parse_cause(value: Any) -> str:
    """Validate a cause listed in `on` or `not_on`, and raise `ValueError` if it is not allowed there."""
    name = value if isinstance(value, str) else ""
    if name in COUNTED_CAUSES or ((code := _EXIT.fullmatch(name)) and int(code[1]) <= _MAX_EXIT_CODE):
        return name
    if name in UNCOUNTED_CAUSES:
        raise ValueError(f"'{value}' {UNCOUNTED_CAUSES[value]}")
    suggestion = suggest_name(value, COUNTED_CAUSES)
    raise ValueError(
        f"{format_name(value)!r} is not a failure cause; expected {', '.join(COUNTED_CAUSES)}, "
        f"or an exit code such as exit:75{suggestion}"
    )


_CAUSE_SCHEMA = {"anyOf": [{"enum": list(COUNTED_CAUSES)}, {"type": "string", "pattern": f"^{_EXIT.pattern}$"}]}
CauseName = Annotated[str, BeforeValidator(_parse_cause), WithJsonSchema(_CAUSE_SCHEMA)]


FailureNames = frozenset[str]
"""The names under which a retry policy can match a failed try, as returned by `get_failure_names`."""


class RetryPolicy(ShortFormModel):
    """How often, when, and after which failures a task is retried.

    Attempts that were lost with their worker do not count, because `on_lost` handles them. The delay before retry k is
    `delay · backoff^(k-1)`, with ± 10 % jitter and at most `max_delay`. In YAML, `retries: 3` is short for `retries:
    {count: 3}`.
    """

    model_config = ConfigDict(defer_build=True)
    short_form = ShortForm(
        "count", (int,), "a number of retries, such as 3, or a mapping such as {count: 3, delay: 10s}"
    )

    count: int = Field(default=0, ge=0, le=100, strict=True)
    """The maximum number of retries after the first attempt."""
    delay: Duration = timedelta(seconds=10)
    """The delay before the first retry."""
    backoff: float = Field(default=2.0, ge=1, le=10)
    """The factor by which the delay grows after each further failure."""
    max_delay: Duration = timedelta(hours=1)
    """The maximum delay."""
    on: tuple[CauseName, ...] | None = Field(default=None, max_length=_MAX_CAUSES)
    """The failure causes to retry. The default is `exit`, `error`, `timeout`, `stage` and `env`."""
    not_on: tuple[CauseName, ...] = Field(default=(), max_length=_MAX_CAUSES)
    """The failure causes never to retry, even if `on` includes them."""
    on_classes: SkipJsonSchema[tuple[str, ...]] = Field(default=(), max_length=_MAX_CAUSES)
    """The exception classes in the `on` of a Python task, as `module:qualname`."""
    not_on_classes: SkipJsonSchema[tuple[str, ...]] = Field(default=(), max_length=_MAX_CAUSES)
    """Those in its `not_on`."""
    grow: RetryResourceGrowth | None = None
    """Increases the timeout or the memory for the next attempt."""

    def should_retry(self, cause: str, exit_code: int | None = None, classes: Iterable[str] = ()) -> bool:
        """Return whether a failure is retryable, regardless of the retries left. See `compute_retry_delay`."""
        names = get_failure_names(cause, exit_code).union(classes if cause == FailureCause.ERROR else ())
        defaults = DEFAULT_RETRY_CAUSES if self.grow is None else DEFAULT_RETRY_CAUSES | {"oom"}
        retried: Collection[str] = defaults if self.on is None else self.on
        is_selected = not names.isdisjoint([*retried, *self.on_classes])
        return is_selected and names.isdisjoint(self.not_on + self.not_on_classes)

    def may_retry(self, name: str) -> bool:
        """Return whether any failure that matches a name such as `oom`, `exit` or `exit:3` is retryable."""
        return any(
            name in get_failure_names(cause, code) and self.should_retry(cause, code)
            for cause in COUNTED_CAUSES
            for code in (range(1, _MAX_EXIT_CODE + 1) if cause in _CAUSES_WITH_EXIT_CODE else (None,))
        )

    def compute_amount(
        self, resource: GrowableResource, initial: float, failed: Iterable[FailureNames]
    ) -> float | None:
        """Return the timeout or memory for the try after these failures, or None if it cannot grow any further."""
        times = sum(any(RESOURCE_BY_CAUSE.get(name) == resource for name in names) for names in failed)
        return initial if self.grow is None else self.grow.compute_amount(resource, initial, times)


def get_failure_names(cause: str, exit_code: int | None = None) -> FailureNames:
    """Return the names by which a retry policy can refer to a failure: its cause, and `exit:CODE` if it has a code."""
    if exit_code is None or cause not in _CAUSES_WITH_EXIT_CODE:
        return frozenset({cause})
    return frozenset({cause, f"exit:{to_shell_exit_code(exit_code)}"})


def to_shell_exit_code(exit_code: int) -> int:
    """Convert a negative exit code, which denotes a signal, to the shell's convention of 128 plus the signal number."""
    return 128 - exit_code if exit_code < 0 else exit_code


def compute_retry_delay(
    retry: RetryPolicy,
    failed_tries: int,
    cause: str,
    rng: Random,
    *,
    exit_code: int | None = None,
    classes: Iterable[str] = (),
) -> timedelta | None:
    """Return the delay before the next try, or None if the task should not be retried.

    Args:
        retry: The task's retry policy.
        failed_tries: The number of failed tries, including this one but excluding lost attempts.
        cause: The cause of this failure.
        rng: The source of the jitter.
        exit_code: The exit code of the command that failed, if any.
        classes: The names of the class of the exception that a function has raised, and of its bases.
    """
    if failed_tries > retry.count or not retry.should_retry(cause, exit_code, classes):
        return None
    max_delay_s = retry.max_delay.total_seconds()
    growth = retry.backoff ** max(failed_tries - 1, 0)  # This is at most 10^99, because `count` is at most 100.
    delay_s = min(retry.delay.total_seconds() * growth, max_delay_s)
    return timedelta(seconds=min(delay_s * rng.uniform(1 - JITTER, 1 + JITTER), max_delay_s))
