"""Tests for evaluating templates, and for the sandbox and cost limits that restrict them."""

from __future__ import annotations

import json
import time
from contextlib import suppress

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from warrener.workflows.templates.compiler import (
    MAX_TEMPLATE_LENGTH,
    TemplateReferences,
    compile_template,
    get_statement_error,
)
from warrener.workflows.templates.filters import (
    MAX_RENDERED_CHARS,
    TemplateError,
    TemplateOutputBudget,
)

CONTEXT = {
    "params": {"year": 2012, "name": "Ana", "list": [1, 2], "none": None, "flag": True, "big": "x" * 60_000, "f": 0.5},
    "run": {"id": "0123456789abcdef", "logical_time": "2026-11-21T08:05:00+00:00", "owner": "me", "workflow": "w"},
    "tasks": {"plot": {"output": {"path": "out/plot.png", "items": [{"n": 7}], "keys": "k"}}, "a-b": {"output": 5}},
}


def value(text):
    return compile_template(text).render(CONTEXT, TemplateOutputBudget())


def problem(text):
    with pytest.raises(TemplateError) as caught:
        value(text)
    return str(caught.value)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{{ params.year }}", 2012),
        ("{{params.year}}", 2012),
        ("{{ params.list }}", [1, 2]),
        ("{{ params.none }}", None),
        ("{{ params.flag }}", True),
        ("y{{ params.year }}", "y2012"),
        ("{{ params.year }}\n", "2012\n"),
        ("{{ params.flag }}!", "true!"),
        ("{{ params.list }}!", "[1, 2]!"),
        ("{{ params.year + 1 }}", 2013),
        ("{{ params.year / 2 }}", 1006.0),
        ("{{ params.year // 5 % 7 * 2 - 1 }}", 402 % 7 * 2 - 1),
        ("{{ -params.year }}", -2012),
        ("{{ params.name ~ '-' ~ params.year }}", "Ana-2012"),
        ("{{ params.name + 'x' }}", "Anax"),
        ("{{ params.list + [3] }}", [1, 2, 3]),
        ("{{ 'a' if params.year > 2000 else 'b' }}", "a"),
        ("{{ 1 < 2 <= 2 and not false or params.nothing }}", True),
        ("{{ 2 in params.list }}", True),
        ("{{ {'y': params.year, 'l': [1]} }}", {"y": 2012, "l": [1]}),
        ("{{ params['year'] }}", 2012),
        ("{{ tasks.plot.output.items[0].n }}", 7),
        ("{{ tasks.plot.output.keys }}", "k"),
        ("{{ tasks['a-b'].output }}", 5),
        ("{{ params.nothing | default('d') }}", "d"),
        ("{{ params.none | default('d') }}", "d"),
        ("{{ params.nothing is defined }}", False),
        ("{{ params.list | join('+') }}", "1+2"),
        ("{{ params.list | length }}", 2),
        ("{{ params.list | tojson }}", "[1, 2]"),
        ("{{ tasks.plot.output.path | basename | upper }}", "PLOT.PNG"),
        ("{{ params.name | replace('a', 'e') | lower | trim }}", "ane"),
        ("{{ run.logical_time | date }}", "2026-11-21"),
        ("{{ run.logical_time | date('%H%M') }}", "0805"),
        ("{{ {'b': 1, 'a': 2} | list + ['c'] | list }}", ["b", "a", "c"]),
        ("{{ '7' | int + params.list | first + params.list | last }}", 10),
        ("{{ '{{' }}", "{{"),
        ("{{ 2.345 | round(1) }}", 2.3),
        ("${#list[@]} ${x%y} {{ params.year }}", "${#list[@]} ${x%y} 2012"),
    ],
)
def test_template_evaluates_and_single_expression_keeps_its_type(text, expected):
    result = value(text)
    assert result == expected
    assert type(result) is type(expected)


def test_template_lists_its_references():
    requests = compile_template(
        "{{ params.a ~ run.id ~ tasks.x.output.y }} {{ tasks['z-1'].output[params.i] }}"
    ).references
    assert requests == TemplateReferences(frozenset({"a", "i"}), frozenset({"id"}), frozenset({"x", "z-1"}))


