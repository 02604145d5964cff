"""Tests for retry policies: delays, retryable causes, and resources and parameters that change between attempts."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import timedelta
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from warrener.core.errors import FailureCause
from warrener.formats.durations import parse_duration
from warrener.scheduling.retries import (
    COUNTED_CAUSES,
    JITTER,
    UNCOUNTED_CAUSES,
    RetryPolicy,
    RetryResourceGrowth,
    compute_retry_delay,
)

SECONDS = st.floats(min_value=0, max_value=1e8)
CAUSES = st.lists(
    st.sampled_from(COUNTED_CAUSES) | st.integers(1, 255).map(lambda code: f"exit:{code}"), unique=True, max_size=5
).map(tuple)
RETRIES = st.builds(
    RetryPolicy,
    count=st.integers(0, 100),
    delay=SECONDS,
    backoff=st.floats(1, 10),
    max_delay=SECONDS,
    on=st.none() | CAUSES,
    not_on=CAUSES,
)


@given(RETRIES, st.integers(1, 200), st.sampled_from(FailureCause), st.integers())
def test_delay_is_within_jitter_and_never_above_max_delay(retry, failed, cause, seed):
    delay = compute_retry_delay(retry, failed, cause, Random(seed))
    if failed > retry.count or not retry.should_retry(cause):
        assert delay is None
        return
    expected = min(retry.delay.total_seconds() * retry.backoff ** (failed - 1), retry.max_delay.total_seconds())
    assert delay is not None
    assert timedelta(0) <= delay <= retry.max_delay
    assert delay.total_seconds() <= expected * (1 + JITTER) + 1e-5
    assert delay.total_seconds() >= expected * (1 - JITTER) - 1e-5


def test_first_retry_waits_base_delay_and_later_ones_back_off():
    retry = RetryPolicy(count=3, delay="10s", backoff=3)
    middle = Random(0)
    middle.uniform = lambda low, high: (low + high) / 2
    delays = [compute_retry_delay(retry, failed, FailureCause.EXIT, middle) for failed in (1, 2, 3, 4)]
    assert delays == [timedelta(seconds=10), timedelta(seconds=30), timedelta(seconds=90), None]


def test_jitter_spreads_retries_of_tasks_that_fail_together():
    retry, rng = RetryPolicy(count=1, delay="10s"), Random(1)
    delays = {compute_retry_delay(retry, 1, FailureCause.EXIT, rng) for _ in range(50)}
    assert len(delays) == 50
    assert timedelta(seconds=9) <= min(delays) < max(delays) <= timedelta(seconds=11)


@pytest.mark.parametrize(
    ("written", "seconds"),
    [
        (0, 0), (90, 90), (1.5, 1.5), ("500ms", 0.5), ("30s", 30), ("5m", 300), ("2h", 7200), ("1d", 86400),
        ("1h30m", 5400), ("5", 5), (" 0.5 ", 0.5), ("1.5h", 5400), (" 1h 30m ", 5400), (timedelta(minutes=1), 60),
    ],
)  # fmt: skip
def test_common_duration_formats_are_parsed(written, seconds):
    assert parse_duration(written).total_seconds() == seconds


@pytest.mark.parametrize(
    "written", [-1, "-1s", "", "-5", "5 parsecs", "s", None, True, [], float("nan"), float("inf"), "9999999d", 10**400]
)
def test_invalid_duration_is_rejected_with_hint(written):
    with pytest.raises(ValueError, match="duration"):
        parse_duration(written)


@given(st.text(alphabet="0123456789.msdh -", max_size=20))
def test_any_text_parses_as_duration_or_raises_value_error(text):
    with suppress(ValueError):
        assert parse_duration(text) >= timedelta(0)


def test_number_is_shorthand_for_retry_count():
    assert RetryPolicy.model_validate(3) == RetryPolicy(count=3)


@pytest.mark.parametrize(
    "wrong", [{"count": -1}, {"count": 101}, {"count": True}, {"backoff": 0.5}, {"cuont": 1}, True]
)
def test_invalid_retry_policy_is_rejected(wrong):
    with pytest.raises(ValidationError):
        RetryPolicy.model_validate(wrong)


@given(RETRIES, st.sampled_from(sorted(UNCOUNTED_CAUSES)), st.none() | st.integers(-64, 255))
def test_uncounted_cause_never_uses_retry(retry, cause, code):
    assert compute_retry_delay(retry, 1, cause, Random(0), exit_code=code) is None


@pytest.mark.parametrize(
    ("written", "cause", "code", "again"),
    [
        ({}, "exit", 3, True), ({}, "timeout", -15, True), ({}, "oom", -9, False), ({}, "before", 1, False),
        ({"on": ["exit:75"]}, "exit", 75, True), ({"on": ["exit:75"]}, "exit", 3, False),
        ({"on": ["exit:75"]}, "before", 75, True), ({"on": ["exit"]}, "before", 75, False),
        ({"on": ["exit:143"]}, "timeout", -15, False), ({"on": ["exit:137"]}, "exit", -9, True),
        ({"not_on": ["exit:3"]}, "exit", 3, False), ({"not_on": ["exit:3"]}, "exit", 4, True),
        ({"on": ["exit"], "not_on": ["exit"]}, "exit", 1, False), ({"not_on": ["timeout"]}, "timeout", None, False),
    ],
)  # fmt: skip
def test_cause_is_retried_if_listed_and_not_excluded(written, cause, code, again):
    assert RetryPolicy.model_validate(written).should_retry(cause, code) is again


@pytest.mark.parametrize("name", ["exit:0", "exit:256", "exit:-9", "exit:", "exit:01", "exti", "preempted", 3, None])
def test_invalid_cause_is_rejected(name):
    with pytest.raises(ValidationError, match=r"cause|retried automatically"):
        RetryPolicy.model_validate({"on": [name]})


def test_misspelled_cause_error_suggests_nearest_and_lists_all():
    with pytest.raises(
        ValidationError, match=f"expected {', '.join(COUNTED_CAUSES)}, or an exit code.*did you mean 'exit'"
    ):
        RetryPolicy.model_validate({"on": ["exti"]})


GROWING = st.floats(1.001, 100).map(lambda factor: f"{factor:.3f}x")


@given(GROWING, st.floats(1, 1e6), st.floats(1, 1e7), st.integers(0, 100))
def test_timeout_grows_with_each_attempt_until_maximum(factor, first, maximum, times):
    grow = RetryResourceGrowth.model_validate({"timeout": factor, "max": maximum})
    before, now = (grow.compute_amount("timeout", first, n) for n in (times, times + 1))
    if before is None or before >= grow.max.timeout.total_seconds():
        assert now is None
    else:
        assert before < now <= grow.max.timeout.total_seconds()


def test_growth_steps_are_applied_in_order():
    grow = RetryResourceGrowth.model_validate({"memory": ["4GiB", "16GiB", "64GiB"], "max": "32GiB"})
    amounts = [grow.compute_amount("memory", 2**30, times) for times in range(5)]
    assert amounts == [2**30, 4 * 2**30, 16 * 2**30, 32 * 2**30, None]
    assert grow.compute_amount("timeout", 60, 3) == 60


@pytest.mark.parametrize(
    ("wrong", "description"),
    [
        ("2x", "expected a mapping of the resources"), ({}, "specifies no resource to increase"),
        ({"timeout": "1x"}, "write 2x"),
        ({"timeout": "101x"}, "at most 100x"), ({"timeout": 2}, "expected a factor such as 2x"),
        ({"timeout": ["2h", "1h"]}, "larger than the one before"), ({"memory": ["much"]}, "is not a valid size"),
        ({"memory": [True, 2]}, "expected a size, such as 4GiB"), ({"memory": [2.5]}, "expected a size"),
        ({"memory": [0]}, "between 1 byte and 1024 TiB"),
        ({"memory": "2x", "timeout": "2x", "max": "4h"}, "max: {memory: 256GiB, timeout: 4h}"),
        ({"timeout": [f"{n}m" for n in range(1, 30)]}, "1 to 20 increasing steps"),
    ],
)  # fmt: skip
def test_invalid_growth_is_rejected(wrong, description):
    with pytest.raises(ValidationError, match=re.escape(description)):
        RetryPolicy.model_validate({"grow": wrong})


def test_out_of_memory_is_retried_if_memory_grows():
    assert RetryPolicy.model_validate({"grow": {"memory": "2x"}}).should_retry("oom")


@given(RETRIES)
def test_retry_policy_round_trips_through_json(retry):
    again = RetryPolicy.model_validate_json(retry.model_dump_json(exclude_defaults=True))
    assert again == retry


def test_default_retry_policy_serializes_to_empty_object():
    assert RetryPolicy().model_dump_json(exclude_defaults=True) == "{}"
