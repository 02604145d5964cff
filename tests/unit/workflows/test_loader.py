"""Tests for loading workflows from YAML, including the line numbers in errors."""

from __future__ import annotations

import json
import time
from contextlib import suppress

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows import yaml_reader
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.workflow_values import read_declarations, read_layers
from warrener.workflows.yaml_reader import (
    _LOADER,
    MAX_NODES,
    build_locator,
    parse_plain_scalar,
    parse_spelled,
    parse_yaml,
)

GOOD = """\
workflow: hello
params: {year: 2012}
defaults: &defaults
  retries: {count: 2, on: [exit]}
tasks:
  first:
    argv: [echo, "{{ params.year }}", 010, 1e3, no, 2020-01-01]
    files:
      a.py: |
        print("x")
  second:
    <<: *defaults
    needs: [first]
    shell: 'echo "{}"'
"""


def problems(text):
    with pytest.raises(InvalidWorkflowError) as caught:
        load_workflow(text, "f.yaml")
    return caught.value.problems


def test_yaml_gives_the_same_definition_as_json():
    definition = load_workflow(GOOD, "f.yaml")
    assert load_workflow(json.dumps(definition.definition)).digest == definition.digest
    first, second = definition.plan({}, run=RunAttributes("0123456789abcdef", "ana")).tasks
    assert first.spec["argv"] == ["echo", "2012", "010", "1e3", "no", "2020-01-01"]
    assert first.spec["files"] == {"a.py": 'print("x")\n'}
    assert (second.policy.retries.count, second.needs) == (2, (0,))


def test_file_is_loaded_and_named_in_errors(tmp_path):
    path = tmp_path / "w.yaml"
    path.write_text(GOOD, encoding="utf-8-sig")
    assert load_workflow(path).name == "hello"
    path.write_text(GOOD.replace("needs:", "nees:"))
    with pytest.raises(InvalidWorkflowError) as caught:
        load_workflow(path)
    assert caught.value.problems == (f"{path}:13: tasks.second.nees: unknown field 'nees'; did you mean 'needs'?",)


