"""Memory that grows from try to try."""

from __future__ import annotations

import pytest

from warrener.scheduling.retries import Retry, names_of
from warrener.workflow.planning.unresolved_spec import with_memory

GROWING = Retry.model_validate({"grow": {"memory": "2x"}})
GIB = 1024**3


@pytest.mark.parametrize(
    ("retry", "failed", "memory"),
    [
        (GROWING, [], GIB),
        (GROWING, ["oom", "exit", "timeout", "oom"], 4 * GIB),
        (Retry(count=3), ["oom"], GIB),
    ],
)
def test_memory_grows_with_each_want_of_it(retry, failed, memory):
    section = {"argv": ["a"], "resources": {"cpus": 2, "memory": GIB}}
    assert with_memory(section, retry, map(names_of, failed)) == {
        "argv": ["a"],
        "resources": {"cpus": 2, "memory": memory},
    }


@pytest.mark.parametrize("section", [{}, {"resources": {}}, {"resources": {"cpus": 2}}])
def test_a_job_without_a_bound_has_none_later(section):
    assert with_memory(section, GROWING, [names_of("oom")]) == section
