"""Tests that the JSON Schema for editors agrees with the workflow parser."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.scheduling.retries import ResourceGrowth, RetryPolicy
from warrener.workflow.loader import parse_yaml
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.spec.control_flow import DependencySpec, ForEachSpec
from warrener.workflow.spec.json_schema import build_json_schema
from warrener.workflow.spec.kinds import (
    AfterHookSpec,
    BeforeHookSpec,
    CallSpec,
    EnvSpec,
    JobSpec,
    StageItemSpec,
    SwitchSpec,
)
from warrener.workflow.spec.params import ParamSpec
from warrener.workflow.spec.task import TaskDefaultsSpec, TaskFieldsSpec
from warrener.workflow.spec.workflow import WorkflowFieldsSpec

SCHEMA = build_json_schema()
TYPES = {
    "string": str, "integer": int, "number": (int, float), "boolean": bool, "array": list, "object": dict,
    "null": type(None),
}  # fmt: skip


def fits(value, schema):
    """Return whether `value` matches `schema`. A keyword that `RULES` does not implement raises `KeyError`."""
    return all(RULES[token](value, rule, schema) for token, rule in schema.items())


def is_type(value, rule, _):
    names = rule if isinstance(rule, list) else [rule]
    return any(isinstance(value, TYPES[n]) and (n == "boolean" or not isinstance(value, bool)) for n in names)


def reference(value, rule, _):
    return fits(value, SCHEMA["$defs"][rule.removeprefix("#/$defs/")])


def others(value, rule, schema):
    if not isinstance(value, dict):
        return True
    rest = [item for name, item in value.items() if name not in schema.get("properties", {})]
    return all(rule is not False and fits(item, rule) for item in rest)


def properties(value, rule, _):
    return not isinstance(value, dict) or all(fits(value[name], rule[name]) for name in rule if name in value)


RULES = {
    **dict.fromkeys(["$schema", "$defs", "title", "description", "default", "examples"], lambda *_: True),
    "$ref": reference,
    "type": is_type,
    "properties": properties,
    "additionalProperties": others,
    "required": lambda v, rule, _: not isinstance(v, dict) or all(name in v for name in rule),
    "propertyNames": lambda v, rule, _: not isinstance(v, dict) or all(fits(name, rule) for name in v),
    "minProperties": lambda v, rule, _: not isinstance(v, dict) or len(v) >= rule,
    "items": lambda v, rule, _: not isinstance(v, list) or all(fits(item, rule) for item in v),
    "minItems": lambda v, rule, _: not isinstance(v, list) or len(v) >= rule,
    "anyOf": lambda v, rule, _: any(fits(v, each) for each in rule),
    "oneOf": lambda v, rule, _: sum(fits(v, each) for each in rule) == 1,
    "enum": lambda v, rule, _: v in rule,
    "const": lambda v, rule, _: v == rule,
    "pattern": lambda v, rule, _: not isinstance(v, str) or re.search(rule, v) is not None,
    "maxLength": lambda v, rule, _: not isinstance(v, str) or len(v) <= rule,
    "minimum": lambda v, rule, _: not isinstance(v, (int, float)) or v >= rule,
    "maximum": lambda v, rule, _: not isinstance(v, (int, float)) or v <= rule,
}

SECTIONS = {
    "env": ["{}", "{requirements: [a==1], python: '3.11'}", "{lock: 'a==1 --hash=sha256:0'}"],
    "stage": ["[{from: 'https://h/x', to: x}, {from: x, to: 'file:y'}]"],
    "job": [
        "{argv: [a, 1, true, '{{ params.p }}'], env: {A: 1}, files: {a: b}}",
        "{shell: echo}",
        "{argv: '{{ params.p }}'}",
        (
            "{argv: [a], before: {shell: b, skip_exit: 5}, after: {argv: [c], always: true, sets_result: true, "
            "timeout: 1m}}"
        ),
        "{application: gromacs, args: [a, 1], target: hpc, options: {partition: gpu, qos: a, account: b}}",
        "{argv: [a], resources: {cpus: 0.5, memory: 8 GiB, disk: '{{ params.p }}GB', gpus: 1, time: 2h}}",
    ],
    "call": ["{function: a.b}", "{function: a.b, args: {x: [1]}, once: true}"],
}
TOPS = [
    "", "version: '1'", "description: d", "defaults: {retry: 3, timeout: 1h30m}",
    "defaults: {retry: {count: 1, delay: 0.5, backoff: 3, max_delay: 1d, on: [exit, 'exit:75'], not_on: [timeout]}}",
    "defaults: {slots: 3, on_lost: hold, lease: 5m}",
    "defaults: {timeout: 1m, retry: {grow: {timeout: 2x, memory: [4GiB, 16GiB], max: {timeout: 4h, memory: 8GiB}}}}",
    "defaults: {timeout: 1m, retry: {grow: {timeout: [5m, 2h], max: 1h}, change: {}}}",
]  # fmt: skip
RIGHT = [
    f"workflow: w\nparams: {{p: x, q: {{type: list, required: false}}, r: null, s: {{default: 1}},"
    f" n: {{min: 1, max: 2.5, choices: [1, 2]}}, t: {{pattern: a, default: a}}, u: {{type: url}}}}\n{top}\n"
    f"tasks:\n  t: {{{kind}: {section}, priority: 0, start_timeout: 5m, deadline: 10}}\n"
    for top in TOPS
    for kind, sections in SECTIONS.items()
    for section in sections
]
WRONG = [
    "tasks: {t: {job: {argv: [a]}}}",
    "workflow: W\ntasks: {t: {job: {argv: [a]}}}",
    "workflow: w\ntasks: {}",
    "workflow: w\nversion: 1\ntasks: {t: {job: {argv: [a]}}}",
    "workflow: w\nschedule: {crom: daily}\ntasks: {t: {job: {argv: [a]}}}",
    "workflow: w\ntasks: {t: {}}",
    "workflow: w\ntasks: {t: {job: {argv: [a]}, call: {function: a.b}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a], shell: b}}}",
    "workflow: w\ntasks: {t: {job: {}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a], application: b}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a], options: {partition: -a}}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a], options: {uid: a}}}}",
    "workflow: w\ntasks: {t: {job: {argv: [[a]]}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a], before: {argv: [b], shell: c}}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a], before: {argv: [b], skip_exit: 0}}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a], after: {always: true}}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a]}, retry: {on: [lost]}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a]}, timeout: 1m, retry: {grow: {timeout: 2}}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a]}, priority: 10}}",
    "workflow: w\ntasks: {t: {job: {argv: [a]}, timeout: 5 parsecs}}",
    "workflow: w\ntasks: {t: {job: {argv: [a]}, retry: {cuont: 1}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a]}, needs: a}}",
    "workflow: w\ntasks: {t: {stage: []}}",
    "workflow: w\ntasks: {t: {job: {argv: [a], resources: {memory: 8}}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a], resources: {cpus: 0}}}}",
    "workflow: w\ntasks: {t: {job: {argv: [a], resources: {mem: 8GiB}}}}",
    "workflow: w\ntasks: {t: {stage: [{from: a}]}}",
    "workflow: w\ntasks: {t: {env: {manager: conda}}}",
    "workflow: w\ntasks: {t: {call: {args: {}}}}",
    "workflow: w\ntasks: {'-': {job: {argv: [a]}}}",
    "workflow: w\nparams: {p: {type: int}}\ntasks: {t: {job: {argv: [a]}}}",
]


@pytest.mark.parametrize("text", RIGHT)
def test_valid_workflow_matches_schema(text):
    value, _ = parse_yaml(text, "x")
    WorkflowDefinition.parse(value)
    assert fits(value, SCHEMA)


@pytest.mark.parametrize("text", WRONG)
def test_invalid_workflow_is_rejected_by_schema_and_parser(text):
    value, _ = parse_yaml(text, "x")
    assert not fits(value, SCHEMA)
    with pytest.raises(InvalidWorkflowError):
        WorkflowDefinition.parse(value)


def test_every_example_matches_schema():
    for path in sorted(Path(__file__).parents[4].glob("examples/**/*.y*ml")):
        value, _ = parse_yaml(path.read_text(), path.name)
        if isinstance(value, dict) and "workflow" in value:
            WorkflowDefinition.parse(value)
            assert fits(value, SCHEMA), path


def fields(model):
    return {field.alias or name for name, field in model.model_fields.items()}


DEFS = SCHEMA["$defs"]


@pytest.mark.parametrize(
    ("schema", "names"),
    [
        (SCHEMA, fields(WorkflowFieldsSpec)),
        (DEFS["task"], fields(TaskFieldsSpec)),
        (SCHEMA["properties"]["defaults"], fields(TaskDefaultsSpec)),
        (DEFS["retry"]["anyOf"][1], fields(RetryPolicy)),
        (DEFS["param"]["anyOf"][1], fields(ParamSpec)),
        (DEFS["env"], fields(EnvSpec)),
        (DEFS["stage"]["items"], fields(StageItemSpec)),
        (DEFS["job"], fields(JobSpec) - {"setup", "code", "secrets"} | {"shell"}),
        (DEFS["job"]["properties"]["before"], fields(BeforeHookSpec) | {"shell"}),
        (DEFS["job"]["properties"]["after"], fields(AfterHookSpec) | {"shell"}),
        (DEFS["retry"]["anyOf"][1]["properties"]["grow"], fields(ResourceGrowth)),
        (DEFS["call"], fields(CallSpec)),
        (DEFS["switch"], fields(SwitchSpec)),
        (DEFS["for_each"], fields(ForEachSpec)),
        (DEFS["task"]["properties"]["needs"]["items"]["anyOf"][1], fields(DependencySpec)),
    ],
)
def test_schema_has_same_fields_as_models(schema, names):
    assert schema["properties"].keys() == names


def test_schema_is_json_serializable():
    assert json.loads(json.dumps(SCHEMA)) == SCHEMA