@pytest.mark.parametrize(
    ("text", "args"),
    [
        ("{{ params.yaer }}", ["params has no 'yaer'", "did you mean 'year'?"]),
        ("{{ tasks.plot.output.pth }}", ["tasks.plot.output has no 'pth'", "did you mean 'path'?"]),
        ("{{ tasks.plot.output.zzz }}", ["it has path, items, keys"]),
        ("{{ tasks.plot.output.items[3] }}", ["has no item 3: its length is 1"]),
        ("{{ params['\\x1b[2J'] }}", ["params has no '�[2J'"]),
        ("{{ tasks.gone.output }}", ["no output of task 'gone'"]),
        ("{{ params.none.x }}", ["params.none is null"]),
        ("{{ params.year.x }}", ["params.year is a number, so it has no 'x'"]),
        ("{{ parms.year }}", ["unknown name 'parms'", "did you mean 'params'?"]),
        ("{{ attempt.n }}", ["'attempt' is a number"]),
        ("{{ run.user }}", ["run.user", "run.owner"]),
        ("{{ tasks.plot.status }}", ["tasks.NAME.output", "tasks.NAME.state"]),
        ("{{ tasks.a-b.output }}", ["tasks['a-b']"]),
        ("{{ params.year | uper }}", ["unknown filter 'uper'", "did you mean 'upper'?"]),
        ("{{ params.year | upper }}", ["the filter 'upper' needs text"]),
        ("{{ params.list | join('a', 'b') }}", ["'join'; write join"]),
        ("a {{ params.none }}", ["null cannot be inserted into text"]),
        ("{{ params.name * 3 }}", ["arithmetic needs numbers, not the text"]),
        ("{{ params.year / 0 }}", ["cannot be computed", "zero"]),
        ("{{ params.year % 0 }}", ["division by zero"]),
        ("{{ params.year < 'a' }}", ["a number and text cannot be compared"]),
        ("{{ 'a' not in params.year }}", ["'in' cannot look for text in a number"]),
        ("{{ params.name | int }}", ["the filter 'int' needs a whole number, not the text 'Ana'"]),
        ("{{ params.list | float }}", ["the filter 'float' needs a number, not a list"]),
        ("{{ params.name | date }}", ["needs a date such as 2026-11-21, not the text 'Ana'"]),
        ("{{ params.name | abs }}", ["needs a number, not the text"]),
        ("{{ params.list | round }}", ["needs a number"]),
        ("{{ params.year | length }}", ["needs text, a list or an object, not the number"]),
        ("{{ 'a' if true }}", ["needs an 'else'"]),
        ("{{ params.year", ["'{{ params.year' cannot be parsed: the closing }} is missing"]),
        ("{{ }}", ["the template is empty"]),
        (
            "{{ params.year }} {{ params.year b }} …",
            ["'{{ params.year b }} …' cannot be parsed: unexpected 'b'"],
        ),
        ("{{ params.year ? 1 : 2 }}", ["unexpected '?'"]),
        ("{{ params.year + }}", ["the expression is incomplete"]),
        ("{{ params.year 'a' }}", ["an operator such as + or ~ is missing before a value"]),
        ("{{ params.year | }}", ["the expression is incomplete"]),
        ("{{ (params.year }}", ["a ')' is missing"]),
        ("{{ 'a }}", ["a quote is not closed"]),
        ("{{json .}}", ["a name is missing after a dot", "two literal braces, write {{ '{{' }}"]),
        ("{{ params.list[1:] }}", ["a slice is not supported in templates"]),
    ],
)
def test_error_describes_problem_and_suggests_nearest_name(text, args):
    description = problem(text)
    assert all(token in description for token in args), description


@pytest.mark.parametrize(
    "text",
    [
        "{{ ''.__class__ }}",
        "{{ params.__class__.__mro__[1].__subclasses__() }}",
        "{{ params['__class__'] }}",
        "{{ params.list.append(1) }}",
        "{{ params.name.format(params) }}",
        "{{ '%r' % params.name }}",
        "{{ '%(name)s' % params }}",
        "{{ '%999999999d' % 1 }}",
        "{{ run.__init__.__globals__ }}",
        "{{ self }}",
        "{{ cycler.__init__.__globals__.os.popen('id').read() }}",
        "{{ lipsum.__globals__ }}",
        "{{ namespace() }}",
        "{{ range(999999999) }}",
        "{{ dict(a=1) }}",
        "{{ params | attr('__class__') }}",
        "{{ params.list | map('upper') | list }}",
        "{{ 'a' * 10**9 }}",
        "{{ 10 ** 10 ** 10 }}",
        "{{ [1] * 1000000000 }}",
        "{{ config }}",
        "{{ params.name.upper() }}",
        "{{ ().__class__.__base__ }}",
    ],
)
def test_sandbox_escape_attempts_are_rejected(text):
    problem(text)


@pytest.mark.sampled
@pytest.mark.parametrize(
    "text",
    [
        "{{ " + "(" * 5000 + "1" + ")" * 5000 + " }}",
        "{{ " + "[" * 3000 + "]" * 3000 + " }}",
        "{{ " + "not " * 3000 + "1 }}",
        "{{ " + "-" * 3000 + "1 }}",
        "{{ " + "1 + " * 3000 + "1 }}",
        "{{ params" + ".a" * 3000 + " }}",
        "{{ params" + "[params" * 1000 + "]" * 1000 + " }}",
        "{{ 1 " + "| string " * 1000 + " }}",
        "{{ " + "9" * 10_000 + " }}",
        "{{ " + "params.year * " * 39 + "params.year }}",
        "{{ " + " ~ ".join(["params.big"] * 1000) + " }}",
        "{{ [" + ", ".join(["params.big"] * 1000) + "] }}",
        "{{ [" + ", ".join(["params.big"] * 1000) + "] | tojson | length }}",
        "{{ [" + ", ".join(["params.big"] * 1000) + "] | join(params.big) | length }}",
        "{{ params.big | replace('x', params.big) | length }}",
        "{{ params.big | replace('', params.big) | length }}",
        "{{ params.big | int }}",
        "{{ run.logical_time | date('%9999999Y') }}",
        "x" * MAX_TEMPLATE_LENGTH + "{{ 1 }}",
        "{{ params.big }}" * 100,
    ],
)
def test_expensive_template_is_rejected_quickly(text):
    begin = time.thread_time()
    problem(text)
    assert time.thread_time() - begin < 2


