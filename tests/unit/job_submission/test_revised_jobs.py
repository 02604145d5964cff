"""Only the jobs that version 0.4 may have got wrong lose their cached results."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.notebooks import format_notebook
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView
from warrener.workflows.job_inputs import InputResolver, SourceReader
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.inputs.revised_jobs import is_revised

FILES = {
    "data/a.csv": "",
    "plain.py": "import os\nopen('data/a.csv'), os.environ['HOME']",
    "seed.py": "import os\nos.environ['SEED']",
    "lister.py": "import os\nos.listdir('data')",
    "plain.sh": "x=1; echo $x $1 2>&1 && ls",
    "tee.sh": "tee >(sort > out)",
    "plain.ipynb": format_notebook("%matplotlib inline\nprint(1)"),
    "shell.ipynb": format_notebook("!sort data/a.csv > out"),
}
IN_PROJECT = {"workdir": "project", "old_outputs": "replace"}


@pytest.mark.parametrize(("job", "expected"), [
    ({"shell": "cat data/*.csv > out; echo $SEED 'a?b&c'", "inputs": ["data/*.csv"]}, False),
    ({"shell": "python plain.py; bash plain.sh"}, False),
    ({"shell": "seq 3 > out & wait"}, False),
    ({"shell": "python seed.py", "env": {"SEED": "1"}}, False),
    ({"shell": "python lister.py", "inputs": ["data"]}, False),
    ({"shell": "seq 3 > out", **IN_PROJECT}, False),
    ({"script": "plain.ipynb"}, False),
    ({"shell": "seq 3 > out &"}, True),
    ({"shell": "bash tee.sh"}, True),
    ({"shell": "python seed.py"}, True),
    ({"shell": "true", "inputs": ["data/**/*.csv"]}, True),
    ({"shell": "python lister.py", **IN_PROJECT}, True),
    ({"shell": "find . -name '*.csv' > out", **IN_PROJECT}, True),
    ({"script": "shell.ipynb"}, True),
    ({"script": "plain.ipynb", "params": {"n": 1}}, True),
])  # fmt: skip
def test_job_is_revised_only_if_a_fault_could_affect_it(tmp_path: Path, job: dict, expected: bool) -> None:
    (tmp_path / "data").mkdir()
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    spec = JobSpec(**job, outputs=["out"], directory=str(tmp_path))
    resolver = InputResolver(spec, FileView(), SourceReader(LocalAccess(trusts_workflows=True), None))
    inputs = resolver.resolve(is_private="workdir" not in job)
    assert is_revised(spec, inputs, is_in_project="workdir" in job) is expected
