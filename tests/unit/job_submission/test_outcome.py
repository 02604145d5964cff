"""What the end of a job means."""

from __future__ import annotations

import os

import pytest

from warrener.core.errors import Cause, TaskFailed
from warrener.core.kinds import MAX_OUTPUT_BYTES
from warrener.targets import attempt_dir
from warrener.targets.base import Ended, Lost
from warrener.targets.output_reader import RecordReader
from warrener_services.job_submission.outcome import output_of
from warrener_services.job_submission.redaction import Redaction

NOTHING_SECRET = Redaction([])


def output_file(folder):
    file = attempt_dir.output_of(folder / "attempts/a")
    file.parent.mkdir(parents=True, exist_ok=True)
    return file


def outcome(folder, ended=None, last_lines=""):
    return output_of(
        ended or Ended(0, 1.0), RecordReader(folder / "attempts/a"), last_lines, NOTHING_SECRET, timeout_s=5.0
    )


def failure(folder, ended=None, last_lines=""):
    with pytest.raises(TaskFailed) as failed:
        outcome(folder, ended, last_lines)
    return failed.value


def test_without_an_output_it_is_the_exit_code(tmp_path):
    assert outcome(tmp_path) == {"exit_code": 0}


def test_a_job_without_a_timeout_can_run_out_of_time_at_its_place(tmp_path):
    with pytest.raises(TaskFailed, match="longer than its place allows") as failed:
        output_of(Ended(-9, 0.0, "timeout"), RecordReader(tmp_path), "", NOTHING_SECRET, timeout_s=None)
    assert failed.value.cause == Cause.TIMEOUT


def test_the_output_is_what_the_command_wrote(tmp_path):
    output_file(tmp_path).write_text('{"rows": [1, 2.5, null, "ü", "\\u0000"]}')
    assert outcome(tmp_path) == {"rows": [1, 2.5, None, "ü", "\0"]}


@pytest.mark.parametrize(
    ("ended", "cause", "words"),
    [
        (Ended(3, 1.0), Cause.EXIT, "exit code 3"),
        (Ended(-11, 1.0), Cause.EXIT, "killed by SIGSEGV"),
        (Ended(-40, 1.0), Cause.EXIT, "killed by signal 40"),
        (Ended(137, 1.0), Cause.EXIT, "exit code 137"),
        (Ended(137, 1.0, out_of_memory=True), Cause.OOM, "the memory of its host was full"),
        (Ended(0, 1.0, stopped="timeout"), Cause.TIMEOUT, "timeout of 5 s"),
        (Ended(-15, 1.0, stopped="lease"), Cause.LOST, "its lease ran out"),
        (Ended(-15, 1.0, stopped="cancelled"), Cause.CANCELLED, "stopped: cancelled"),
        (Ended(127, 0.0, error="the command x cannot be started"), Cause.ERROR, "the command x cannot"),
        (Lost("the runner died"), Cause.ERROR, "the runner died"),
    ],
)
def test_a_failure_says_why_and_ends_with_what_was_printed(tmp_path, ended, cause, words):
    failed = failure(tmp_path, ended, "Traceback: boom")
    assert failed.cause is cause
    assert failed.exit_code == (-9 if isinstance(ended, Lost) else ended.exit_code)
    assert words in str(failed)
    assert str(failed).endswith("\nTraceback: boom")


@pytest.mark.parametrize(
    ("raw", "words"),
    [
        (b'{"a": 1,\n "b" 2}', "line 2, column 6"),
        (b"\xff\xfe\xff", "is not JSON"),
        (b'"\\ud800"', "is not JSON that can be kept"),
        (b"[NaN]", "NaN is not a JSON number"),
        (b"[" * 20_000, "is not JSON that can be kept"),
        (b'"' + b"x" * MAX_OUTPUT_BYTES + b'"', "is larger than 65536 bytes"),
        (b"", "line 1, column 1"),
    ],
)
def test_a_bad_output_is_an_error_that_says_where(tmp_path, raw, words):
    output_file(tmp_path).write_bytes(raw)
    failed = failure(tmp_path)
    assert failed.cause is Cause.ERROR
    assert words in str(failed)


def test_an_output_that_is_no_file_does_not_hang(tmp_path):
    os.mkfifo(output_file(tmp_path))
    assert "it is not a file" in str(failure(tmp_path))
    output_file(tmp_path).unlink()
    output_file(tmp_path).mkdir()
    assert "it is not a file" in str(failure(tmp_path))


def test_an_output_that_is_a_link_is_not_followed(tmp_path):
    output_file(tmp_path).symlink_to("/etc/hostname")
    assert "cannot be read" in str(failure(tmp_path))
