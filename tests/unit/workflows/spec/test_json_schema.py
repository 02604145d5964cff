"""Tests that the JSON Schema for editors agrees with the workflow parser."""

from __future__ import annotations

import re
from copy import deepcopy
from functools import reduce
from operator import getitem
from pathlib import Path

import pytest
from jsonschema import Draft202012Validator

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.json_schema import build_json_schema
from warrener.workflows.yaml_reader import parse_yaml

ROOT = Path(__file__).parents[4]
SCHEMA = build_json_schema()
VALIDATOR = Draft202012Validator(SCHEMA)

SECTIONS = {
    "environment": ["{}", "{pip: {packages: [a==1], python: '3.11'}}", "{conda: [a=1], pip: [b]}"],
    "stage": ["[{from: 'https://h/x', to: x}, {from: x, to: 'file:y'}]"],
    "job": [
        "{argv: [a, 1, true, '{{ params.p }}'], env: {A: 1}, files: {a: b}}",
        "{shell: echo}",
        "{argv: '{{ params.p }}'}",
        (
            "{argv: [a], before: {shell: b, skip_exit: 5}, after: {argv: [c], always: true, sets_result: true, "
            "timeout: 1m}}"
        ),
        "{program: gromacs, args: [a, 1], target: hpc, target_options: {partition: gpu, qos: a, account: b}}",
        "{argv: [a], resources: {cpus: 0.5, memory: 8 GiB, disk: '{{ params.p }}GB', gpus: 1}}",
    ],
    "call": ["{function: a.b}", "{function: a.b, args: {x: [1]}, once: true}"],
}
TOPS = [
    "", "version: '1'", "description: d", "defaults: {retries: 3, timeout: 1h30m}",
    "defaults: {retries: {count: 1, delay: 0.5, backoff: 3, max_delay: 1d, on: [exit, 'exit:75'], not_on: [timeout]}}",
    "defaults: {slots: 3, on_lost: hold, lease: 5m}",
    "defaults: {timeout: 1m, retries: {grow: {timeout: 2x, memory: [4GiB, 16GiB], max: {timeout: 4h, memory: 8GiB}}}}",
    "defaults: {timeout: 1m, retries: {grow: {timeout: [5m, 2h], max: 1h}}}",
]  # fmt: skip
VALID = [
    f"workflow: w\nparams: {{p: x, q: {{type: list, required: false}}, r: null, s: {{default: 1}},"
    f" n: {{min: 1, max: 2.5, choices: [1, 2]}}, t: {{pattern: a, default: a}}, u: {{type: url}}}}\n{top}\n"
    f"tasks:\n  t: {{{section[1:-1] if kind == 'job' else f'{kind}: {section}'}, "
    "priority: 0, start_timeout: 5m, deadline: 10}\n"
    for top in TOPS
    for kind, sections in SECTIONS.items()
    for section in sections
]
INVALID = [
    "tasks: {t: {argv: [a]}}",
    "workflow: W\ntasks: {t: {argv: [a]}}",
    "workflow: w\ntasks: {}",
    "workflow: w\nversion: 1\ntasks: {t: {argv: [a]}}",
    "workflow: w\nschedule: {crom: daily}\ntasks: {t: {argv: [a]}}",
    "workflow: w\ntasks: {t: {}}",
    "workflow: w\ntasks: {t: {argv: [a], call: {function: a.b}}}",
    "workflow: w\ntasks: {t: {argv: [a], shell: b}}",
    "workflow: w\ntasks: {t: {job: {}}}",
    "workflow: w\ntasks: {t: {argv: [a], program: b}}",
    "workflow: w\ntasks: {t: {argv: [a], target_options: {partition: -a}}}",
    "workflow: w\ntasks: {t: {argv: [a], target_options: {uid: a}}}",
    "workflow: w\ntasks: {t: {argv: [[a]]}}",
    "workflow: w\ntasks: {t: {argv: [a], before: {argv: [b], shell: c}}}",
    "workflow: w\ntasks: {t: {argv: [a], before: {argv: [b], skip_exit: 0}}}",
    "workflow: w\ntasks: {t: {argv: [a], after: {always: true}}}",
    "workflow: w\ntasks: {t: {argv: [a], retries: {on: [lost]}}}",
    "workflow: w\ntasks: {t: {argv: [a], timeout: 1m, retries: {grow: {timeout: 2}}}}",
    "workflow: w\ntasks: {t: {argv: [a], priority: 10}}",
    "workflow: w\ntasks: {t: {argv: [a], timeout: 5 parsecs}}",
    "workflow: w\ntasks: {t: {argv: [a], retries: {cuont: 1}}}",
    "workflow: w\ntasks: {t: {argv: [a], needs: a}}",
    "workflow: w\ntasks: {t: {stage: []}}",
    "workflow: w\ntasks: {t: {argv: [a], files: '{{ run.id }}'}}",
    "workflow: w\ntasks: {t: {switch: {cases: '{{ run.id }}'}}}",
    "workflow: w\ntasks: {t: {argv: [a], for_each: {over: 2}}}",
    "workflow: w\ntasks: {t: {argv: [a], limits: {name: a, unit: 2}}}",
    "workflow: w\ntasks: {t: {argv: [a], resources: {memory: 8}}}",
    "workflow: w\ntasks: {t: {argv: [a], resources: {cpus: 0}}}",
    "workflow: w\ntasks: {t: {argv: [a], resources: {mem: 8GiB}}}",
    "workflow: w\ntasks: {t: {stage: [{from: a}]}}",
    "workflow: w\ntasks: {t: {environment: {manager: conda}}}",
    "workflow: w\ntasks: {t: {call: {args: {}}}}",
    "workflow: w\ntasks: {'-': {argv: [a]}}",
    "workflow: w\nparams: {p: {type: int}}\ntasks: {t: {argv: [a]}}",
]


