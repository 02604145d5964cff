"""What a deployment uploads, and when it stops because its runs would use a copy of data."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from warrener.client.workflow_files import LoadedWorkflow, load_workflow_file
from warrener.core.errors import ChoiceRequiredError
from warrener.packaging.deployments import check_frozen_data, list_deployment_params
from warrener.packaging.uploads import Upload, read_directory, replace_directory

NIGHTLY = {"cron": "30 2 * * *"}
DATED = {**NIGHTLY, "params": {"day": "{{ logical | date }}"}}
READS_PARAM = {"shell": "true", "inputs": "{{ params.table }}"}


@pytest.fixture
def project(tmp_path: Path) -> Path:
    for name in ("data/a.csv", "lib/tool.py", "lib/__pycache__/tool.pyc", "report.ipynb", "warrener.toml"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("")
    (tmp_path / "samples.csv").write_text("sample\na\n")
    (tmp_path / "reader.py").write_text("open('data/a.csv')")
    (tmp_path / "incoming").mkdir()
    return tmp_path


def load(project: Path, task: dict[str, Any], **fields: Any) -> LoadedWorkflow:
    (project / "w.yaml").write_text(yaml.safe_dump({"workflow": "w", "tasks": {"t": task}, **fields}))
    return load_workflow_file(project / "w.yaml")


def find_frozen(workflow: LoadedWorkflow, pinned: Upload | None = None) -> str | None:
    """Return the files that the question names, if there is one."""
    pinned = pinned or workflow.package
    _, upload = replace_directory(workflow.definition, list_deployment_params(workflow.definition), pinned)
    try:
        check_frozen_data(workflow.definition, upload, pinned)
    except ChoiceRequiredError as error:
        return error.cause.partition("copy of ")[2]
    return None


@pytest.mark.parametrize(
    ("task", "frozen"),
    [
        ({"shell": "true", "inputs": "data"}, "data/a.csv"),
        ({"shell": "true", "inputs": "incoming"}, "incoming/"),
        ({"shell": "cat data/a.csv"}, "data/a.csv"),
        ({"shell": "python3 reader.py"}, "data/a.csv"),
        ({"shell": "true", "for_each": "data/{name}.csv"}, "data/a.csv"),
        ({"shell": "true", "for_each": {"table": "samples.csv"}}, "samples.csv"),
        ({"stage": [{"from": "file:data/a.csv", "to": "in"}]}, "data/a.csv"),
        ({"shell": "python3 lib/tool.py", "inputs": ["lib", "report.ipynb"]}, None),
        ({"shell": "true", "inputs": ["/data/a.csv", "https://example.org/a.csv"]}, None),
    ],
)
def test_schedule_stops_at_data_but_not_at_code(project: Path, task: dict[str, Any], frozen: str | None) -> None:
    assert find_frozen(load(project, task, schedule=NIGHTLY)) == frozen


@pytest.mark.parametrize(("fields", "frozen"), [({"on": {"datasets": ["sales"]}}, "data/a.csv"), ({}, None)])
def test_only_a_workflow_that_starts_by_itself_stops(project: Path, fields: dict[str, Any], frozen: str | None) -> None:
    assert find_frozen(load(project, {"shell": "cat data/a.csv"}, **fields)) == frozen


def test_dir_pins_only_the_files_that_it_contains(project: Path) -> None:
    (project / ".warrenerignore").write_text("/data/\n")
    workflow = load(project, {"shell": "cat data/a.csv samples.csv"}, schedule=NIGHTLY)
    assert find_frozen(workflow, read_directory(project)) == "data/a.csv"


@pytest.mark.parametrize(
    ("params", "schedule"),
    [
        ({"day": {"type": "date"}, "table": {"type": "file", "default": "data/a.csv"}}, DATED),
        ({"table": {"type": "file"}}, {**NIGHTLY, "params": {"table": "data/a.csv"}}),
        ({"table": {"type": "string"}}, {**NIGHTLY, "params": {"table": "data/{{ logical | date }}.csv"}}),
    ],
)
def test_files_of_parameters_are_uploaded(project: Path, params: dict[str, Any], schedule: dict[str, Any]) -> None:
    assert find_frozen(load(project, READS_PARAM, params=params, schedule=schedule)) == "data/a.csv"


@pytest.mark.parametrize(
    ("name", "default", "frozen"),
    [
        ("constant_default", "Path('data/a.csv')", "data/a.csv"),
        ("computed_default", "Path(__file__).parent / 'data/a.csv'", "data/a.csv"),
        ("project_as_default", "Path(__file__).parent", None),
    ],
)
def test_path_default_of_a_function_is_uploaded(project: Path, name: str, default: str, frozen: str | None) -> None:
    (project / f"{name}.py").write_text(
        "from datetime import date\nfrom pathlib import Path\nfrom warrener import workflow\n"
        "@workflow(schedule='30 2 * * *', logical_date='day')\n"
        f"def nightly(day: date, table: Path = {default}): ...\n"
    )
    assert find_frozen(load_workflow_file(project / f"{name}.py")) == frozen


@pytest.mark.parametrize(("name", "frozen"), [("local", "data/a.csv, samples.csv"), ("live", None)])
def test_only_the_files_that_a_function_can_reach_count(project: Path, name: str, frozen: str | None) -> None:
    (project / f"reach_{name}.py").write_text(
        "from pathlib import Path\nfrom warrener import task, workflow\n"
        "@task\ndef read(path): ...\n"
        "@task(inputs='samples.csv')\ndef count(): ...\n"
        "@workflow(schedule='30 2 * * *')\ndef local(): return read(Path('data/a.csv')), count()\n"
        "@workflow(schedule='30 2 * * *')\ndef live(): return read(Path('/data/a.csv'))\n"
    )
    assert find_frozen(load_workflow_file(project / f"reach_{name}.py", name)) == frozen
