"""Tests for parameter constraints, which apply to defaults, choices and submitted values alike."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.spec.params import (
    MAX_MATCH_LENGTH,
    InvalidPatternError,
    ParamSpec,
    matches_pattern,
    parse_params,
    resolve_params,
    validate_param_value,
    validate_pattern,
)

RUN = RunAttributes("0123456789abcdef", "ana")
ECHO_TASKS = {"t": {"argv": ["echo"]}}


def parse(spec, tasks=None):
    return WorkflowDefinition.parse({"workflow": "w", "params": {"x": spec}, "tasks": tasks or ECHO_TASKS})


def get_value_error(spec, value):
    with pytest.raises(InvalidWorkflowError) as caught:
        parse(spec).plan({"x": value}, run=RUN)
    (problem,) = caught.value.problems
    return problem


def get_definition_error(spec, tasks=None):
    with pytest.raises(InvalidWorkflowError) as caught:
        parse(spec, tasks)
    (problem,) = caught.value.problems
    return problem


@pytest.mark.parametrize(
    ("spec", "right", "wrong", "description"),
    [
        ({"choices": ["fast", "exact"]}, "fast", "fats", "fast, exact, got the text 'fats'; did you mean 'fast'?"),
        ({"choices": [1, 2]}, 1, True, "expected one of 1, 2, got true"),
        ({"choices": [1, 2]}, 2, "2", "expected one of 1, 2, got the text '2'"),
        ({"choices": list(range(12))}, 11, 12, "expected one of 0, 1, 2, 3, 4, 5, 6, 7, 8, 9 and 2 more, got"),
        ({"min": 1, "max": 3}, 2.5, 0.5, "must be at least 1, not 0.5"),
        ({"min": 1, "max": 3}, 3, 4, "must be at most 3, not 4"),
        ({"min": 1}, 1, "2", "expected a number, got the text '2'"),
        ({"type": "integer", "min": 1}, 1, 1.5, "expected a whole number"),
        ({"pattern": "[A-Z]{4}"}, "KSEA", "KSEA; rm", "the text 'KSEA; rm' does not match the pattern [A-Z]{4}"),
        ({"pattern": "a|b"}, "b", "ab", "does not match"),
        ({"pattern": r"\w+"}, "a_1", "ä", "does not match"),
        ({"pattern": "a*"}, "a" * MAX_MATCH_LENGTH, "a" * (MAX_MATCH_LENGTH + 1),
         "a value with a pattern can have at most 10,000"),
        ({"type": "file"}, "/data/rain.csv", "rain.csv", "there is no workflow directory"),
        ({"type": "file"}, "/data/ä %.csv", "/data/../etc/passwd",
         "expected the path of a file"),
        ({"type": "file"}, "/a", "/data/", "expected the path of a file"),
        ({"type": "file"}, "/a", "/" + "a" * 5000, "a path can have at most 4,096 characters"),
        ({"type": "url"}, "https://example.org/a?b=c", "example.org/a", "expected a URL such as https://host/path"),
        ({"type": "url"}, "http://[2001:db8::1]:80/", "ftp://example.org/a", "expected a URL"),
        ({"type": "url"}, "http://h", "file:/etc/passwd", "expected a URL"),
        ({"type": "url"}, "http://h", "https://h/a b", "expected a URL"),
        ({"type": "url"}, "http://h", "https://h:99999/", "expected a URL"),
        ({"type": "url"}, "http://h", "https://ana:pw@h/", "the URL must not contain a user name or password"),
        ({"type": "secret"}, "secret://token", "hunter2", "expected a secret reference, secret://NAME"),
        ({"type": "secret"}, "secret://a.b-c", "secret://../x", "expected a secret reference"),
    ],
)  # fmt: skip
def test_values_and_defaults_must_satisfy_constraints(spec, right, wrong, description):
    assert parse(spec).plan({"x": right}, run=RUN).params == {"x": right}
    assert get_value_error(spec, wrong).startswith("params.x: ")
    assert description in get_value_error(spec, wrong)
    assert "params.x.default: " in get_definition_error({**spec, "default": wrong})
    assert parse({**spec, "default": right}).plan({}, run=RUN).params == {"x": right}


def test_error_never_contains_secret_value():
    assert "hunter2" not in get_value_error({"type": "secret"}, "hunter2")
    assert "hunter2" not in get_value_error({"type": "secret"}, ["hunter2"])
    assert "1234" not in get_value_error({"type": "secret"}, 1234)
    assert "hunter2" not in get_value_error({"type": "url"}, "https://ana:hunter2@[host/")
    assert "hunter2" not in get_value_error({"type": "url"}, "https://ana:hunter2@h/")


def test_optional_parameter_may_be_null():
    for rule in ({"choices": [1]}, {"min": 1}, {"pattern": "a"}, {"type": "url"}):
        assert parse({**rule, "required": False}).plan({"x": None}, run=RUN).params == {"x": None}


@pytest.mark.parametrize(
    ("spec", "description"),
    [
        ({"min": 3, "max": 1}, "params.x: min (3) is larger than max (1), so no value is valid"),
        ({"type": "string", "min": 3}, "params.x.min: min is for numbers, and this parameter is text"),
        ({"type": "integer", "pattern": "a"}, "pattern is for text, and this parameter is a whole number"),
        ({"pattern": "("}, "params.x.pattern: cannot be used: unclosed group"),
        ({"pattern": "a)|(b"}, "params.x.pattern: cannot be used: unopened group"),
        ({"pattern": "(?=a)"}, "look-around"),
        ({"pattern": "(?i)a"}, "write both cases, as in [A-Za-z]"),
        ({"pattern": r"\p{L}"}, r"classes such as \p{L} are not supported"),
        ({"pattern": "(a{100}){100}"}, "params: the patterns exceed 2,000 characters in total"),
        ({"choices": []}, "params.x.choices: must not be empty"),
        ({"choices": ["a", 1], "type": "string"}, "params.x.choices[1]: expected text, got the number 1"),
        ({"min": "1"}, "params.x.min: expected a"),
        ({"min": True}, "params.x.min: expected a"),
    ],
)  # fmt: skip
def test_invalid_constraints_are_rejected(spec, description):
    assert description in get_definition_error(spec)


def test_ambiguous_number_in_choices_is_rejected():
    with pytest.raises(InvalidWorkflowError, match=r"1\.10 would become 1\.1; put it in quotes"):
        load_workflow("workflow: w\nparams: {v: {choices: [1.10, 1.11]}}\ntasks: {t: {argv: [a]}}\n")


def test_secret_parameter_is_allowed_only_as_whole_job_env_value():
    right = {"t": {"argv": ["a"], "env": {"KEY": "{{ params.x }}"}}}
    (task,) = parse({"type": "secret"}, right).plan({"x": "secret://token"}, run=RUN).tasks
    assert task.spec["secrets"] == {"KEY": "secret://token"}
    for wrong in (
        {"argv": ["a", "{{ params.x }}"]},
        {"argv": ["a"], "env": {"KEY": "Bearer {{ params.x }}"}},
    ):
        assert (
            "params.x is a secret, which can be used only as a whole value in the env of a job"
            in get_definition_error({"type": "secret"}, {"t": wrong})
        )


# ── Untrusted input ──


@given(st.text(), st.sampled_from(["file", "url", "secret"]))
def test_any_text_is_accepted_or_rejected_with_message(text, kind):
    problems = validate_param_value(ParamSpec(type=kind), text, ("params", "x"))
    assert all(problem.message for problem in problems)


@given(st.text(alphabet=r"ab(){}[]|*+?.\^$,-19:wdbpPx ", max_size=30))
def test_any_pattern_is_accepted_or_rejected_with_message(pattern):
    try:
        validate_pattern(pattern)
    except InvalidPatternError as error:
        assert str(error)  # noqa: PT017 - most patterns are valid
    else:
        assert matches_pattern(pattern, "a") in (True, False)


def test_pattern_matching_does_not_backtrack_catastrophically():
    assert not matches_pattern("(a+)+b", "a" * MAX_MATCH_LENGTH)


@pytest.mark.parametrize("value", ["2026-13-45", "2026-02-29", "30.12.2026", "20261230", "2026-W01-1", "2026-1-1", ""])
def test_date_must_exist_and_have_the_iso_form(value: str) -> None:
    specs = parse_params({"day": {"type": "date"}}, [])
    assert resolve_params(specs, {"day": "2028-02-29"}) == {"day": "2028-02-29"}
    with pytest.raises(InvalidWorkflowError, match=r"params\.day: expected a date such as 2026-03-31"):
        resolve_params(specs, {"day": value})
