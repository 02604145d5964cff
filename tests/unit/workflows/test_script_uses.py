"""Which modules and files a job gets because its Python or R code names them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from warrener.core.errors import TaskFailedError
from warrener.files.base import MAX_SCRIPT_BYTES
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView
from warrener.workflows.job_inputs import InputResolver, JobInputs, SourceReader
from warrener.workflows.loader import set_directory
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.task_kinds import JobSpec

FILES = ("settings.json", "conf/a.json", "bin/beside.txt", "results/old.txt", "lib/tool.py", "lib/deep/other.py")
SCRIPT = "bin/run.py"
IMPORTS = "import glob, os, site, subprocess, sys\nfrom pathlib import Path\n"


@pytest.fixture
def project(tmp_path: Path) -> Path:
    for name in FILES:
        (tmp_path / "project" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "project" / name).touch()
    return tmp_path / "project"


def create_reader(env: dict[str, str] | None = None) -> SourceReader:
    return SourceReader(LocalAccess(trusts_workflows=True), None, env)


def resolve(project: Path, code: str, inherited: dict[str, str] | None = None, **job: Any) -> JobInputs:
    (project / SCRIPT).write_text(IMPORTS + code)
    spec = JobSpec(**{"shell": f"python {SCRIPT}", "directory": str(project), **job})
    return InputResolver(spec, FileView(), create_reader(inherited)).resolve()


def list_files(inputs: JobInputs) -> list[str]:
    return [entry.path for entry in inputs.entries if entry.kind == "file" and entry.path != SCRIPT]


@pytest.mark.parametrize(("code", "files"), [
    ("if os.path.exists('settings.json'): pass", ["settings.json"]),
    ("open(os.path.join('conf', 'a.json'))", ["conf/a.json"]),
    ("ROOT = Path(__file__).parent.parent\n(ROOT / 'conf' / 'a.json').read_text()", ["conf/a.json"]),
    ("D = 'conf'\nopen(f'{D}/a.json')", ["conf/a.json"]),
    ("open(HERE / 'beside.txt')", ["bin/beside.txt"]),
    ("'settings.json'\n# 'conf/a.json'\nprint('conf', 'conf/*', 'results/old.txt')", []),
    ("OUT = 'settings.json'\nopen(OUT, 'w')\ntable.to_csv('conf/a.json')", []),
    ("if not exists('settings.json'): open('settings.json', 'w')", ["settings.json"]),
    ("name = 'settings.json'\ndef save(name): open(name, 'w')", ["settings.json"]),
    ("newer $yntax\nif exists('settings.json'):\n  sys.path.append('lib')\n  from tool import (\n a,\n)",
     ["lib/tool.py", "settings.json"]),
])  # fmt: skip
def test_python_script_brings_the_files_that_it_names(project: Path, code: str, files: list[str]) -> None:
    assert list_files(resolve(project, code)) == files


@pytest.mark.parametrize("change", [
    "sys.path.append('lib')",
    "sys.path.insert(0, str(Path(__file__).resolve().parents[1] / 'lib'))",
    "sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), '..', 'lib'))",
    "sys.path = [snakemake.scriptdir + '/../lib'] + sys.path",
    "sys.path += ['lib']",
    "site.addsitedir('lib')",
    "sys.path.append(find_library())",
    "for entry in entries: sys.path.append(entry)",
])  # fmt: skip
def test_module_is_found_through_a_change_of_the_search_path(project: Path, change: str) -> None:
    inputs = resolve(project, f"{change}\nimport tool")
    assert (list_files(inputs), sorted(inputs.code)) == (["lib/tool.py"], [SCRIPT, "lib/tool.py"])


def test_module_can_extend_the_search_path_and_name_files(project: Path) -> None:
    (project / "bin/paths.py").write_text("import sys\nsys.path.append('lib/deep')\nopen('settings.json')")
    assert list_files(resolve(project, "import paths, other")) == ["bin/paths.py", "lib/deep/other.py", "settings.json"]


@pytest.mark.parametrize(("job", "inherited"), [
    ({"env": {"PYTHONPATH": "none:lib"}}, {}),
    ({"shell": f'export PYTHONPATH="$PWD/lib:$PYTHONPATH"; python {SCRIPT}'}, {}),
    ({"shell": f"PYTHONPATH=$(find_library) python {SCRIPT}"}, {}),
    ({}, {"PYTHONPATH": "lib"}),
    ({"shell": "python -c 'import tool'"}, {"PYTHONPATH": "lib"}),
    ({"shell": "python -m tool"}, {"PYTHONPATH": "lib"}),
    ({"shell": "python3 - <<'END'\nimport tool\nEND"}, {"PYTHONPATH": "lib"}),
    ({"shell": "python own.py", "files": {"own.py": "import tool"}}, {"PYTHONPATH": "lib"}),
])  # fmt: skip
def test_module_is_found_through_pythonpath(project: Path, job: dict[str, Any], inherited: dict[str, str]) -> None:
    assert list_files(resolve(project, "import tool", inherited, **job)) == ["lib/tool.py"]


def test_modules_outside_the_directory_count(project: Path) -> None:
    module = project.parent / "shared.py"
    module.touch()
    code = "sys.path.append('..')\nimport shared"
    with pytest.raises(TaskFailedError, match=r"uses \.\./shared\.py outside the workflow's directory; add that"):
        resolve(project, code)
    assert list_files(resolve(project, code, inputs=["../shared.py"])) == ["../shared.py"]
    in_place = InputResolver(JobSpec(shell=f"python {SCRIPT}", directory=str(project)), FileView(), create_reader())
    assert list_files(in_place.resolve(is_private=False)) == ["../shared.py"]
    code = "sys.path.append(os.environ['LAB'])\nimport shared"
    assert resolve(project, code, {"LAB": str(project.parent)}).absolute.named == [str(module)]


def test_computed_import_brings_the_modules_that_fit(project: Path) -> None:
    assert list_files(resolve(project, "import_module(f'lib.deep.{name}')")) == ["lib/deep/other.py"]


def test_large_script_is_code_and_names_files(project: Path) -> None:
    inputs = resolve(project, "#" * MAX_SCRIPT_BYTES + "\nopen('settings.json')")
    assert (list_files(inputs), [*inputs.code]) == (["settings.json"], [SCRIPT])


def test_r_script_brings_the_files_that_it_reads(project: Path) -> None:
    (project / "a.R").write_text(
        '# "lib/tool.py"\nif (file.exists("settings.json")) read.csv(file.path("conf", "a.json"))\n'
        'write.csv(head(x), "bin/beside.txt")'
    )
    assert list_files(resolve(project, "", shell="Rscript a.R")) == ["a.R", "conf/a.json", "settings.json"]


def test_leftover_of_another_tasks_output_is_no_source(project: Path) -> None:
    (project / SCRIPT).touch()
    tasks = {"a": {"shell": f"python {SCRIPT}"}, "b": {"shell": "true", "outputs": "settings.json"}}
    first = WorkflowDefinition.parse(set_directory({"workflow": "w", "tasks": tasks}, project)).task_templates[0]
    inputs = resolve(project, "open('settings.json')", workflow_outputs=first.spec["workflow_outputs"])
    assert list_files(inputs) == []


def test_file_that_appears_changes_the_answer_to_a_probe(project: Path) -> None:
    probes = resolve(project, "exists('new.json')").probes
    assert probes is not None
    (project / "new.json").touch()
    changed = [kind for (kind, name), old in probes.items() if create_reader().probe(kind, name, project) != old]
    assert changed == ["script"]


def list_workflow_outputs(project: Path, outputs: list[str]) -> list[str]:
    (project / SCRIPT).touch()
    tasks = {"a": {"shell": f"python {SCRIPT}"}, "b": {"shell": "true", "outputs": outputs}}
    first = WorkflowDefinition.parse(set_directory({"workflow": "w", "tasks": tasks}, project)).task_templates[0]
    return first.spec["workflow_outputs"]


@pytest.mark.parametrize(
    ("form", "pattern"),
    [
        ("a/b{n}.csv", "a/b*.csv"),
        ("a/.{word}.csv", "a/.*.csv"),
        ("{word}/b.csv", "*/b.csv"),
        ("{word}/b.{word}", "*/*"),
    ],
)
def test_many_similar_outputs_become_a_pattern_and_others_stay_exact(project: Path, form: str, pattern: str) -> None:
    outputs = [form.format(n=n, word="".join(chr(97 + int(digit)) for digit in str(n))) for n in range(300)]
    assert list_workflow_outputs(project, [*outputs, "x/y/z.json"]) == [pattern, "x/y/z.json"]


def test_file_that_may_be_one_of_many_outputs_must_be_declared(project: Path) -> None:
    outputs = list_workflow_outputs(project, [f"part{n}.json" for n in range(300)])
    (project / "part99.json").touch()
    assert list_files(resolve(project, "open('settings.json')", workflow_outputs=outputs)) == ["settings.json"]
    with pytest.raises(TaskFailedError, match=r"names part99.json, which may be a source or an old output"):
        resolve(project, "open('part99.json')", workflow_outputs=outputs)
    declared = resolve(project, "open('part99.json')", workflow_outputs=outputs, inputs=["part99.json"])
    assert list_files(declared) == ["part99.json"]
