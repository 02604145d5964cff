"""Tests that every attempt result can be sent as a report, whatever the task returned or raised."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.worker_harness import FakeScheduler
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.site_layout import SiteLayout
from warrener.messages.base import decode, encode
from warrener.messages.files import TaskFiles
from warrener.messages.reports import AttemptOutcome, ReportBatch
from warrener.messages.usage_and_progress import ProgressReport, RequestedResources, ResourceUsage
from warrener.model.ids import InstanceId
from warrener.worker.attempt_runner import add_details, discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.worker.results import (
    MAX_MESSAGE_CHARS,
    AttemptResult,
    build_failure_from_error,
    build_success,
)


def round_trip(result: AttemptResult) -> Any:
    """Encode and decode a result, and return the report that the scheduler would receive."""
    report = result.to_report(FakeScheduler().make_dispatch().ref, "0" * 32)
    raw = encode(ReportBatch(worker="w1", instance_id="b", reports=[report]))  # type: ignore[arg-type]
    assert len(raw) <= result.size_bytes + 200
    return decode(ReportBatch.KIND, raw, ReportBatch).reports[0]


def with_details(result: AttemptResult, **details: Any) -> AttemptResult:
    dispatch, site = FakeScheduler().make_dispatch(), SiteLayout("s", Path())
    add_details(result, AssignedAttempt(dispatch, site, "0" * 32, InstanceId("b"), None, discard_log, **details))
    return result


def test_size_of_report_includes_the_paths_that_a_job_has_found() -> None:
    files = TaskFiles(found="part.csv\n" * 1_000)
    assert round_trip(with_details(build_success(None, 1.0), files=files)).files == files


def test_failed_job_step_is_cause_in_report() -> None:
    report = round_trip(build_failure_from_error(TaskFailedError(FailureCause.AFTER, "no", exit_code=4), 1.0))
    assert (report.cause, report.exit_code) == (FailureCause.AFTER, 4)


def test_exit_summary_is_included_on_success_and_failure() -> None:
    failed = build_failure_from_error(TaskFailedError(FailureCause.EXIT, "it exited\nlast line", exit_code=3), 1.0)
    assert round_trip(with_details(build_success(1, 1.0), exit_summary="main exit 3")).message == "main exit 3"
    assert round_trip(with_details(failed, exit_summary="main exit 3")).message == "it exited; main exit 3\nlast line"


def nested(depth: int) -> Any:
    value: Any = []
    for _ in range(depth):
        value = [value]
    return value


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=20,
)


@given(json_values)
def test_any_json_output_round_trips(value: Any) -> None:
    report = round_trip(build_success(value, 1.0))
    assert report.outcome is AttemptOutcome.SUCCEEDED
    assert report.output == value


@pytest.mark.parametrize(
    "value",
    [object(), {1, 2}, float("inf"), "\ud800", {("a",): 1}, nested(150), nested(10_000), b"bytes", [10**5000]],
    ids=lambda value: type(value).__name__,
)
def test_non_json_output_fails_attempt_with_reason(value: Any) -> None:
    report = round_trip(build_success(value, 1.0))
    if value == nested(150):
        assert report.output == value
        return
    assert (report.outcome, report.cause) == (AttemptOutcome.FAILED, FailureCause.ERROR)
    assert "not JSON" in report.message


@pytest.mark.parametrize("value", [{1: "a", "1": "b"}, [{"x": {None: 1, "null": 2}}], {True: 1, "true": 2}])
def test_keys_that_collide_in_json_fail_attempt(value: Any) -> None:
    report = round_trip(build_success(value, 1.0))
    assert (report.outcome, report.cause) == (AttemptOutcome.FAILED, FailureCause.ERROR)
    assert "two keys that are identical in JSON" in report.message


def test_non_string_keys_are_converted_to_strings() -> None:
    assert round_trip(build_success({1: "a", None: "b"}, 0)).output == {"1": "a", "null": "b"}


def test_tuples_are_converted_to_lists() -> None:
    assert round_trip(build_success((1, (2, 3)), 0)).output == [1, [2, 3]]


@given(st.text(st.characters(codec=None), max_size=50).map(lambda text: text * 500))
def test_failure_message_is_sanitized_and_truncated(text: str) -> None:
    report = round_trip(build_failure_from_error(TaskFailedError(FailureCause.ENV, text, exit_code=2), 1.0))
    assert (report.cause, report.exit_code) == (FailureCause.ENV, 2)
    assert len(report.message) <= MAX_MESSAGE_CHARS
    assert "\0" not in report.message


def test_long_traceback_keeps_exception_and_last_frame() -> None:
    def deep(n: int) -> None:
        if n == 0:
            raise ValueError("x" * 100_000)
        deep(n - 1)

    with pytest.raises(ValueError) as caught:
        deep(200)
    report = round_trip(build_failure_from_error(caught.value, 1.0))
    assert report.message.startswith("ValueError: xxx")
    assert "raise ValueError" in report.message
    assert len(report.message) <= MAX_MESSAGE_CHARS


def test_failure_message_starts_with_exception_and_its_cause() -> None:
    def thumbnail() -> None:
        try:
            {}["size"]
        except KeyError as error:
            raise ValueError("no size") from error

    with pytest.raises(ValueError) as caught:
        thumbnail()
    first, second, where, *_ = build_failure_from_error(caught.value, 1.0).message.splitlines()
    assert (first, second) == ("ValueError: no size", "caused by KeyError: 'size'")
    assert where.strip().startswith("File ")
    assert "^^^" not in build_failure_from_error(caught.value, 1.0).message


def test_report_includes_resource_usage_and_progress() -> None:
    request = RequestedResources(cpus=0.1, memory_bytes=2**50, gpus=9, disk_bytes=2**50)
    used = ResourceUsage(memory_bytes=2**62, cpu_s=1e8 / 3, read_bytes=2**62, written_bytes=2**62, requested=request)
    progress = ProgressReport(fraction=1 / 3, message="\U0001f407" * 100, remaining_s=1 / 3)
    report = round_trip(AttemptResult(AttemptOutcome.SUCCEEDED, usage=used, progress=progress))
    assert (report.usage, report.progress) == (used, progress)


@pytest.mark.parametrize(("code", "reported"), [(-9, -9), (2**40, None), ("1", None)])
def test_invalid_exit_code_is_omitted(code: Any, reported: int | None) -> None:
    report = round_trip(build_failure_from_error(TaskFailedError(FailureCause.EXIT, "it failed", exit_code=code), 1.0))
    assert report.exit_code == reported
