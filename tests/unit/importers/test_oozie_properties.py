"""Tests that the Oozie importer resolves properties as Oozie does, including those in the paths of sub-workflows."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.fs.confined_reader import ConfinedFileReader
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import TemplateCostBudget, TemplateOutputBudget
from warrener_plugins.importers.base import ImportResult
from warrener_plugins.importers.oozie.coordinator import import_application

PROPAGATE = "<propagate-configuration/>"
ECHO = "<shell><exec>echo</exec><argument>${word}</argument></shell>"


def properties(tag: str, **values: str) -> str:
    every = (f"<property><name>{name}</name><value>{value}</value></property>" for name, value in values.items())
    return f"<{tag}>{''.join(every)}</{tag}>"


def calling(path: str, more: str = "") -> str:
    return f"<sub-workflow><app-path>{path}</app-path>{more}</sub-workflow>"


def workflow(name: str, *bodies: str, **defaults: str) -> str:
    actions = (
        f'<action name="a{n}">{body}<ok to="a{n + 1}"/><error to="a{len(bodies)}"/></action>'
        for n, body in enumerate(bodies)
    )
    return (
        f'<workflow-app xmlns="uri:oozie:workflow:1.0" name="{name}">{properties("parameters", **defaults)}\n'
        f'<start to="a0"/>{"".join(actions)}<end name="a{len(bodies)}"/></workflow-app>'
    )


def imported(directory: Path, files: dict[str, str], file: str = "main/workflow.xml", **given: str) -> ImportResult:
    leaves = {f"{name}/workflow.xml": workflow(name, ECHO, word=name) for name in ("mail", "post")}
    for name, text in (leaves | files).items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text)
    found = import_application(file, ConfinedFileReader(directory), given=given)
    WorkflowDefinition.parse(found.definition)
    return found


def leaves_of(found: ImportResult) -> list[str]:
    """Return the innermost workflows that are called, in order."""

    def below(definition: dict) -> list[str]:
        called = [task["workflow"] for task in definition["tasks"].values() if "workflow" in task]
        return [leaf for name in called for leaf in below(found.definition["workflows"][name]) or [name]]

    return below(found.definition)


def reasons(found: ImportResult) -> list[str]:
    return [reason for item in found.report if item.status in ("unsupported", "ignored") for reason in item.reasons]


@pytest.mark.parametrize("path", ["${app}", "${wf:conf('app')}", "${ app }/workflow.xml"])
@pytest.mark.parametrize("first", range(4), ids=["-D", "job.properties", "parameters", "config-default.xml"])
def test_path_takes_property_from_first_source_that_defines_it(tmp_path: Path, path: str, first: int) -> None:
    given, job, own, default = [{}] * first + [{"app": "${root}/mail"}] + [{"app": "/apps/post"}] * (3 - first)
    files = {
        "main/workflow.xml": workflow("main", calling(path), root="${nameNode}/apps", **own),
        "main/job.properties": "".join(f"{name}={value}" for name, value in job.items()),
        "main/config-default.xml": properties("configuration", **default),
    }
    found = imported(tmp_path, files, **given)
    assert (leaves_of(found), reasons(found)) == (["mail"], [])


@pytest.mark.parametrize("path", ["${app}", "/apps/mail/${app}/workflow.xml", "/apps/mail/${app}"])
def test_unknown_property_is_reported_and_no_file_is_guessed(tmp_path: Path, path: str) -> None:
    found = imported(tmp_path, {"main/workflow.xml": workflow("main", calling(path))})
    assert leaves_of(found) == []
    assert "set it with -D app=VALUE" in reasons(found)[0]


@pytest.mark.parametrize("path", ["other.xml", "${wf:appPath()}/other.xml"])
def test_path_can_refer_to_file_next_to_workflow(tmp_path: Path, path: str) -> None:
    files = {"main/workflow.xml": workflow("main", calling(path)), "main/other.xml": workflow("other", ECHO, word="x")}
    assert leaves_of(imported(tmp_path, files)) == ["other"]


def test_paths_in_shared_sub_workflow_are_resolved_per_caller(tmp_path: Path) -> None:
    configured = properties("configuration", app="/apps/${which}")
    calls = [calling("/apps/outer", more) for more in (PROPAGATE, configured, "", PROPAGATE)]
    files = {
        "main/workflow.xml": workflow("main", *calls),
        "outer/workflow.xml": workflow("outer", calling("/apps/inner", PROPAGATE), app="/apps/post"),
        "inner/workflow.xml": workflow("inner", calling("${app}")),
    }
    found = imported(tmp_path, files, app="/apps/mail", which="post")
    assert leaves_of(found) == ["mail", "post", "post", "mail"]
    assert found.definition["tasks"]["a0"]["workflow"] == found.definition["tasks"]["a3"]["workflow"]


def test_coordinator_passes_path_properties_to_its_workflow(tmp_path: Path) -> None:
    coordinator = f"""<coordinator-app xmlns="uri:oozie:coordinator:0.4" name="c" frequency="60" timezone="UTC"
    start="2027-01-01T00:00Z" end="2028-01-01T00:00Z"><action><workflow><app-path>/apps/main</app-path>
    {properties("configuration", second="/apps/${which}")}</workflow></action></coordinator-app>"""
    files = {"c.xml": coordinator, "main/workflow.xml": workflow("main", calling("${first}"), calling("${second}"))}
    found = imported(tmp_path, files, "c.xml", first="/apps/mail", which="post")
    assert (leaves_of(found), reasons(found)) == (["mail", "post"], [])


def test_propagated_property_overrides_default_of_sub_workflow(tmp_path: Path) -> None:
    files = {"main/workflow.xml": workflow("main", calling("/apps/mail", PROPAGATE))}
    assert "word" not in imported(tmp_path, files).definition["tasks"]["a0"]["params"]
    definition = imported(tmp_path, files, word="given").definition
    assert definition["tasks"]["a0"]["params"]["word"] == "{{ params.word }}"
    assert definition["params"]["word"]["default"] == "given"


@pytest.mark.parametrize(
    ("passes", "expected"),
    [
        ("", None),
        (PROPAGATE, "{{ params.day }}.txt"),
        (properties("configuration", day="${wf:id()}"), "{{ run.id }}.txt"),
    ],
)
def test_default_uses_properties_passed_by_caller(tmp_path: Path, passes: str, expected: str | None) -> None:
    files = {
        "main/workflow.xml": workflow("main", calling("/apps/mail", passes), day="monday"),
        "mail/workflow.xml": workflow("mail", ECHO, word="${day}.txt", day="never"),
    }
    assert imported(tmp_path, files).definition["tasks"]["a0"]["params"].get("word") == expected


@pytest.mark.parametrize("given", [{}, {"word": "${year}.txt"}])
def test_property_can_refer_to_coordinator_configuration(tmp_path: Path, given: dict[str, str]) -> None:
    year = "${coord:formatTime(coord:nominalTime(), 'yyyy')}"
    coordinator = f"""<coordinator-app name="c" frequency="60" timezone="UTC" start="2027-01-01T00:00Z"
    end="2028-01-01T00:00Z"><action><workflow><app-path>/apps/main</app-path>
    {properties("configuration", year=year)}</workflow></action></coordinator-app>"""
    files = {"c.xml": coordinator, "main/workflow.xml": workflow("main", ECHO, word="${year}.txt")}
    found = imported(tmp_path, files, "c.xml", **given)
    template = found.definition["tasks"]["action"]["params"]["word"]
    known = {"run": {"logical_time": "2027-05-01T00:00Z"}}
    assert compile_expression(template[2:-2]).render(known, TemplateOutputBudget(TemplateCostBudget())) == "2027.txt"
    assert [item.status for item in found.report if item.text.startswith("year=")] == ["supported"]


@pytest.mark.parametrize("given", [{"p0": "${p0}"}, {f"p{n}": f"${{p{n + 1}}}" * 50 for n in range(8)}])
def test_recursive_or_oversized_property_fails_only_its_action(tmp_path: Path, given: dict[str, str]) -> None:
    found = imported(tmp_path, {"main/workflow.xml": workflow("main", calling("${p0}"))}, **given)
    assert any("refers to itself, or its value is too long" in reason for reason in reasons(found))


def test_exponential_number_of_sub_workflow_variants_is_rejected(tmp_path: Path) -> None:
    files = {"w12/workflow.xml": workflow("w", calling("${p}/apps/mail"))}
    for n in range(12):
        calls = (calling(f"/apps/w{n + 1}", properties("configuration", p=f"${{p}}/{step}")) for step in "ab")
        files[f"w{n}/workflow.xml"] = workflow("w", *calls)
    with pytest.raises(InvalidWorkflowError, match="at most 100 sub-workflows"):
        imported(tmp_path, files, "w0/workflow.xml", p="")


def test_file_without_oozie_namespace_gets_warning(tmp_path: Path) -> None:
    text = workflow("main", ECHO, word="x").replace(' xmlns="uri:oozie:workflow:1.0"', "")
    first, *_ = imported(tmp_path, {"main/workflow.xml": text}).report
    assert (first.status, "xmlns" in first.reasons[0]) == ("partial", True)
