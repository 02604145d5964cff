"""Nested parameters are declared like others, and their layers are merged deeply."""

from functools import reduce
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.workflows.loader import load_workflow
from warrener.workflows.param_layers import merge_params
from warrener.workflows.param_values import ValueReader
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.spec.params import ParamSpec, fill_defaults, flatten_params, to_exact_layer
from warrener_services.cli.input_parsing import read_params

KEYS = st.sampled_from("ab")
LEAVES = st.none() | st.integers(0, 3) | st.lists(st.integers(0, 3), max_size=2)
PLAIN_VALUES = st.recursive(LEAVES, lambda inner: st.dictionaries(KEYS, inner), max_leaves=6)
MARKED_VALUES = st.recursive(
    LEAVES, lambda inner: st.fixed_dictionaries({}, optional={"a": inner, "b": inner, "_replace": st.just(value=True)})
)
FILES = {
    "flow.yaml": """
workflow: w
config: [config.yaml, site.yaml]
params:
  trim:
    fields:
      min_length: 20
      quality: {type: integer, min: 0, max: 40}
      adapters: {type: file, default: adapters.fa}
  units: {fields: {"*": {fields: {reads: {type: file}, strand: none}}}}
  report: {required: false, fields: {title: {type: string}, pages: 1}}
values:
  prod: {ref: {release: "2.0"}}
tasks:
  show: {argv: [echo, "{{ params.trim.adapters }}"]}
""",
    "config.yaml": "trim: {quality: 30}\nref: {release: '1.9', build: a, masked: False}\n3-prime: [x]\n",
    "site.yaml": "ref: {build: b}\n",
}


def load(directory: Path, overrides: dict[str, Json] | None = None, **files: str) -> WorkflowDefinition:
    for name, text in (FILES | {f"{name}.yaml": text for name, text in files.items()}).items():
        (directory / name).write_text(text)
    return load_workflow(directory / "flow.yaml", "flow.yaml", overrides=overrides)


@given(PLAIN_VALUES, st.lists(MARKED_VALUES, min_size=1, max_size=4))
def test_merged_layer_has_the_effect_of_its_parts(default: Json, values: list[Json]) -> None:
    def apply(current: Json, value: Json) -> Json:
        return fill_defaults({"x": ParamSpec(default=current)}, {"x": value})["x"]

    merged = merge_params(*({"x": value} for value in values))
    assert apply(default, merged["x"]) == reduce(apply, values, default)


@given(PLAIN_VALUES, PLAIN_VALUES)
def test_exact_layer_takes_nothing_from_the_default(default: Json, value: Json) -> None:
    specs = {"x": ParamSpec(default=default)}
    assert fill_defaults(specs, to_exact_layer(specs, {"x": value})) == {"x": value}


def test_each_layer_overrides_those_before_it(tmp_path: Path) -> None:
    definition = load(
        tmp_path, {"values_for": "prod"}, one="trim: {quality: 1, min_length: 1}", two="trim: {quality: 2}"
    )
    pairs = ["trim.min_length=3", "units.A.reads=1.10", "ref.masked=True"]
    layer = read_params(definition.params, pairs, [tmp_path / "one.yaml", tmp_path / "two.yaml"])
    assert definition.resolve_params(layer) == {
        "trim": {"min_length": 3, "quality": 2, "adapters": f"{tmp_path}/adapters.fa"},
        "units": {"A": {"reads": f"{tmp_path}/1.10", "strand": "none"}},
        "report": None,
        "ref": {"release": "2.0", "build": "b", "masked": True},
        "3-prime": ["x"],
    }


def test_command_gets_a_nested_file_by_its_relative_path(tmp_path: Path) -> None:
    plan = load(tmp_path).plan({}, run=RunAttributes("0" * 16, "ada"))
    assert plan.tasks[0].spec["argv"] == ["echo", "adapters.fa"]


def test_mapping_can_be_replaced(tmp_path: Path) -> None:
    definition = load(tmp_path)
    layer = read_params(definition.params, ["ref._replace=true", "ref.release=1.10"])
    assert definition.resolve_params(layer)["ref"] == {"release": "1.10"}


@pytest.mark.parametrize(
    ("pairs", "earlier", "message"),
    [
        (["ref.relase=3"], {}, r"-p ref\.relase: there is no such key .* did you mean 'release'"),
        (["ref.BUILD=c"], {}, "did you mean 'build'"),
        (["ref.specis=cat"], {"ref": {"species": "dog"}}, "did you mean 'species'"),
    ],
)
def test_new_key_that_resembles_another_is_refused(
    tmp_path: Path, pairs: list[str], earlier: dict[str, Any], message: str
) -> None:
    with pytest.raises(InvalidRequestError, match=message):
        read_params(load(tmp_path).params, pairs, earlier=earlier)