def test_unreadable_file_is_reported(tmp_path):
    with pytest.raises(InvalidWorkflowError, match=r"none\.yaml: cannot be read: No such file"):
        load_workflow(tmp_path / "none.yaml")
    (tmp_path / "bytes.yaml").write_bytes(b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x81")
    with pytest.raises(InvalidWorkflowError, match="it is binary"):
        load_workflow(tmp_path / "bytes.yaml")


def test_every_problem_has_line_number():
    text = """\
workflow: w
tasks:
  a:
    argv:
      - echo
      - "{{ params.x }}"
  b:
    needs: [a, c]
    stage:
      - {from: "https://x", to: y}
      - from: x
        to: y
"""
    *others, last = problems(text)
    assert last.startswith("f.yaml:11: tasks.b.stage[1]: from or to must be a URL")
    assert others == [
        "f.yaml:6: tasks.a.argv[1]: params.x: the workflow has no such parameter",
        "f.yaml:8: tasks.b.needs[1]: there is no task 'c'",
    ]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("text", "description"),
    [
        ("", "f.yaml: the file is empty; a workflow needs workflow: and tasks:"),
        ("# nothing\n", "f.yaml: the file is empty"),
        ("- a", "f.yaml:1: a workflow must be a mapping"),
        ("hello", "f.yaml:1: a workflow must be a mapping"),
        ("workflow: w", "f.yaml:1: the field 'tasks' is missing"),
        ("a: 1\nb: 2\na: 3", "f.yaml:3: duplicate key 'a' (first on line 1); remove one"),
        ("a:\n\tb: 1", "f.yaml:2: a tab"),
        ("a: b: c", "f.yaml:1: YAML takes a colon before a space or at the end of a line for the end of a key"),
        ("shell: echo Total: 3 > {{ outputs }}", "write `shell: |` and put the text on the next line"),
        ("a: b\n  c: d: e", "f.yaml:2: a colon or the space after it is missing here"),
        ("a: 1\nb", "a colon or the space after it is missing here"),
        ("a: [1", "a comma or the closing ] is missing in the list that begins on line 1"),
        ("a: {b: 1\nc: d", "f.yaml:2: a comma or the closing } is missing in the mapping that begins on line 1"),
        ("a: 'x", "f.yaml:1: the quoted text that begins on line 1 has no closing quote"),
        ("a: 'it's'", "f.yaml:1: unexpected content in the block that begins on line 1; check the indentation, quotes"),
        ("a:\n  - 1\n  b: 2", "f.yaml:3: unexpected content in the block that begins on line 2; check the indentation"),
        ("a: - 1", "f.yaml:1: a list of - items must begin on a new line"),
        ("a: *.txt", "f.yaml:1: text that begins with * or & needs quotes"),
        ("a: !x!y z", "f.yaml:1: text that begins with ! needs quotes"),
        ('a: "\\d"', "f.yaml:1: in double quotes, \\ starts an escape sequence; use single quotes"),
        ("a: |x\n b", "f.yaml:1: after | or >, the text must begin on the next line"),
        ("a: ,", "f.yaml:1: expected a key or a value; quote text that contains special characters"),
        ("```yaml\na: 1\n```", "f.yaml:1: ``` belongs to Markdown"),
        ("a: 1\nb:\xa02\nc: 3", "there is a no-break space"),
        ("a: *b", "f.yaml:1: *b: there is no complete anchor &b"),
        ("a: &a [*a]", "f.yaml:1: *a: there is no complete anchor &a"),
        ("a: !!python/object/apply:os.system [id]", "is not supported; remove it"),
        ("a: !!int x", "is not supported; remove it"),
        ("a: 1\n---\nb: 2", "f.yaml:2: a second YAML document begins here"),
        ("{[a]: b}", "f.yaml:1: a list or mapping cannot be a key"),
        ("<<: 1", "f.yaml:1: <<: takes a mapping"),
        ("a: " + "[" * 70 + "]" * 70, "f.yaml:1: nested more than 64 levels deep"),
        ("[" * 100_000, "f.yaml:1: nested more than 64 levels deep"),
        ("a: [echo, {{ params.y }}]", 'f.yaml:1: put the template in quotes: "{{ params.y }}"'),
        ('a:\n  {{ params.y | default("b") }}', "f.yaml:2: put the template in quotes: '{{ params.y | default"),
        (
            "params: {v: 1.10}",
            "f.yaml:1: params.v: 1.10 would become 1.1; put it in quotes if it is text, or write 1.1",
        ),
        ("params:\n  v: {default: 1E3}", "f.yaml:2: params.v.default: 1E3 would become 1000.0; put it in quotes"),
        ("a: 1\nb: \x01", "f.yaml:2: the character U+0001 is not allowed in YAML; remove it"),
        ("a: \ud800", "f.yaml:1: the character U+D800 is not allowed in YAML; remove it"),
    ],
)
@pytest.mark.parametrize("loader", [yaml.SafeLoader, _LOADER])
def test_invalid_or_unsupported_yaml_is_reported_with_line_number(text, description, loader, monkeypatch):
    monkeypatch.setattr(yaml_reader, "_LOADER", loader)
    found = problems(text)
    assert len(found) == 1
    assert description in found[0]


def test_only_unquoted_merge_key_merges():
    assert parse_yaml('{"<<": {a: 1}, c: 3}', "x")[0] == {"<<": {"a": 1}, "c": 3}
    assert parse_yaml("{<<: [{b: 2}, {b: 4, d: 5}], c: 3}", "x")[0] == {"c": 3, "b": 2, "d": 5}


def test_numbers_in_command_are_kept_as_written():
    text = "workflow: w\ntasks: {a: {argv: [echo, 007, 1.10, 1e3, true, 12:30], env: {V: 3.10}}}"
    spec = load_workflow(text).plan({}, run=RunAttributes("0123456789abcdef", "ana")).tasks[0].spec
    assert spec == {"argv": ["echo", "007", "1.10", "1e3", "true", "12:30"], "env": {"V": "3.10"}}


def test_size_added_by_aliases_is_limited():
    assert "aliases such as *a add more than" in problems(f"x: [&a {'x' * 500_000}{', *a' * 2_000}]")[0]
    assert (
        "aliases such as *b add more than"
        in problems(f"x: [&a {'x' * 500_000}]\ny: &b [{'*a, ' * 20}]\nz: [*b, *b]")[0]
    )


