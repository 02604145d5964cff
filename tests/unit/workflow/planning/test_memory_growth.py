"""Memory that grows from try to try."""

from __future__ import annotations

import pytest

from warrener.scheduling.retries import RetryPolicy, get_failure_names
from warrener.workflow.planning.unresolved_spec import apply_memory_growth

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
def test_memory_grows_with_each_want_of_it(retry, failed, memory):
    spec = {"argv": ["a"], "resources": {"cpus": 2, "memory": GIB}}
    assert apply_memory_growth(spec, retry, map(get_failure_names, failed)) == {
        "argv": ["a"],
        "resources": {"cpus": 2, "memory": memory},
    }


@pytest.mark.parametrize("spec", [{}, {"resources": {}}, {"resources": {"cpus": 2}}])
def test_a_job_without_a_bound_has_none_later(spec):
    assert apply_memory_growth(spec, GROWING, [get_failure_names("oom")]) == spec
