"""The fields of a job, files by name, and the templates that refer to a job's files."""

from __future__ import annotations

import os
import shlex
import subprocess
from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft202012Validator

from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.map_items import MapItem
from warrener.workflows.planning.plan import RunAttributes, TaskPlan
from warrener.workflows.planning.unresolved_spec import build_item_spec, resolve_spec
from warrener.workflows.spec.json_schema import build_json_schema


def plan(task: dict[str, Any], **params: Any) -> TaskPlan:
    definition = {
        "workflow": "w",
        "params": {name: {"default": type(value)()} for name, value in params.items()},
        "tasks": {"up": {"argv": ["true"]}, "t": task},
    }
    return WorkflowDefinition.parse(definition).plan(params, run=RunAttributes("0" * 16, "owner")).tasks[1]


def resolve(spec: dict[str, Any], output: Any = None) -> dict[str, Any]:
    return resolve_spec(spec, {"up": {"state": "succeeded", "output": output}})


def test_templates_refer_to_the_files_and_resources_of_the_job() -> None:
    job = {
        "shell": "cat {{ inputs.reads }} > {{ outputs }}",
        "env": {"A": "{{ params.x }}", "KEY": "secret://key"},
        "inputs": {"index": ["a", "b"], "reads": "{{ params.x }}.fq"},
        "outputs": "out",
        "resources": {"cpus": 2},
        "after": {"argv": ["ls", "{{ inputs.index }}", "--out={{ outputs[0] }}", "{{ resources.cpus }}"]},
    }
    spec = resolve(plan({**job, "cache": False}, x="v").spec)
    assert (spec["inputs"], spec["outputs"]) == (["a", "b", "v.fq"], ["out"])
    assert spec["argv"][-1] == "cat 'v.fq' > 'out'"
    assert spec["after"]["argv"] == ["ls", "a", "b", "--out=out", "2"]
    assert "file_layout" not in spec


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ("shell: ls\n    resources: {cpus: many}", "5: tasks.t.resources.cpus: expected a number"),
        ("shell: ls\n    outputs:\n      a: x\n      b: [y, /z]", "7: tasks.t.outputs.b[1]: '/z' must be a relative"),
        ("shell: ls\n    inputs:\n      a: x\n      b: '{{ nope }}'", "7: tasks.t.inputs.b: unknown name 'nope'"),
        ('shell: ls\n    outputs: "a\\nb"', "5: tasks.t.outputs: 'a\\nb' contains a newline"),
        ("shell: ls\n    ouputs: [a]", "5: tasks.t.ouputs: unknown field 'ouputs'; did you mean 'outputs'?"),
        ("shel: ls", "did you mean 'shell'?"),
        ("job: {shell: ls}", "4: tasks.t.job: unknown field 'job'; write shell or argv"),
        ("env: {pip: [six]}", "write environment"),
        ("stage: [{source: 'file:/a', to: a}]", "4: tasks.t.stage[0].source: unknown field"),
        ("shell: ls\n    call: {function: a.b}", "this one has shell and call"),
        ("shell: ls\n    after: [t]", "5: tasks.t.after: after is a command"),
        ("shell: ls\n    files: {a: '{{ run.id }}'}", "5: tasks.t.files.a: templates are not rendered here"),
        (
            "inputs: {reads: a}\n    shell: ls {{ inputs.raeds }}",
            "5: tasks.t.shell: inputs has no 'raeds'; did you mean",
        ),
        ("inputs: [a]\n    shell: ls {{ inputs.reads }}", "write inputs: {reads: PATH}"),
        ("shell: ls {{ outputs }}", "4: tasks.t.shell: the task has no outputs"),
        ("shell: ls\n    inputs: a\n    outputs: '{{ inputs }}'", "6: tasks.t.outputs: unknown name 'inputs'"),
        ("shell: ls\n    before: {shell: 'eval {{ run.id }}'}", "5: tasks.t.before.shell: {{ run.id }} would be run"),
        ("shell: ls {{ params.key }}", "4: tasks.t.shell: params.key is a secret"),
        ("environment: {pip: ['{{ params.key }}']}", "4: tasks.t.environment.pip[0]: params.key is a secret"),
        ("inputs: '*.a'\n    argv: [ls, '{{ inputs }}']", "5: tasks.t.argv[1]: the input '*.a' is a pattern"),
        ("inputs: '*.a'\n    shell: ls --in={{ inputs }}", "the input '*.a' is a pattern"),
        ("inputs: '*.a'\n    shell: ls {{ inputs | length }}", "the input '*.a' is a pattern"),
        ("inputs: {a: '*.a'}\n    shell: ls {{ inputs.a + 'i' }}", "the input '*.a' is a pattern"),
        ("outputs: '*.a'\n    shell: touch {{ outputs }}", "files that do not exist yet"),
        ("inputs: [a b, c]\n    shell: ls\n    env: {A: '{{ inputs }}'}", "6: tasks.t.env.A: the file name 'a b'"),
    ],
)
def test_error_points_to_what_was_written(fields: str, expected: str) -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        load_workflow(f"workflow: w\ntasks:\n  t:\n    {fields}\nparams: {{key: {{type: secret}}}}\n")
    assert any(expected in problem for problem in caught.value.problems), caught.value.problems