def test_total_rendered_size_is_limited():
    budget, template = TemplateOutputBudget(), compile_template("{{ params.big }}")
    for _ in range(MAX_RENDERED_CHARS // 60_001):
        template.render(CONTEXT, budget)
    with pytest.raises(TemplateError, match=str(MAX_RENDERED_CHARS)):
        template.render(CONTEXT, budget)


@pytest.mark.parametrize("text", ["{% for a in b %}", "{%- if x %}y{% endif %}", "{% set x = 1 %}", "{%include 'x'%}"])
def test_jinja_statements_are_rejected(text):
    assert "are not supported in templates" in (get_statement_error(text) or "")


@pytest.mark.parametrize("text", ["date +%Y", "{%d}", "awk '{print}'", "${x%.txt}"])
def test_other_percent_signs_are_plain_text(text):
    assert get_statement_error(text) is None


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=4), inner, max_size=4),
    max_leaves=12,
)
TOKENS = st.sampled_from(
    [
        "params",
        "run",
        "tasks",
        ".",
        ".",
        "[",
        "]",
        "(",
        ")",
        "'x'",
        "0",
        "1",
        "2.5",
        "+",
        "-",
        "*",
        "/",
        "~",
        "|",
        "|",
        "default",
        "join",
        "tojson",
        "int",
        "upper",
        "round",
        "first",
        "length",
        "date",
        "if",
        "else",
        "and",
        "or",
        "not",
        "in",
        "is",
        "defined",
        "==",
        "<",
        ",",
        ":",
        "{",
        "}",
        "x",
        "y",
        "a",
        "output",
        "true",
        "none",
        "\\",
        '"',
        "#",
        "%",
        "{{",
        "}}",
    ]
)
EXPRESSIONS = st.lists(TOKENS, max_size=14).map(" ".join)


@given(EXPRESSIONS | st.text(max_size=30), JSON)
@example("params.x + params.x", {"x": 2**63})
@example("params.x | round", {"x": float("inf")})
@example("params.x in params.x", {"x": {}})
def test_any_expression_yields_json_or_template_error(expression, params):
    with suppress(TemplateError):
        template = compile_template("{{ " + expression + " }}")
        json.dumps(
            template.render({"params": params, "run": {}, "tasks": {}}, TemplateOutputBudget()),
            allow_nan=False,
        )


@pytest.mark.parametrize(("expression", "expected"), [
    ("range(3)", [0, 1, 2]), ("range(10, 0, -4)", [10, 6, 2]), ("range(2) | length", 2), ("7 % 4", 3),
    ("'%03d' % 7", "007"), ("'%03d' % '7'", "007"), ("'%d_%.2f%%' % (1.0, '0.5')", "1_0.50%"), ("'%s' % true", "true"),
    ("'%03d' | format(7)", "007"), ("7 | format('%03d')", "007"), ("0.5 | format('.1e')", "5.0e-01"),
    ("'1000' == 1000", True), ("'0.10' != 0.1", False), ("'1000' > 200", True), ("'2' in [1, 2]", True),
    ("'007' == '7'", False), ("'2' > '1'", True), ("'5' * 2 + '1'", 11), ("['10', '9'] | max", 10), ("'a' + '1'", "a1"),
    ("[{'a b': 1}, {'a b': 2}]['a b']", [1, 2]),
])  # fmt: skip
def test_ranges_formats_and_columns(expression: str, expected: object) -> None:
    assert compile_template(f"{{{{ {expression} }}}}").render({}, TemplateOutputBudget()) == expected


@pytest.mark.parametrize(("expression", "message"), [
    ("'%d' % 2.5", "would cut off the fraction"), ("'%d' % '1,5'", "needs a number"), ("'%d%d' % 1", "needs 2 values"),
    ("'1000' > '200'", "another order as text"),
    ("'{:03d}'.format(1)", "'%03d' % seed"), ("'1' + '2'", "two readings"), ("range(1, 2, 0)", "must not be zero"),
])  # fmt: skip
def test_mistake_in_a_range_or_a_format_is_named(expression: str, message: str) -> None:
    with pytest.raises(TemplateError, match=message):
        compile_template(f"{{{{ {expression} }}}}").render({}, TemplateOutputBudget())