@pytest.mark.sampled
@pytest.mark.parametrize("text", VALID)
def test_valid_workflow_matches_schema(text):
    value, _ = parse_yaml(text, "x")
    WorkflowDefinition.parse(value)
    VALIDATOR.validate(value)


@pytest.mark.parametrize("text", INVALID)
def test_invalid_workflow_is_rejected_by_schema_and_parser(text):
    value, _ = parse_yaml(text, "x")
    assert not VALIDATOR.is_valid(value)
    with pytest.raises(InvalidWorkflowError):
        WorkflowDefinition.parse(value)


def load_examples():
    """Return the workflows of the example files and of the documentation, by the place where they appear."""
    texts = {str(path.relative_to(ROOT)): path.read_text() for path in sorted(ROOT.glob("examples/**/*.y*ml"))}
    for page in (ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))):
        blocks = re.findall(r"^```yaml\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)
        texts |= {f"{page.relative_to(ROOT)}-{n}": text for n, text in enumerate(blocks)}
    return {
        name: parse_yaml(text, name)[0] for name, text in texts.items() if re.search(r"^workflow:", text, re.MULTILINE)
    }


# Only the loader resolves `include` and `config`, and these tests give the examples directly to the parser.
EXAMPLES = {name: example for name, example in load_examples().items() if {"include", "config"}.isdisjoint(example)}


def iter_paths(value, path=()):
    """Yield the path of every value inside a JSON value."""
    children = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, child in children:
        yield (*path, key)
        yield from iter_paths(child, (*path, key))


def list_distinct_fields():
    """Return an example and a path in it for each field that the examples use. Short examples are preferred."""
    found = {}
    for example in sorted(EXAMPLES.values(), key=lambda example: len(str(example))):
        for path in iter_paths(example):
            is_named = path[0] in ("tasks", "params", "workflows") and len(path) > 1
            steps = (path[0], "NAME", *path[2:]) if is_named else path
            found.setdefault(".".join(step if isinstance(step, str) else "N" for step in steps), (example, path))
    return [pytest.param(*place, id=name) for name, place in found.items()]


def get_problems(workflow):
    try:
        WorkflowDefinition.parse(workflow)
    except InvalidWorkflowError as error:
        return error.problems
    return []


@pytest.mark.sampled
@pytest.mark.parametrize("name", EXAMPLES)
def test_every_example_matches_schema(name):
    assert not get_problems(EXAMPLES[name])
    VALIDATOR.validate(EXAMPLES[name])


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize(("example", "path"), list_distinct_fields())
def test_schema_accepts_every_value_that_parser_accepts_and_no_misspelled_field(example, path):
    workflow, key = deepcopy(example), path[-1]
    parent = reduce(getitem, path[:-1], workflow)
    original = parent[key]
    for value in (None, 2, "5m", "{{ run.id }}", [], {}, [original]):
        parent[key] = value
        if not get_problems(workflow):
            VALIDATOR.validate(workflow)
    if isinstance(key, str):
        del parent[key]
        parent[f"{key}x"] = original
        # A key that the parser does not call an unknown field is a name that the user chose.
        if any(f"unknown field '{key}x'" in problem for problem in get_problems(workflow)):
            assert not VALIDATOR.is_valid(workflow)


def test_every_property_has_a_description():
    forms = [(name, form) for name, model in SCHEMA["$defs"].items() for form in model.get("anyOf", [model])]
    described = {
        f"{model}.{name}": field.get("description")
        for model, form in forms
        for name, field in form.get("properties", {}).items()
    }
    assert {"RetryPolicy.delay", "TaskFieldsSpec.shell"} <= described.keys()
    assert [name for name, description in described.items() if not description] == []


def test_schema_omits_the_fields_that_users_do_not_write():
    assert SCHEMA["$defs"]["TaskFieldsSpec"]["properties"].keys().isdisjoint({"setup", "code", "secrets"})
    assert SCHEMA["properties"].keys().isdisjoint({"directory_inode", "source_paths"})


def test_default_durations_are_written_as_in_a_workflow():
    assert SCHEMA["$defs"]["ScheduleSpec"]["properties"]["misfire_after"]["default"] == "5m"


@pytest.mark.slow
def test_schema_is_a_valid_json_schema():
    Draft202012Validator.check_schema(SCHEMA)