def test_billion_laughs_attack_is_rejected_quickly():
    bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n" + "".join(
        f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]\n" for n in range(1, 12)
    )
    begin = time.thread_time()
    assert f"more than {MAX_NODES} values" in problems(bomb)[0]
    assert time.thread_time() - begin < 1


@pytest.mark.parametrize(
    ("token", "value"),
    [
        ("on", "on"), ("yes", "yes"), ("true", True), ("True", True), ("", None), ("~", None), ("null", None),
        ("12", 12), ("-1", -1), ("010", "010"), ("00", "00"), ("0", 0),
        ("0x1f", "0x1f"), ("1:30", "1:30"), ("1_000", "1_000"), ("1.5", 1.5),
        (".5", 0.5), ("1.", 1.0), ("1e3", 1000.0), ("1.2.3", "1.2.3"), (".inf", ".inf"), (".", "."), ("e5", "e5"),
        ("2020-01-01", "2020-01-01"), ("10m", "10m"), ("٣", "٣"),
    ],
)  # fmt: skip
def test_plain_scalars_are_typed_as_in_json(token, value):
    assert parse_plain_scalar(token) == value
    assert type(parse_plain_scalar(token)) is type(value)


TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=8)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**60), 2**60) | TEXT,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXT, inner, max_size=4),
    max_leaves=12,
)


@given(JSON)
def test_json_is_parsed_as_json(value):
    assert parse_yaml(json.dumps(value), "x.json")[0] == value
    assert parse_yaml(json.dumps({"a": value}, indent="\t"), "stdin")[0] == {"a": value}


@pytest.mark.parametrize(("text", "expected"), [
    ('{"a": 1,\n"b": 2,}', "w.json:2: invalid JSON"), ('{"a": 1, "a": 2}', "duplicate key 'a'"),
    ("[" * 70 + "]" * 70, "nested more than 64"), ("[" * 100_000, "nested more than 64"),
    ('{"workflow": "w", "description": "\\ud83c\\udf89",\n"tasks": {"a": {"shel": "x"}}}', "w.json:2: tasks.a"),
])  # fmt: skip
def test_mistake_in_json_is_named(text, expected):
    with pytest.raises(InvalidWorkflowError, match=expected):
        load_workflow(text, "w.json")


def read_values(text):
    value, lines = parse_spelled(text, "f")
    locate = build_locator("f", lines)
    return read_layers(read_declarations(value, locate, set()), None, locate, set())


@given(st.text(max_size=60) | st.text(alphabet="ab:-[]{}&*!|>'\"#%@`?,\n \t<", max_size=40) | JSON.map(yaml.safe_dump))
def test_arbitrary_text_raises_only_validation_error(text):
    with suppress(InvalidWorkflowError):
        load_workflow(text, "f.yaml")


@pytest.mark.parametrize(
    "job", ["{argv: [%s]}", "{args: [%s]}", "{env: {V: %s}}", "{before: {argv: [%s]}}", "{after: {argv: [%s]}}"]
)
def test_every_command_keeps_numbers_as_written(job):
    text = f"{{tasks: {{a: {job}}}}}"
    assert read_values(text % "1.10") == read_values(text % "'1.10'")
    assert read_values(text % "True") == read_values(text % "'True'")


@pytest.mark.parametrize(
    "testbed",
    [
        "{params: {version: %s}}",
        "{params: {samples: [1.1, %s]}}",
        "{values: {prod: {samples: [%s]}}}",
        "{schedule: {params: {samples: [%s]}}}",
        "{tasks: {a: {for_each: [1.1, %s]}}}",
        "{tasks: {a: {for_each: {matrix: {python: [3.9, %s]}}}}}",
    ],
)
def test_label_is_not_silently_read_as_another_number(testbed):
    with pytest.raises(InvalidWorkflowError, match=r"1\.10 would become 1\.1; put it in quotes"):
        read_values(testbed % "1.10")
    for unambiguous in ("'1.10'", "1.2", "10", "1.0", "1e-3"):
        read_values(testbed % unambiguous)
