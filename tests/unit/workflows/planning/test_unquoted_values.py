"""Numbers and the workflow's own simple paths may stand anywhere in a script, and other text may not."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.sources import KnownRun

PARAMS = {
    "steps": 5, "opts": "-O2 -g", "name": "a", "rates": [0.5], "nested": {"default": {"n": 2, "s": "a"}},
    "cc": {"choices": ["gcc", "clang"], "default": "gcc"}, "any": {"type": "any", "default": 1},
}  # fmt: skip
JOB = {
    "for_each": {"matrix": {"seed": "range(7, 9)", "rate": "params.rates", "model": ["m1"], "label": ["a b"]}},
    "inputs": {"exe": "sim", "data": "{{ params.name }}.csv", "all": "*.dat"},
    "outputs": "o/{{ model }}/{{ rate }}_{{ '%03d' % seed }}.png",
}


def parse(script: str, *, is_generated: bool = False, **fields: Any) -> WorkflowDefinition:
    definition = {"workflow": "w", "params": PARAMS, "tasks": {"t": {**JOB, "shell": script, **fields}}}
    return WorkflowDefinition.parse(definition, is_generated=is_generated)


@pytest.mark.parametrize(("script", "expected"), [
    ("{{ inputs.exe }} {{ label }}", "./sim 'a b'"),
    ("{{ params.cc }} a.c", "gcc a.c"),
    ('echo "{{ resources.cpus }} cores"', """echo ""'1'" cores\""""),
    ('CFLAGS="{{ params.opts }}" make', """CFLAGS=""'-O2 -g'"" make"""),
    ("echo $(( {{ params.steps }} * {{ params.nested.n }} )) {{ seed }}", "echo $(( 5 * 2 )) '7'"),
    ("Rscript -e 'png(\"{{ outputs }}\")'", "Rscript -e 'png(\"o/m1/0.5_007.png\")'"),
    ('sed "s/A/{{ rate }}/; s/B/{{ item.seed + 1 }}/; s/C/{{ model }}/" x', 'sed "s/A/0.5/; s/B/8/; s/C/m1/" x'),
    ("cat <<E\n{{ '%.1e' | format(rate) }} {{ label | length }}\nE", "cat <<E\n5.0e-01 3\nE"),
    ("#!/usr/bin/env python3\nprint({{ seed }})", "#!/usr/bin/env python3\nprint(7)"),
    ("echo {1..{{ params.steps }}}", "echo {1..5}"),
])  # fmt: skip
def test_plain_value_stands_anywhere(script: str, expected: str) -> None:
    run = KnownRun(parse(script), {})
    assert run.render(run.templates[0], run.get_first_item(0))["shell"] == expected


@pytest.mark.parametrize("value", [
    "params.name", "params.opts", "params.nested.s", "params.any", "params", "label", "item", "inputs", "inputs.data",
    "inputs.all", "params.name % 1", "params.name | format('%d')", "'%s' % params.name", "'%d; a' % 1",
    "'a' ~ params.name",
    "1 if seed else params.name", "params.rates + [params.name]", "params[params.name]", "params.name | basename",
    "params.steps | default(params.name)", "outputs | replace('o', params.name)", "run.owner",
])  # fmt: skip
def test_other_value_is_refused(value: str) -> None:
    with pytest.raises(InvalidWorkflowError, match="would be run as code by eval"):
        parse(f"eval {{{{ seed }}}} {{{{ {value} }}}}")


@pytest.mark.parametrize(
    "for_each", [{"over": ["a"], "literal": True}, {"lines": "a.txt"}, "data/*.txt", ["{{ params.name }}"]]
)
def test_items_that_are_data_are_refused(for_each: Any) -> None:
    with pytest.raises(InvalidWorkflowError, match="would be run as code by eval"):
        parse("eval {{ outputs }}", for_each=for_each, outputs="o/{{ item }}")


@pytest.mark.parametrize("value", ["inputs.exe", "'a'"])
def test_texts_of_a_workflow_function_are_never_plain(value: str) -> None:
    with pytest.raises(InvalidWorkflowError, match="would be run as code by eval"):
        parse(f"eval {{{{ {value} }}}}", is_generated=True)


@pytest.mark.parametrize("value", ["rate", "outputs"])
def test_text_in_the_place_of_an_expected_number_is_refused(value: str) -> None:
    with pytest.raises(InvalidWorkflowError, match="rate is the text 'reboot', but must be a number"):
        parse(f"eval {{{{ {value} }}}}").plan({"rates": ["reboot"]}, run=RunAttributes("run", "me"))


def test_plain_value_cannot_turn_another_into_code() -> None:
    workflow = parse("{{ inputs.exe }} -c {{ params.name }}", inputs={"exe": "bin/bash"})
    with pytest.raises(InvalidWorkflowError, match="would be run as code by bash"):
        workflow.plan({}, run=RunAttributes("run", "me"))
