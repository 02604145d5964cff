"""Tests for reading a recorded execution, and scaling it for the `makespan` benchmark."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from benchmarks.makespan import read_replay


def write_execution(file: Path, tasks: list[dict[str, Any]], durations_s: dict[str, float]) -> Path:
    executed = [{"id": name, "runtimeInSeconds": seconds} for name, seconds in durations_s.items()]
    workflow = {"specification": {"tasks": tasks}, "execution": {"tasks": executed}}
    file.write_text(json.dumps({"schemaVersion": "1.5", "workflow": workflow}))
    return file


def test_execution_is_scaled_to_the_bound_with_dependencies_from_either_end(tmp_path: Path) -> None:
    tasks: list[dict[str, Any]] = [{"id": "b", "parents": ["a"]}, {"id": "a", "children": ["c"]}, {"id": "c"}]
    file = write_execution(tmp_path / "fork.json", tasks, {"a": 10, "b": 30, "c": 20})

    replay = read_replay(file, slots=2, bound_s=4)

    assert replay.list_scheduling_s == 4
    assert replay.tasks == {
        "t0": {"needs": ["t1"], "expected_duration": 3, "call": {"function": "bench.wait", "args": {"seconds": 3}}},
        "t1": {"needs": [], "expected_duration": 1, "call": {"function": "bench.wait", "args": {"seconds": 1}}},
        "t2": {"needs": ["t1"], "expected_duration": 2, "call": {"function": "bench.wait", "args": {"seconds": 2}}},
    }


@pytest.mark.parametrize(
    ("task", "durations_s", "message"),
    [
        ({"id": "a", "parents": ["a"]}, {"a": 1}, "the dependencies have a cycle"),
        ({"id": "a", "parents": ["b"]}, {"a": 1}, "the field, task or run time 'b' is missing"),
        ({"id": "a"}, {}, "the field, task or run time 'a' is missing"),
        ({"id": "a"}, {"a": 0}, "no task has a run time above zero"),
    ],
)
def test_invalid_execution_is_rejected(
    tmp_path: Path, task: dict[str, Any], durations_s: dict[str, float], message: str
) -> None:
    file = write_execution(tmp_path / "bad.json", [task], durations_s)

    with pytest.raises(SystemExit, match=f"bad.json: {message}"):
        read_replay(file, slots=1, bound_s=1)