def test_numbers_keep_their_spelling() -> None:
    definition = load_workflow("workflow: w\ntasks:\n  t: {argv: [a, 1.10], env: {V: 2.50}}")
    assert definition.task_templates[0].spec == {"argv": ["a", "1.10"], "env": {"V": "2.50"}}


def test_value_is_rendered_once_in_every_phase() -> None:
    value = "{{ run.id }} it's"

    def build_job(expression: str, **fields: Any) -> dict[str, Any]:
        template = f"{{{{ {expression} }}}}"
        return {"inputs": {"a": template}, "shell": f"ls {template} {{{{ inputs.a }}}}", **fields}

    specs = [
        plan(build_job("params.x"), x=value).spec,
        resolve(plan(build_job("tasks.up.output")).spec, value),
        resolve(plan(build_job("params.x if attempt else ''"), x=value).spec),
        resolve(
            build_item_spec(plan(build_job("item", for_each="params.x"), x=[value]).spec, MapItem("0", {"item": value}))
        ),
    ]
    quoted = "'{{ run.id }} it'\\''s'"
    assert [(spec["argv"][-1], spec["inputs"]) for spec in specs] == [(f"ls {quoted} {quoted}", [value])] * 4
    assert plan({"shell": "echo '{{ '{{' }} run.id }}'"}).spec["argv"][-1] == "echo '{{ run.id }}'"


def test_input_can_be_a_list_that_is_known_only_later() -> None:
    spec = plan({"inputs": {"all": "{{ tasks.up.output }}", "b": "b"}, "argv": ["ls", "{{ inputs.all[1] }}"]}).spec
    assert resolve(spec, ["x", "y"]).items() >= {"inputs": ["x", "y", "b"], "argv": ["ls", "y"]}.items()
    with pytest.raises(TaskFailedError, match=r"task 't', inputs\.all: .* contains a newline"):
        resolve(spec, ["x", "a\nb"])


def test_script_cannot_come_from_a_value() -> None:
    with pytest.raises(InvalidWorkflowError, match="a script cannot come from a value"):
        plan({"shell": "ls", "before": "{{ params.x }}"}, x={"shell": "ls"})


