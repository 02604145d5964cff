"""Which files of its directory a workflow reads, and which missing ones are reported before a run."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from warrener.client.workflow_files import load_workflow_file
from warrener.core.errors import FailureCause, InvalidWorkflowError, TaskFailedError
from warrener.files.base import AbsoluteInputs, UploadedFiles
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import UPLOAD_STORE, Entry, FileView, Manifest
from warrener.model.task_kinds import PUBLISH_TASK_NAME
from warrener.workflows.command_words import CommandWord, list_script_words
from warrener.workflows.item_sources import list_glob_items
from warrener.workflows.job_inputs import InputResolver, SourceReader
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.map_items import ItemSourceSpec
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.planning.unresolved_spec import resolve_spec
from warrener.workflows.spec.task_kinds import JobSpec

FILES = {
    "plot.py": "import style, os\nfrom lib import axes", "style.py": "", "lib/axes.py": "", "lib/unused.py": "",
    "run.sh": "#!/bin/sh\ncat conf.yaml", "conf.yaml": "", "my table.csv": "", "data/A.fq": "", "data/B.fq": "",
    "results/old": "", ".warrener/db": "", "out.txt": "",
}  # fmt: skip
RUN = RunAttributes("0" * 16, "ada")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    for name, text in FILES.items():
        (path := tmp_path / "project" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return tmp_path / "project"


def save(project: Path, tasks: dict[str, Any], **top: Any) -> Path:
    (project / "w.yaml").write_text(yaml.safe_dump({"workflow": "w", **top, "tasks": tasks}, sort_keys=False))
    return project / "w.yaml"


def list_sources(project: Path, tasks: dict[str, Any]) -> list[str]:
    """Return the files that the last task gets from the project."""
    task = load_workflow(save(project, tasks)).plan({}, run=RUN).tasks[-1]
    body = resolve_spec(task.spec, {}) if task.is_unresolved else task.spec
    resolver = InputResolver(JobSpec(**body), FileView(), SourceReader(LocalAccess(trusts_workflows=True), None))
    return [entry.path for entry in resolver.resolve().entries if entry.kind == "file"]


def find_problems(project: Path, tasks: dict[str, Any], **top: Any) -> list[str]:
    try:
        load_workflow_file(save(project, tasks, **top), read_params=lambda _: {})
    except InvalidWorkflowError as error:
        return [
            problem.replace(f"{project}/w.yaml", "w.yaml").replace(str(project), "DIR") for problem in error.problems
        ]
    return []


@pytest.mark.parametrize(("job", "expected"), [
    ({"shell": "python plot.py"}, ["lib/axes.py", "plot.py", "style.py"]),
    ({"argv": ["./run.sh"]}, ["conf.yaml", "run.sh"]),
    ({"shell": "tool --config=conf.yaml <'my table.csv' >out.txt # run.sh"}, ["conf.yaml", "my table.csv"]),
    ({"shell": "python -c \"open('conf.yaml'); print('the data')\""}, ["conf.yaml"]),
    ({"shell": 'cat "data/$S.fq"', "env": {"S": "A"}}, ["data/A.fq"]),
    ({"shell": "cat data/*.fq"}, ["data/A.fq", "data/B.fq"]),
    ({"shell": "train --from data/"}, ["data/A.fq", "data/B.fq"]),
    ({"shell": "ls . ./ .. * .warrener results results/old; mkdir lib"}, []),
    ({"shell": "ls data out.txt", "inputs": ["data/A.fq"], "outputs": ["out.txt"]}, ["data/A.fq"]),
])  # fmt: skip
def test_source_files_of_job(project: Path, job: dict[str, Any], expected: list[str]) -> None:
    assert list_sources(project, {"t": job}) == expected


@given(st.text(st.characters(exclude_characters="\0", codec="utf-8"), min_size=1, max_size=20), st.text(max_size=20))
def test_quoted_name_is_found_whatever_follows_it(name: str, rest: str) -> None:
    if "\\\n" not in name:
        assert CommandWord(name) in list_script_words(f"cat {shlex.quote(name)} {rest}", {})


def test_missing_input_is_reported_with_line_and_suggestion(project: Path) -> None:
    (problem,) = find_problems(project, {"t": {"shell": "true", "inputs": {"reads": "dta/A.fq"}}})
    assert problem == (
        "w.yaml:6: tasks.t.inputs.reads: dta/A.fq does not exist in DIR, and no task produces it; "
        "did you mean 'data/A.fq'?"
    )


def test_file_name_that_cannot_be_an_item_is_reported_with_line_of_its_glob(project: Path) -> None:
    (project / "data/new\nline.fq").touch()
    assert find_problems(project, {"t": {"for_each": "data/{s}.fq", "shell": "true"}}) == [
        r"w.yaml:4: tasks.t.for_each: the file name 'data/new\nline.fq' contains a line break; rename the file"
    ]


def test_missing_input_of_glob_item_is_reported_without_suggesting_that_of_another_item(project: Path) -> None:
    (project / "data/B.mate").touch()
    align = {"shell": "true", "for_each": "data/{s}.fq", "inputs": ["index", "data/{{ s }}.mate"]}
    (problem,) = find_problems(project, {"index": {"shell": "true", "outputs": "index"}, "align": align})
    assert problem.endswith("tasks.align.inputs[1]: data/A.mate does not exist in DIR, and no task produces it")


def test_input_in_home_directory_is_reported_with_the_remedy(project: Path) -> None:
    (problem,) = find_problems(project, {"t": {"shell": "true", "inputs": "~/hg38.fa"}})
    assert "~ is not expanded; write the absolute path" in problem


READER = {"shell": "true", "inputs": ["new.txt"]}


@pytest.mark.parametrize(("tasks", "is_reported"), [
    ({"t": {"shell": "true", "for_each": ["A", "C"], "inputs": ["data/{{ item }}.fq"]}}, True),
    ({"t": {"shell": "true", "for_each": "data/{s}.bam"}}, True),
    ({"t": {"shell": "true", "inputs": ["../none"]}}, True),
    ({"t": READER | {"outputs": ["new.txt"]}}, True),
    ({"a": {"shell": "true", "outputs": ["other"]}, "t": READER | {"needs": ["a"]}}, True),
    ({"a": {"shell": "true"}, "t": READER}, True),
    ({"a": {"shell": "true"}, "t": READER | {"needs": ["a"]}}, False),
    ({"a": {"shell": "true", "outputs": ["*.txt"]}, "t": READER}, False),
    ({"a": {"stage": [{"from": "https://example.org/a", "to": "new.txt"}]}, "t": READER}, False),
    ({"t": READER | {"awaits": {"file": "new.txt"}}}, False),
    ({"t": READER | {"when": "1 > 2"}}, False),
    ({"t": {"shell": "true", "inputs": ["/only/on/the/cluster"]}}, False),
])  # fmt: skip
def test_missing_input_is_reported_unless_it_may_still_appear(project: Path, tasks: Any, is_reported: bool) -> None:
    assert len(find_problems(project, tasks)) == is_reported


def test_file_parameter_is_relative_to_workflow_directory(project: Path) -> None:
    definition = load_workflow(save(project, {"t": {"shell": "true"}}, params={"f": {"type": "file", "default": "a"}}))
    assert definition.resolve_params({}) == {"f": f"{project}/a"}
    assert definition.resolve_params({"f": "../b"}) == {"f": f"{project.parent}/b"}


def resolve_inputs(spec: JobSpec, code_dir: Path | None, access: LocalAccess) -> list[Path]:
    reader = SourceReader(access, None)
    inputs = InputResolver(spec, FileView(), reader, code_dir).resolve()
    return [Path(entry.source) for entry in (*inputs.entries, *reader.list_absolute(inputs.absolute, "here"))]


def test_only_jobs_that_use_directory_are_rejected_by_worker_without_it(project: Path) -> None:
    plan = load_workflow(save(project, {"uses": {"shell": "sh run.sh"}, "other": {"shell": "date"}})).plan({}, run=RUN)
    uses, other = (JobSpec.model_validate(task.spec) for task in plan.tasks)
    trusting = LocalAccess(trusts_workflows=True)
    (project / "w.yaml").unlink()
    assert len(resolve_inputs(uses, None, trusting)) == 2
    project.rename(project.with_name("moved"))
    project.mkdir()
    (project / "run.sh").touch()
    for access, message in ((LocalAccess(), "WARRENER_STAGE_ROOTS"), (trusting, "although it has the same path")):
        assert resolve_inputs(other, None, access) == []
        with pytest.raises(TaskFailedError, match=message):
            resolve_inputs(uses, None, access)


@pytest.mark.parametrize("name", ["link", "data", "../secret", "../secrets", "{outside}", "{outside}-missing"])
def test_inputs_cannot_leave_roots_of_fleet(project: Path, name: str) -> None:
    (outside := project.parent / "secret").touch()
    (project / "link").symlink_to(outside)
    (project / "data/link").symlink_to(outside)
    spec = JobSpec(argv=("true",), inputs=(name.format(outside=outside),), directory=str(project))
    with pytest.raises(TaskFailedError) as failed:
        resolve_inputs(spec, None, LocalAccess(readable=(project,)))
    assert failed.value.cause is FailureCause.REJECTED


def test_upload_wins_over_the_directory_and_a_job_gets_only_what_it_uses(project: Path, tmp_path: Path) -> None:
    (scripts := tmp_path / "scripts").mkdir()
    code = {"plot.py": "import helper", "helper.py": "", "other.py": ""}
    for name, text in code.items():
        (scripts / name).write_text(text)
    upload = UploadedFiles(Manifest(Entry(name, "file", digest="0" * 64, store=UPLOAD_STORE) for name in code), scripts)
    spec = JobSpec(argv=("python", "plot.py"), directory=str(project))
    inputs = InputResolver(spec, FileView(), SourceReader(LocalAccess(trusts_workflows=True), None), upload).resolve()
    assert [(entry.path, entry.store) for entry in inputs.entries] == [("helper.py", "upload"), ("plot.py", "upload")]


PRODUCERS = {
    "call": {"for_each": ["a", "b"], "outputs": ["calls/{{ item }}.vcf"], "shell": "true"},
    "plot": {"outputs": ["{{ params.to }}/q.svg"], "shell": "true"},
    "other": {"outputs": ["log"], "shell": "true"},
}


def plan_publish(publish: Any) -> Any:
    definition = {"workflow": "w", "params": {"to": "plots"}, "publish": publish, "tasks": PRODUCERS}
    return WorkflowDefinition.parse(definition).plan({}, run=RUN).tasks[-1]


@pytest.mark.parametrize(("publish", "needs"), [
    (["calls/", "plots/*.svg"], (0, 1)), ("calls/a.vcf", (0,)), ({"to": "/x", "files": "{{ params.to }}"}, (1,)),
])  # fmt: skip
def test_publish_task_depends_on_producers(publish: Any, needs: tuple[int, ...]) -> None:
    task = plan_publish(publish)
    assert (task.name, task.needs) == (PUBLISH_TASK_NAME, needs)


@pytest.mark.parametrize(("publish", "message"), [
    (["log", "cals/"], r"publish\[1\]: no task produces cals/.*did you mean 'calls'"),
    (["../x"], r"publish\[0\]: .*without '..'"),
    ({"to": "sftp://host/x", "files": ["log"]}, "publish.to: .*use a stage task"),
    ({"too": "x", "files": ["log"]}, "did you mean 'to'"),
])  # fmt: skip
def test_invalid_publish_is_rejected(publish: Any, message: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=message):
        plan_publish(publish)


@pytest.mark.parametrize(("output", "expected"), [("data", ["C"]), ("data/*.fq", ["C"]), ("data/C.fq", [*"ABC"])])
def test_glob_of_produced_files_ignores_left_over_source_files(project: Path, output: str, expected: list[str]) -> None:
    tasks = {"split": {"outputs": output, "shell": "true"}, "t": {"for_each": "data/{s}.fq", "shell": "true"}}
    glob = ItemSourceSpec(**load_workflow(save(project, tasks)).plan({}, run=RUN).tasks[1].spec["for_each"]["source"])
    items = list_glob_items(
        glob, FileView([(0, Manifest([Entry("data/C.fq", "file")]))]), LocalAccess(trusts_workflows=True)
    )
    assert [*items] == [f"data/{name}.fq" for name in expected]


def test_glob_matches_outputs_code_and_sources_except_those_that_a_task_removed(project: Path, tmp_path: Path) -> None:
    upload = UploadedFiles(Manifest([Entry("data/C.fq", "file")]), tmp_path)
    glob = ItemSourceSpec(pattern="data/{s}.fq", in_run=True, directory=str(project))
    upstream = FileView([(0, Manifest([Entry("data/A.fq", "removed"), Entry("data/D.fq/part", "file")]))])
    assert [*list_glob_items(glob, upstream, LocalAccess(trusts_workflows=True), upload).values()] == [*"BCD"]


@pytest.mark.parametrize(("pattern", "link"), [("data/{s}.fq", "data/C.fq"), ("{d}/A.fq", "other/A.fq")])
def test_glob_does_not_leave_out_a_link_whose_target_is_missing(project: Path, pattern: str, link: str) -> None:
    (project / link).parent.mkdir(exist_ok=True)
    (project / "data/.#A.fq").symlink_to("the lock of an editor")
    glob = ItemSourceSpec(pattern=pattern, directory=str(project))
    assert list_glob_items(glob, None, LocalAccess(trusts_workflows=True))
    (project / link).symlink_to("/unmounted/sample.fq")
    with pytest.raises(TaskFailedError, match=f"{link} matches .* is a link whose target does not exist"):
        list_glob_items(glob, None, LocalAccess(trusts_workflows=True))


@pytest.mark.parametrize("job", [
    {"inputs": "data/*.fq", "shell": "true"}, {"inputs": "**/*.fq", "shell": "true"}, {"shell": "cat data/*.fq"},
])  # fmt: skip
def test_pattern_of_a_job_does_not_leave_out_a_link_whose_target_is_missing(project: Path, job: dict[str, Any]) -> None:
    (project / "data/C.fq").symlink_to("/unmounted/sample.fq")
    with pytest.raises(TaskFailedError, match=r"data/C\.fq matches .* is a link whose target does not exist"):
        list_sources(project, {"job": job})


def test_absolute_pattern_does_not_leave_out_a_link_whose_target_is_missing(project: Path) -> None:
    (project / "data/C.fq").symlink_to("/unmounted/sample.fq")
    inputs = AbsoluteInputs([f"{project}/data/*.fq"], [], is_fast=False, used=[])
    with pytest.raises(TaskFailedError, match=r"data/C\.fq matches .* is a link whose target does not exist"):
        SourceReader(LocalAccess(trusts_workflows=True), None).list_absolute(inputs, "this host")


def test_directory_keeps_a_link_whose_target_is_missing(project: Path) -> None:
    (project / "data/C.fq").symlink_to("/unmounted/sample.fq")
    entries = SourceReader(LocalAccess(trusts_workflows=True), None).list_entries(
        "data", project / "data", is_whole=True
    )
    assert {entry.path: entry.kind for entry in entries} == {
        "data": "directory", "data/A.fq": "file", "data/B.fq": "file", "data/C.fq": "link",
    }  # fmt: skip


def test_named_file_that_a_concurrent_task_writes_is_not_taken_from_directory(project: Path) -> None:
    reader = {"shell": "cat out.txt", "outputs": "copy"}
    assert list_sources(project, {"w": {"outputs": "out.txt", "shell": "true"}, "r": reader}) == []
    later = {"outputs": "out.txt", "shell": "true", "needs": ["r"]}
    assert list_sources(project, {"w": later, "r": reader}) == ["out.txt"]


def test_template_error_that_parameters_cause_is_reported_with_its_line(project: Path) -> None:
    (problem,) = find_problems(project, {"t": {"shell": "echo {{ 1 // params.n }}"}}, params={"n": 0})
    assert problem.startswith("w.yaml:6: tasks.t.shell: ")
    assert find_problems(project, {"t": {"shell": "echo {{ run.logical_time | date('%Y') }}"}}) == []
