"""Tests for increasing a job's memory request on retries."""

from __future__ import annotations

import pytest

from warrener.scheduling.retries import RetryPolicy, get_failure_names
from warrener.workflows.planning.unresolved_spec import apply_memory_growth

GROWING = RetryPolicy.model_validate({"grow": {"memory": "2x"}})
GIB = 1024**3


@pytest.mark.parametrize(
    ("retry", "failed", "memory"),
    [
        (GROWING, [], GIB),
        (GROWING, ["oom", "exit", "timeout", "oom"], 4 * GIB),
        (RetryPolicy(count=3), ["oom"], GIB),
    ],
)
def test_memory_grows_after_each_out_of_memory_failure(retry, failed, memory):
    spec = {"argv": ["a"], "resources": {"cpus": 2, "memory": GIB}}
    assert apply_memory_growth(spec, retry, map(get_failure_names, failed)) == {
        "argv": ["a"],
        "resources": {"cpus": 2, "memory": memory},
    }


@pytest.mark.parametrize("spec", [{}, {"resources": {}}, {"resources": {"cpus": 2}}])
def test_job_without_memory_request_is_unchanged(spec):
    assert apply_memory_growth(spec, GROWING, [get_failure_names("oom")]) == spec
