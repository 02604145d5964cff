"""Tests for parsing command-line arguments and input files."""

from __future__ import annotations

import io
import os
from datetime import UTC, datetime
from pathlib import Path

import pytest

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.cli.input_parsing import parse_datetime, read_definition, read_mapping, read_params
from warrener_services.cli.options import split_run_and_task

DEFINITION = WorkflowDefinition.parse(
    {
        "workflow": "plots",
        "params": {"day": {"type": "string"}, "n": {"type": "integer"}, "sizes": [1], "deep": True},
        "tasks": {"plot": {"argv": ["plot"]}},
    }
)


def test_run_and_task_are_split_at_slash() -> None:
    assert split_run_and_task("01h8xk2m/plot") == ("01h8xk2m", "plot")
    assert split_run_and_task("01h8xk2m") == ("01h8xk2m", None)
    assert split_run_and_task("01h8xk2m", "plot") == ("01h8xk2m", "plot")
    with pytest.raises(InvalidRequestError, match="already includes a task"):
        split_run_and_task("01h8xk2m/plot", "table")


@pytest.mark.parametrize("text", ["/plot", "01h8xk2m/", "/"])
def test_empty_run_or_task_name_is_rejected(text: str) -> None:
    with pytest.raises(InvalidRequestError, match="RUN or RUN/TASK"):
        split_run_and_task(text)


def test_param_values_are_parsed_by_declared_type() -> None:
    pairs = ["day=2026-11-21", "n=5", "sizes=[1, 2]", "deep=false"]
    assert read_params(DEFINITION.params, pairs) == {
        "day": "2026-11-21", "n": 5, "sizes": [1, 2], "deep": False,
    }  # fmt: skip
    assert read_params(DEFINITION.params, ["day=5"]) == {"day": "5"}
    assert read_params(DEFINITION.params, ["day=a=b"]) == {"day": "a=b"}


def test_command_line_params_override_params_file(tmp_path: Path) -> None:
    file = tmp_path / "params.yaml"
    file.write_text("day: monday\nn: 1\n")
    assert read_params(DEFINITION.params, ["n=2"], [file]) == {"day": "monday", "n": 2}


def test_timestamp_must_have_offset_and_be_in_range() -> None:
    assert parse_datetime("2026-12-23T07:00+01:00") == datetime(2026, 12, 23, 6, tzinfo=UTC)
    for wrong in ("2026-12-23T06:00", "tomorrow", "0001-01-01T00:00+14:00", ""):
        with pytest.raises(InvalidRequestError, match="is not a valid timestamp"):
            parse_datetime(wrong)


def test_param_without_value_is_rejected() -> None:
    with pytest.raises(InvalidRequestError, match="name=value"):
        read_params(DEFINITION.params, ["day"])


def test_params_file_must_exist_and_contain_mapping(tmp_path: Path) -> None:
    with pytest.raises(InvalidRequestError, match="No such file"):
        read_params(DEFINITION.params, [], [tmp_path / "nope.yaml"])
    listed = tmp_path / "list.yaml"
    listed.write_text("- 1\n")
    with pytest.raises(InvalidRequestError, match="mapping"):
        read_params(DEFINITION.params, [], [listed])


def test_directory_is_rejected_as_workflow_file(tmp_path: Path) -> None:
    with pytest.raises(InvalidWorkflowError, match="is a directory"):
        read_definition(str(tmp_path))


def test_stdin_is_decoded_like_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b'\xef\xbb\xbf{"a": "\xf0\x9f\x98\x80"}'), "utf-8"))
    assert read_mapping("-") == {"a": "\N{GRINNING FACE}"}
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x81"), "utf-8"))
    with pytest.raises(InvalidWorkflowError, match="stdin: cannot be read: it is binary"):
        read_definition("-")


def test_unreadable_stdin_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    with os.fdopen(os.open(os.devnull, os.O_WRONLY), encoding="utf-8") as for_writing:
        for stdin in (None, for_writing):
            monkeypatch.setattr("sys.stdin", stdin)
            with pytest.raises(InvalidWorkflowError, match="stdin: cannot be read"):
                read_definition("-")
