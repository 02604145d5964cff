"""A value has one type, wherever it is typed."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from math import inf
from pathlib import Path
from random import Random

import pytest
import yaml

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.sdk.values.parameter_types import ApprovalFields
from warrener.workflows.loader import load_workflow
from warrener.workflows.param_values import ValueReader, format_param_text, restore_types
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.spec.params import parse_params, resolve_params
from warrener.workflows.spec.task_kinds import JobSpec
from warrener.workflows.spec.value_types import ValueType
from warrener_services.cli.input_parsing import read_params
from warrener_services.cli.sweep import iter_param_rows
from warrener_services.control_plane.runs.run_admission import SubmissionPlanner
from warrener_services.gateway.workflows.catalog import parse_param_texts

REFUSED = "refused"


class Ways:
    """Gives the parameter `x` a value in every way. `header` declares it, or gives it a default."""

    def __init__(self, directory: Path, header: str) -> None:
        self.directory = directory
        self.header = header
        self.definition = self.load("")

    def load(self, extra: str, **overrides):
        path = self.write("w.yaml", f"workflow: w\ntasks: {{t: {{shell: 'true'}}}}\n{self.header}\n{extra}\n")
        return load_workflow(path, overrides=overrides)

    def write(self, name: str, text: str) -> Path:
        (self.directory / name).write_text(text)
        return self.directory / name

    def submit(self, layer, definition=None):
        definition = definition or self.definition
        return definition.resolve_params(SubmissionPlanner(definition).read_params(json.loads(json.dumps(layer))))["x"]

    def by_option(self, text: str):
        return self.submit(read_params(self.definition.params, [f"x={text}"]))

    def by_form(self, text: str):
        return self.submit(parse_param_texts({}, {"x": text}, self.definition.params))

    def by_sweep(self, text: str):
        cell = text.replace('"', '""')
        [row] = iter_param_rows(Path("sweep.csv"), f'x\n"{cell}"\n', self.definition.params)
        if row.problems:
            raise InvalidWorkflowError(row.problems)
        return self.submit(row.params)

    def by_file(self, text: str):
        return self.submit(read_params(self.definition.params, [], [self.write("mine.yaml", f"x: {text}")]))

    def by_values(self, text: str):
        return self.submit({}, self.load(f"values:\n  prod:\n    x: {text}", values_for="prod"))

    def by_schedule(self, text: str):
        definition = self.load(f"schedule:\n  cron: 0 0 * * *\n  params:\n    x: {text}")
        return self.submit(definition.definition["schedule"]["params"], definition)

    def by_answer(self, text: str):
        fields = self.definition.params
        return resolve_params(fields, ValueReader(fields).read_text("x", text, "x"))["x"]

    def by_json_file(self, text: str):
        return self.submit(read_params(self.definition.params, [], [self.write("mine.json", f'{{"x": {text}}}')]))

    def by_request(self, text: str):
        return self.submit({"x": json.loads(text)})

    def give(self, text: str, *ways: str) -> set[str]:
        """Return the distinct outcomes as JSON, which tells 1 from 1.0 and from true."""
        outcomes = set()
        for way in ways or ("option", "form", "sweep", "file", "values", "schedule", "answer"):
            try:
                outcomes.add(json.dumps(getattr(self, f"by_{way}")(text)))
            except (InvalidWorkflowError, InvalidRequestError):
                outcomes.add(json.dumps(REFUSED))
        return outcomes


@pytest.mark.parametrize(("header", "text", "expected"), [
    *((header, text, text) for header in ("config: {x: first}", "params: {x: first}", "params: {x: {type: string}}")
      for text in ("2301E5", "1.10", "007", "12", "NO", "1_000", ".inf", "2026-01-05", "12:30")),
    *(("config: {x: true}", text, expected) for text, expected in
      [("False", False), ("TRUE", True), ("no", REFUSED), ("0", REFUSED), ("flase", REFUSED)]),
    ("config: {x: 5}", "0.10", 0.1), ("config: {x: 5}", "1_000_000", 1_000_000), ("config: {x: 5}", "1,5", REFUSED),
    ("config: {x: 5}", "auto", REFUSED), ("config: {x: 5}", ".inf", "+Infinity"), ("config: {x: 5}", "010", REFUSED),
    ("config: {x: 5}", "null", None), ("config: {x: a}", "null", None), ("params: {x: 5}", "2.5", 2.5),
    ("config: {x: none}", "false", REFUSED), ("params: {x: none}", "false", REFUSED),
    ("config: {x: auto}", "8", REFUSED), ("params: {x: all}", "21", "21"), ("config: {x: all}", "[a, b]", REFUSED),
    ("params: {x: {type: string, default: none}}", "false", "false"),
    ("params: {x: {type: any, default: none}}", "false", False),
    ("params: {x: [0.5]}", "[0.05, 0.10, 1.50, 2]", [0.05, 0.1, 1.5, 2]), ("params: {x: [1]}", "[1, a]", REFUSED),
    ("params: {x: [a]}", "[1.10, 007, 3]", ["1.10", "007", "3"]), ("params: {x: [1]}", "2", REFUSED),
    ("params: {x: {type: list}}", "[0.05, 0.10]", [0.05, 0.1]), ("params: {x: {type: list}}", "[0.9, 0.10]", REFUSED),
    ("params: {x: {type: list}}", "[3.9, 3.10]", REFUSED), ("params: {x: {type: list}}", "[DE, NO]", ["DE", "NO"]),
    ("params: {x: {items: {type: string}}}", "[3.9, 3.10]", ["3.9", "3.10"]),
    ("params: {x: {items: {type: integer, min: 1}}}", "[1, 0]", REFUSED),
    ("params: {x: {items: {fields: {n: {type: integer}}}}}", "[{}]", REFUSED),
    ("config: {x: {a: [{b: v1}], c: true}}", "{a: [{b: 1.10}]}", {"a": [{"b": "1.10"}], "c": True}),
    ("config: {x: {a: {on: true}}}", "{a: {on: maybe}}", REFUSED),
    ("params: {x: {choices: [yes, no, '1.10', 2]}}", "no", "no"),
    ("params: {x: {choices: ['1.10', 2]}}", "1.10", "1.10"),
    ("params: {x: {type: string, choices: [1.9, 1.10]}}", "1.10", "1.10"),
    ("config: {x: {k: 1}}", "{k:3}", REFUSED), ("config: {x: {k: 1}}", "{_replace: yes}", REFUSED),
    ("params: {x: null}", "1.10", REFUSED), ("params: {x: null}", "off", REFUSED), ("params: {x: null}", "1e6", 1e6),
    ("params: {x: {type: number, max: 9}}", ".inf", REFUSED), ("params: {x: {type: number, min: 0}}", ".nan", REFUSED),
])  # fmt: skip
def test_value_is_the_same_in_every_way(tmp_path: Path, header: str, text: str, expected: object) -> None:
    assert Ways(tmp_path, header).give(text) == {json.dumps(expected)}


@pytest.mark.parametrize("text", ["a: b", "a #b", " a ", '"a"', "*.txt", "[draft] 2", "", "~", "@x", "é🎉", "a\nb"])
@pytest.mark.parametrize("header", ["config: {x: first}", "params: {x: {type: string}}"])
def test_text_stays_as_it_is_typed(tmp_path: Path, header: str, text: str) -> None:
    ways = Ways(tmp_path, header)
    assert ways.give(text, "option", "form", "answer") == {json.dumps(text)}
    assert ways.give(json.dumps(text), "json_file", "request") == {json.dumps(text)}


_WORDS = ["a", "none", "NO", "True", "false", "1", "-3", "0.10", "1.10", "2301E5", "1e6", "007", "1_000", "1_1", ".inf"]
_HEADERS = [
    *(f"config: {{x: {default}}}" for default in ("a", "none", "1", "0.5", "true", "null", "[a]", "[1]", "{k: 1}")),
    *(f"params: {{x: {{type: {name}}}}}" for name in ("string", "integer", "number", "boolean", "list", "any")),
]


def generate_value(random: Random, depth: int = 2):
    """Return a value whose scalars are words."""
    choice = random.randrange(4 if depth else 2)
    if choice == 2:
        return [generate_value(random, depth - 1) for _ in range(random.randrange(3))]
    return {"k": generate_value(random, depth - 1)} if choice == 3 else random.choice(_WORDS)


@pytest.mark.parametrize("header", _HEADERS)
def test_generated_values_give_the_same_result_or_refusal_in_every_way(tmp_path: Path, header: str) -> None:
    random = Random(header)
    ways = Ways(tmp_path, header)
    values = [generate_value(random) for _ in range(25)]
    for value in (value for value in values if isinstance(value, str) or "string" not in header):
        [outcome] = ways.give(json.dumps(value).replace('"', ""))
        accepted = [outcome] * (outcome != json.dumps(REFUSED))
        for text in accepted:
            assert ways.give(text, "json_file", "request", "file") == {text}
            assert ways.give(format_param_text(ways.definition.params["x"], json.loads(text)), "form") == {text}


@pytest.mark.parametrize(("text", "expected"), [("False", False), ("1_000", 1000), ("[DE, NO]", ["DE", "NO"])])
def test_default_has_the_type_of_its_spelling(tmp_path: Path, text: str, expected: object) -> None:
    assert Ways(tmp_path, f"params: {{x: {text}}}").submit({}) == expected


@pytest.mark.parametrize("text", ["no", "1.10", "2301E5"])
def test_default_with_two_readings_is_refused_with_its_line(tmp_path: Path, text: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=rf"w.yaml:3: params.x: {text} .*put it in quotes"):
        Ways(tmp_path, f"params: {{x: {text}}}")


@pytest.mark.parametrize("rules", ["{min: 1, pattern: a}", "{pattern: '('}", "{type: list, pattern: a}"])
def test_value_is_not_checked_against_an_invalid_declaration(rules: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"params\.x\.(min|pattern)"):
        load_workflow(f"workflow: w\nconfig: {{x: a}}\nparams: {{x: {rules}}}\ntasks: {{t: {{shell: ls}}}}")


@pytest.mark.parametrize("default", ["1", "true", "[a]", "{k: 1}"])
def test_empty_text_is_not_null(tmp_path: Path, default: str) -> None:
    assert Ways(tmp_path, f"config: {{x: {default}}}").give("", "option", "form", "answer") == {'"refused"'}


def test_request_cannot_give_text_as_a_number_that_has_lost_its_spelling(tmp_path: Path) -> None:
    ways = Ways(tmp_path, "config: {x: '1.9'}")
    assert [ways.give(text, "request") for text in ("1.10", "2")] == [{'"refused"'}, {'"2"'}]
    assert ways.give("1.10", "json_file") == {'"1.10"'}


CONFIG = """\
budget: {2030: 0.5, 2040: 1_000_000, 0.5: x, other: -.inf}
quoted: {"2030": "2013-01-01", limit: "+Infinity"}
periods: [{start: 2013-01-01, at: 2013-01-01 06:30:00, 1: [.inf]}]
ratio: 1.50
rain: {2026-01-01: 5}
days: [2026-01-01]
"""


def get_script_values(directory: Path, task: str, params=None):
    (directory / "config.yaml").write_text(CONFIG)
    (directory / "w.yaml").write_text(f"workflow: w\nconfig: config.yaml\ntasks:\n  t: {{script: s.py, {task}}}\n")
    plan = load_workflow(directory / "w.yaml").plan(params or {}, run=RunAttributes("0" * 16, "ann"))
    spec = JobSpec.model_validate(plan.tasks[0].spec)
    return restore_types({"params": spec.params, "config": spec.config}, spec.value_types)


def test_script_gets_a_configuration_as_from_pyyaml(tmp_path: Path) -> None:
    assert get_script_values(tmp_path, "params: []")["config"] == yaml.safe_load(CONFIG)


def test_types_follow_templates_and_later_layers(tmp_path: Path) -> None:
    task = """params: {
        budget: "{{ params.budget }}", start: "{{ params.periods[0].start | default(none) }}", own: {1: a},
        label: "on {{ params.periods[0].start }}", day: "2013-01-01"}"""
    assert get_script_values(tmp_path, task, {"budget": {"2050": 2}})["params"] == {
        "budget": {2030: 0.5, 2040: 1_000_000, 0.5: "x", "other": -inf, 2050: 2}, "start": date(2013, 1, 1),
        "own": {1: "a"}, "label": "on 2013-01-01", "day": "2013-01-01",
    }  # fmt: skip


@pytest.mark.parametrize(("for_each", "variable", "expected"), [
    ("params.rain", "item", date(2026, 1, 1)), ("{over: params.days, as: d}", "d", date(2026, 1, 1)),
    ("params.budget", "item", 2030), ("{matrix: {day: '{{ params.days }}'}}", "item.day", date(2026, 1, 1)),
    ("params.quoted", "item", "2030"),
])  # fmt: skip
def test_item_has_the_type_of_its_key_or_value(tmp_path: Path, for_each: str, variable: str, expected: object) -> None:
    (tmp_path / "config.yaml").write_text(CONFIG)
    task = f"{{script: s.py, for_each: {for_each}, config: false, params: ['{{{{ {variable} }}}}']}}"
    (tmp_path / "w.yaml").write_text(f"workflow: w\nconfig: config.yaml\ntasks:\n  t: {task}\n")
    notes = load_workflow(tmp_path / "w.yaml").task_templates[0].spec.get("value_types", ())
    types = [ValueType(kind, tuple(path)) for kind, path in notes]
    assert restore_types({"params": [str(expected)]}, types) == {"params": [expected]}


@pytest.mark.parametrize(("text", "expected"), [("2026-02-28", "2026-02-28"), ("2026-02-30", REFUSED), ("5", REFUSED)])
def test_only_a_date_replaces_a_date_of_the_configuration(tmp_path: Path, text: str, expected: str) -> None:
    (tmp_path / "config.yaml").write_text("x: 2026-03-01")
    ways = Ways(tmp_path, "config: config.yaml")
    assert ways.give(text) == ways.give(json.dumps(text), "request") == {json.dumps(expected)}


@dataclass
class Line:
    amount: Decimal
    tags: list[str] = field(default_factory=list)


@pytest.mark.parametrize(("hint", "text", "expected"), [
    (datetime, "tomorrow", REFUSED), (datetime, "2026-03-31T09:30", datetime.fromisoformat("2026-03-31T09:30")),
    (list[int], '[1, "a"]', REFUSED), (list[int], "[1, null]", REFUSED), (list[int | None], "[1, null]", [1, None]),
    (list[str], "[1.10, true]", ["1.10", "true"]), (dict[str, list[float]], "{a: [x]}", REFUSED),
    (tuple[int, str], "[1, 2]", (1, "2")), (tuple[int, str], "[1]", REFUSED), (int | list[int], "[a]", REFUSED),
    (int | str, "3", 3), (list[Line], "[{amount: 1.10}]", [Line(Decimal("1.10"))]), (Line, "{tags: [a]}", REFUSED),
    (Line, "{amount: much}", REFUSED), (Line, "{amount: 1, tag: []}", REFUSED),
])  # fmt: skip
def test_answer_is_checked_at_every_depth(hint: object, text: str, expected: object) -> None:
    approval = ApprovalFields({"x": hint})
    fields = parse_params(json.loads(json.dumps(approval.declare())), problems := [])
    found = REFUSED
    with suppress(InvalidWorkflowError):
        found = approval.convert(resolve_params(fields, ValueReader(fields).read_text("x", text, "x")))["x"]
    assert (found, problems) == (expected, [])


_PIECES = [
    *_WORDS, *"{}[],:'\"#&*!|>-?~\n\t\\ ", ": ", ", ", "\n  ", "- ", "<<", "&a ", "*a", "null",
    "{{ params.x }}", "\\ud83c",
    *(f"{key}: " for key in ("x", "params", "default", "choices", "fields", "items", "type", "pattern", "min")),
    *(f"{key}: " for key in ("config", "values", "schedule", "_replace", "value_types", "options", "2030", "required")),
    "shape: ", "string", "list", "any", "9" * 30, "1e999", "2013-13-01", "\0", "é",
]  # fmt: skip


def generate_yaml(random: Random, depth: int) -> str:
    choice = random.randrange(6 if depth else 3)
    if choice < 3:
        return "".join(random.choices(_PIECES, k=random.randint(1, 3))) if choice == 0 else random.choice(_WORDS)
    inner = [generate_yaml(random, depth - 1) for _ in range(random.randrange(4))]
    keys = random.sample([piece for piece in _PIECES if piece.endswith(": ") and len(piece) > 2], len(inner))
    return f"[{', '.join(inner)}]" if choice == 3 else f"{{{', '.join(map(str.__add__, keys, inner))}}}"


def test_random_text_raises_only_our_own_errors() -> None:
    """`TEST_YAML_VALUES` sets the number of texts."""
    for seed in range(int(os.environ.get("TEST_YAML_VALUES", "400"))):
        random = Random(seed)
        names = random.sample(["params", "config", "values", "schedule", "value_types"], random.randint(1, 2))
        header = "".join(
            f"{name}: {{{'params' if name == 'schedule' else 'x'}: {generate_yaml(random, 3)}}}\n" for name in names
        )
        with suppress(InvalidWorkflowError):
            definition = load_workflow(f"workflow: w\n{header}tasks: {{t: {{script: s.py}}}}\n")
            layer = ValueReader(definition.params).read_text(random.choice(["x", "x.x"]), generate_yaml(random, 2), "x")
            for task in definition.plan(layer, run=RunAttributes("0" * 16, "ann")).tasks:
                restore_types({"config": task.spec.get("config")}, JobSpec.model_validate(task.spec).value_types)