def test_misspelled_key_is_refused_in_files_requests_and_values(tmp_path: Path) -> None:
    declared = load(tmp_path, one="ref:\n  relase: x").params
    with pytest.raises(InvalidWorkflowError, match=r"one\.yaml:2: ref\.relase: there is no such key"):
        read_params(declared, [], [tmp_path / "one.yaml"])
    with pytest.raises(InvalidWorkflowError, match=r"params\.ref\.relase: there is no such key"):
        ValueReader(declared).read_json({"ref": {"relase": "x"}})
    with pytest.raises(InvalidWorkflowError, match=r"values\.prod\.trim\.qualty: there is no such key"):
        load_workflow("{workflow: w, config: {trim: {quality: 1}}, values: {prod: {trim: {qualty: 2}}}}", "w")


def test_other_new_keys_are_accepted(tmp_path: Path) -> None:
    declared = load(tmp_path).params
    assert read_params(declared, ["ref.build2=c", "ref.species=cat"]) == {"ref": {"build2": "c", "species": "cat"}}
    assert read_params(declared, ["ref._replace=true", "ref.relase=x"]) == {"ref": {"relase": "x", "_replace": True}}
    earlier = {"ref": {"relase": "x"}}
    assert ValueReader(declared).read_json(earlier, earlier) == earlier


def test_star_declares_that_similar_keys_are_new() -> None:
    text = 'workflow: w\nconfig: {groups: {treated: a}}\nparams: {groups: {fields: {"*": {}}}}\ntasks: {a: {shell: x}}'
    definition = load_workflow(text, "w")
    layer = read_params(definition.params, ["groups.untreated=b"])
    assert definition.resolve_params(layer) == {"groups": {"treated": "a", "untreated": "b"}}


def test_any_number_replaces_a_plain_default() -> None:
    text = "{workflow: w, params: {a: 5, b: 5, c: {type: integer, default: 5}}, tasks: {a: {shell: x}}}"
    definition = load_workflow(text, "w")
    assert repr(definition.resolve_params(read_params(definition.params, ["a=0.5"]))) == "{'a': 0.5, 'b': 5, 'c': 5}"
    with pytest.raises(InvalidWorkflowError, match="expected a whole number"):
        definition.resolve_params({"c": 0.5})


def test_empty_optional_fields_are_omitted() -> None:
    task = "{shell: x, description: , needs: , inputs: , outputs: , env: }"
    params = "{a: {default: 1, description: }}"
    text = f"description:\nworkflow: w\nconfig:\ndefaults:\nparams: {params}\ntasks: {{a: {task}}}"
    definition = load_workflow(text, "w").definition
    assert definition == {"workflow": "w", "params": {"a": {"default": 1}}, "tasks": {"a": {"shell": "x"}}}


def test_form_has_a_field_for_each_fixed_key(tmp_path: Path) -> None:
    defaults = {name: spec.default for name, spec in flatten_params(load(tmp_path).params).items()}
    expected = {"trim.min_length": 20, "trim.quality": 30, "trim.adapters": "adapters.fa", "units": {}, "report": None}
    assert dict([*defaults.items()][:5]) == expected


@pytest.mark.parametrize(
    ("layer", "expected"),
    [
        ({"trim": {"qualty": 1}}, "params.trim.qualty: there is no such key; did you mean 'quality'?"),
        ({"trim": {"quality": 41}}, "params.trim.quality: must be at most 40, not 41"),
        ({"trim": {"min_length": "x"}}, "params.trim.min_length: expected a number, got the text 'x'"),
        ({"trim": 5}, "params.trim: expected a mapping, got the number 5"),
        ({"units": {"A": {}}}, "params.units.A.reads: this parameter is required, and none was given"),
        ({"report": {"pages": 2}}, "params.report.title: this parameter is required, and none was given"),
        ({"rf": {}}, "params.rf: the workflow has no such parameter; did you mean 'ref'?"),
    ],
)
def test_invalid_nested_value_is_named(tmp_path: Path, layer: dict[str, Json], expected: str) -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        load(tmp_path).resolve_params(layer)
    assert [*caught.value.problems] == [expected]


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"site": "\ntrim: {quality: 99}"}, "site.yaml:2: trim.quality: must be at most 40"),
        ({"site": "masked: no"}, "site.yaml:1: masked: no is ambiguous; write false, or put it in quotes"),
        ({"site": "[]"}, "site.yaml: expected a mapping"),
        ({"flow": "workflow: w\nconfig: none.yaml"}, "flow.yaml:2: config: there is no file"),
        ({"flow": FILES["flow.yaml"].replace("ref: {release", "trim: {release")}, "values.prod.trim.release: there is"),
        ({"flow": FILES["flow.yaml"].replace("type: string", "type: secret")}, "a secret cannot be nested"),
        ({"flow": FILES["flow.yaml"].replace("pages: 1", "pages: {odd: 1}")}, "nested parameter under fields"),
    ],
)
def test_mistake_in_a_file_is_reported_with_its_line(tmp_path: Path, files: dict[str, str], expected: str) -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        load(tmp_path, None, **files)
    assert expected in str(caught.value)


def test_number_selects_the_key_that_a_file_gives_as_a_number() -> None:
    text = "workflow: w\nconfig: {costs: {2030: 7}}\ntasks: {t: {argv: [echo, '{{ params.costs[2030] }}']}}"
    assert load_workflow(text).plan({}, run=RunAttributes("0" * 16, "ada")).tasks[0].spec["argv"] == ["echo", "7"]
