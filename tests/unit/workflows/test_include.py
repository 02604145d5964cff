"""`include` gives one plain definition, and its errors name the file that has the mistake."""

from pathlib import Path

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.definition import WorkflowDefinition

FILES = {
    "main.yaml": "workflow: w\ninclude: [a.yaml, lib/b.yaml]\nparams: {n: 3}\ntasks: {last: {shell: ls, needs: [b]}}",
    "a.yaml": "include: [base.yaml]\nparams: {n: 1, k: 1}",
    "lib/b.yaml": "include: [./base.yaml]\nparams: {n: 2}\ntasks: {b: {shell: sh lib/b.sh, pip: lib/pip.txt}}",
    "base.yaml": "workflow: base\ntasks: {base: {shell: ls}}",
    "lib/b.sh": "",
    "lib/pip.txt": "six",
}


def load(directory: Path, changes: dict[str, str]) -> WorkflowDefinition:
    (directory / "lib").mkdir(exist_ok=True)
    for name, text in (FILES | changes).items():
        (directory / name).write_text(text)
    return load_workflow(directory / "main.yaml", "main.yaml")


def test_definition_is_that_of_a_single_file(tmp_path: Path) -> None:
    single = """
workflow: w
params: {n: 3, k: 1}
tasks: {base: {shell: ls}, b: {shell: sh lib/b.sh, pip: lib/pip.txt}, last: {shell: ls, needs: [b]}}
"""
    assert load(tmp_path, {}).digest == load(tmp_path, {"main.yaml": single}).digest


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("tasks:\n  b:\n    shell: ls\n    neds: []", "lib/b.yaml:4: tasks.b.neds: unknown field"),
        ("tasks:\n  b: {shell: ls, conda: no.yml}", "lib/b.yaml:2: tasks.b.conda: there is no file"),
        ("tasks: {base: {shell: ls}}", "lib/b.yaml:1: tasks.base: another task has this name (base.yaml:2"),
        ("params: {k: 2}", "lib/b.yaml:1: params.k: this differs from another declaration (a.yaml:2"),
        ("include: [main.yaml]", "main.yaml → lib/b.yaml → main.yaml"),
        ("include: [no.yaml]", "lib/b.yaml:1: include[0]: there is no file"),
        ("include: [/etc/passwd]", "outside"),
        ("defaults: {retries: 1}", "lib/b.yaml:1: defaults: an included file can add only"),
        ("tasks: {b: {shell: sh b.sh}}", "write lib/b.sh"),
        ("tasks: []", "lib/b.yaml:1: tasks: expected a mapping"),
        ("", "lib/b.yaml:1: an included file must be a mapping"),
    ],
)
def test_mistake_is_reported_with_its_file(tmp_path: Path, text: str, expected: str) -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        load(tmp_path, {"lib/b.yaml": text})
    assert expected in str(caught.value)


def test_definition_without_a_file_cannot_include() -> None:
    with pytest.raises(InvalidWorkflowError, match="include: only a workflow that is loaded from a file"):
        load_workflow(FILES["main.yaml"])
