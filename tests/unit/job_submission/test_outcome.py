"""Tests for turning a finished job's exit status and output file into a task output or an error."""

from __future__ import annotations

import os

import pytest

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.sdk.redaction import SecretRedactor
from warrener.targets import attempt_creation
from warrener.targets.base import JobFinished, JobLost
from warrener.targets.output_reader import LocalOutputReader
from warrener_services.job_submission.outcome import get_job_output

NOTHING_SECRET = SecretRedactor([])


def output_file(directory):
    file = attempt_creation.get_output_path(directory / "attempts/a")
    file.parent.mkdir(parents=True, exist_ok=True)
    return file


def outcome(directory, ended=None, last_lines=""):
    return get_job_output(
        ended or JobFinished(0, 1.0),
        LocalOutputReader(directory / "attempts/a"),
        last_lines,
        NOTHING_SECRET,
        timeout_s=5.0,
    )


def failure(directory, ended=None, last_lines=""):
    with pytest.raises(TaskFailedError) as failed:
        outcome(directory, ended, last_lines)
    return failed.value


def test_output_defaults_to_exit_code(tmp_path):
    assert outcome(tmp_path) == {"exit_code": 0}


def test_job_without_timeout_can_exceed_time_limit_of_target(tmp_path):
    with pytest.raises(TaskFailedError, match="longer than the target's default time limit") as failed:
        get_job_output(JobFinished(-9, 0.0, "timeout"), LocalOutputReader(tmp_path), "", NOTHING_SECRET, timeout_s=None)
    assert failed.value.cause == FailureCause.TIMEOUT


def test_output_is_read_from_output_file(tmp_path):
    output_file(tmp_path).write_text('{"rows": [1, 2.5, null, "ü", "\\u0000"]}')
    assert outcome(tmp_path) == {"rows": [1, 2.5, None, "ü", "\0"]}


@pytest.mark.parametrize(
    ("ended", "cause", "args"),
    [
        (JobFinished(3, 1.0), FailureCause.EXIT, "exit code 3"),
        (JobFinished(-11, 1.0), FailureCause.EXIT, "killed by SIGSEGV"),
        (JobFinished(-40, 1.0), FailureCause.EXIT, "killed by signal 40"),
        (JobFinished(137, 1.0), FailureCause.EXIT, "exit code 137"),
        (JobFinished(134, 1.0), FailureCause.EXIT, "SIGABRT"),
        (JobFinished(137, 1.0, out_of_memory=True), FailureCause.OOM, "the job ran out of memory"),
        (JobFinished(0, 1.0, stop_reason="timeout"), FailureCause.TIMEOUT, "timeout of 5 s"),
        (
            JobFinished(-15, 1.0, stop_reason="lease"),
            FailureCause.LOST,
            "the job was killed because its lease expired",
        ),
        (JobFinished(-15, 1.0, stop_reason="cancelled"), FailureCause.CANCELLED, "stopped: cancelled"),
        (JobFinished(127, 0.0, error="the command x cannot be started"), FailureCause.ERROR, "the command x cannot"),
        (JobLost("it cannot start", can_requeue=False), FailureCause.ERROR, "it cannot start"),
    ],
)
def test_failure_message_has_cause_and_last_log_lines(tmp_path, ended, cause, args):
    failed = failure(tmp_path, ended, "Traceback: boom")
    assert failed.cause is cause
    assert failed.exit_code == (-9 if isinstance(ended, JobLost) else ended.exit_code)
    assert args in str(failed)
    assert str(failed).endswith("\nTraceback: boom")


@pytest.mark.parametrize(
    ("raw", "args"),
    [
        (b'{"a": 1,\n "b" 2}', "line 2, column 6"),
        (b"\xff\xfe\xff", "is not JSON"),
        (b'"\\ud800"', "is not JSON that can be stored"),
        (b"[NaN]", "NaN is not a JSON number"),
        (b"[" * 20_000, "is not JSON"),
        (b'"' + b"x" * MAX_OUTPUT_BYTES + b'"', "is larger than 65536 bytes"),
        (b"", "line 1, column 1"),
    ],
)
def test_invalid_output_error_describes_problem(tmp_path, raw, args):
    output_file(tmp_path).write_bytes(raw)
    failed = failure(tmp_path)
    assert failed.cause is FailureCause.ERROR
    assert args in str(failed)


def test_output_that_is_not_regular_file_fails_without_hanging(tmp_path):
    os.mkfifo(output_file(tmp_path))
    assert "it is not a file" in str(failure(tmp_path))
    output_file(tmp_path).unlink()
    output_file(tmp_path).mkdir()
    assert "it is not a file" in str(failure(tmp_path))


def test_output_symlink_is_not_followed(tmp_path):
    output_file(tmp_path).symlink_to("/etc/hostname")
    assert "cannot be read" in str(failure(tmp_path))
