"""The calls of a function share one parsed definition, which must not change any of their plans."""

from __future__ import annotations

import json
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.plan import RunAttributes
from warrener_services.scheduler.lifecycle.python import _add_arguments, _parse_call, _split_arguments

TEXTS = st.sampled_from(
    ["x", "a b", "", "a.txt", "{{ attempt }}", "{{ '{{' }}", "{% if %}", "secret://A", "\0", "\r\n"]
)
VALUES = st.recursive(
    st.none() | st.integers() | st.floats() | TEXTS,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(TEXTS, inner, max_size=2),
    max_leaves=3,
)
OPTIONS = {"cache": True, "retries": 2, "outputs": ["a.txt"], "env": {"N": "{{ run.id }}"}, "pip": ["six"]}


def plan(fields: Any, arguments: Any) -> list[Any]:
    try:
        definition = _parse_call(json.dumps({"workflow": "w", "tasks": {"call": fields}}))
        tasks = _add_arguments(definition.plan({}, run=RunAttributes("run", "ada")), arguments).tasks
    except InvalidWorkflowError as error:
        return [*error.problems]
    return [(json.loads(task.spec_json), task.policy, task.scheduling_key, task.is_unresolved) for task in tasks]


@given(st.dictionaries(TEXTS, VALUES, max_size=2), st.sets(st.sampled_from(sorted(OPTIONS))))
def test_plan_is_that_of_the_call_with_its_arguments(values: dict[str, Any], options: set[str]) -> None:
    fields = {"function": "flow:step", **{name: OPTIONS[name] for name in options}}
    assert isinstance(plan(fields, None)[0], tuple)
    fields["kwargs"] = {name: {"$type": "result", "value": value} for name, value in values.items()}
    assert plan(*_split_arguments(fields)) == plan(fields, None)