def test_only_a_star_that_the_author_wrote_expands(tmp_path: Path) -> None:
    for name in ("d */a b.txt", "d */B'.txt", "d */[c].txt", "d */other", "d x/d.txt"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    task = {"inputs": ["{{ params.x }}/*.txt", "{{ params.x }}"], "shell": "printf '%s\\n' {{ inputs }}"}
    env = {"PATH": os.environ["PATH"], "LANG": "C"}
    output = subprocess.check_output(plan(task, x="d *").spec["argv"], cwd=tmp_path, env=env, text=True)
    assert output.splitlines() == ["d */B'.txt", "d */[c].txt", "d */a b.txt", "d *"]


@pytest.mark.slow
@pytest.mark.skipif(
    not Path("/usr/share/i18n/locales/en_US").exists(), reason="The package `locales` is not installed."
)
@pytest.mark.parametrize("variable", ["LANG", "LC_COLLATE", "LC_ALL"])
def test_script_with_a_pattern_sorts_as_plain_bash_does(tmp_path: Path, variable: str) -> None:
    subprocess.run(["localedef", "-i", "en_US", "-f", "UTF-8", tmp_path / "en_US.UTF-8"], check=True)
    for name in "aBc":
        (tmp_path / f"{name}.txt").write_text(f"{name}\n")
    env = {"PATH": os.environ["PATH"], "LOCPATH": str(tmp_path), variable: "en_US.UTF-8"}
    script = "ls FILES | xargs; paste -d ' ' FILES; echo ?.txt"
    ours = plan({"inputs": ["*.txt"], "shell": script.replace("FILES", "{{ inputs }}")}).spec["argv"]
    for argv in (["bash", "-c", script.replace("FILES", "*.txt")], ours):
        output = subprocess.check_output(argv, cwd=tmp_path, env=env, text=True)
        assert output.splitlines() == ["a.txt B.txt c.txt", "a B c", "a.txt B.txt c.txt"]


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("data/A.fastq.gz", ["data", "A.fastq.gz", "A.fastq", ".gz"]),
        ("a.b/c/", ["a.b", "c", "c", ""]),
        (".hidden", [".", ".hidden", ".hidden", ""]),
        ("/a.txt", ["/", "a.txt", "a", ".txt"]),
    ],
)
def test_path_filters(path: str, expected: list[str]) -> None:
    argv = [f"{{{{ params.x | {name} }}}}" for name in ("dirname", "basename", "stem", "suffix")]
    assert plan({"argv": argv}, x=path).spec["argv"] == expected


def test_path_filters_apply_to_lists_and_patterns() -> None:
    task = {"inputs": ["index/genome.*", "b.fq"], "argv": ["ls", "{{ inputs | stem }}", "{{ resources.cpus }}"]}
    assert resolve(plan(task).spec)["argv"] == ["ls", "genome", "b", "1"]


@pytest.mark.parametrize(
    ("task", "is_valid"),
    [
        ({"shell": "ls", "env": {"A": "1"}, "inputs": {"a": "x", "b": ["y"]}, "outputs": "z"}, True),
        ({"environment": {"pip": ["numpy"]}}, True),
        ({"env": {"A": "1"}}, False),
        ({"shell": "ls", "argv": ["ls"]}, False),
        ({"shell": "ls", "call": {"function": "a.b"}}, False),
        ({"job": {"shell": "ls"}}, False),
        ({"shell": "ls", "inputs": {"a": {"b": "c"}}}, False),
    ],
)
def test_json_schema_describes_jobs(task: Any, is_valid: bool) -> None:
    assert Draft202012Validator(build_json_schema()).is_valid({"workflow": "w", "tasks": {"t": task}}) is is_valid


@pytest.mark.parametrize(
    ("expression", "value", "words"),
    [
        ("inputs | prefix('-I')", "b c", ["-I", "a", "-I", "-k 1"]),
        ("params.x | prefix('I=')", "b c", ["I=b c"]),
        ("params.x | split", "-k 19 -R 'a b' $(x) #*", ["-k", "19", "-R", "a b", "$(x)", "#*"]),
        ("params.x | split | prefix('-I')", "", []),
        ("params.x | quote", "-k 19", ["-k 19"]),
        ("inputs[1] | stem", "", ["-k 1"]),
    ],
)
def test_filters_give_the_same_words_in_shell_and_argv(expression: str, value: str, words: list[str]) -> None:
    template, task = f"{{{{ {expression} }}}}", {"inputs": ["a", "-k 1"]}
    assert plan(task | {"argv": ["ls", template]}, x=value).spec["argv"][1:] == words
    assert shlex.split(plan(task | {"shell": f"ls {template}"}, x=value).spec["argv"][-1])[1:] == words


@pytest.mark.parametrize("task", [{"shell": "bwa {{ params.x }}"}, {"argv": ["bwa", "{{ params.x }}"]}])
def test_option_string_is_not_passed_as_one_word(task: dict[str, Any]) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"-k 19 -T 200.*add \| split to split it, or \| quote to keep"):
        plan(task, x="-k 19 -T 200")
