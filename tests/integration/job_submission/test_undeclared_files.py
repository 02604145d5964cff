"""What becomes of the files that successful jobs have written without declaring them."""

from __future__ import annotations

from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from warrener.files import undeclared_files


class Trainer:
    """Runs one task again and again. Each job writes the number of its attempt to an undeclared file."""

    def __init__(self, root: Path) -> None:
        self.worker = JobExecutorHarness(root)
        self.project = root / "project"
        self.project.mkdir()
        (self.project / "data").write_text("one")
        self._numbers = count(1)

    async def run(self, script: str = "", run: str = "0" * 16, **body: Any) -> str:
        """Run the job, and return its warning."""
        script = f"touch score; printf $WARRENER_ATTEMPT > model; {script}"
        fields = {"directory": str(self.project), "inputs": ["data"], "outputs": ["score"], **body}
        number = next(self._numbers)
        assignment = self.worker.make_assignment(script, attempt=number, **fields)
        assignment.dispatch = assignment.dispatch.model_copy(update={"n": number, "run": run})
        await self.worker.executor.execute(assignment)
        await self.worker.executor.clean_up(assignment.ref)
        return assignment.warning.replace(str(self.worker.site.failed_dir / assignment.ref.run), "DIRECTORY")

    def list_models(self) -> list[str]:
        paths = self.worker.site.failed_dir.glob("*/*/model")
        return sorted(path.read_text() for path in paths if not path.parent.is_symlink())


@pytest.fixture
def trainer(tmp_path: Path) -> Trainer:
    return Trainer(tmp_path)


async def test_only_a_job_with_the_same_command_variables_and_inputs_replaces_them(trainer: Trainer) -> None:
    await trainer.run()
    await trainer.run("true")
    await trainer.run(env={"SEED": "2"})
    (trainer.project / "data").write_text("other")
    await trainer.run(run="1" * 16)
    assert trainer.list_models() == ["1", "2", "3", "4"]
    (trainer.project / "data").write_text("one")
    assert await trainer.run(run="2" * 16, resources={"cpus": 0.5}) == ""
    assert trainer.list_models() == ["2", "3", "4", "5"]


async def test_warning_has_the_total_of_the_run(trainer: Trainer) -> None:
    warnings = [await trainer.run(f"truncate -s 60MB model # {n}") for n in range(3)]
    assert warnings == [
        "",
        (
            "the run's undeclared files, such as model, have reached 120.0 MB in DIRECTORY; add those that you need to "
            "outputs, and delete that directory; `warrener clean` deletes only those of earlier runs"
        ),
        "",
    ]


async def test_deletion_for_lack_of_space_is_a_warning(trainer: Trainer, monkeypatch: pytest.MonkeyPatch) -> None:
    await trainer.run("truncate -s 2MB model")
    with monkeypatch.context() as patch:
        patch.setattr(undeclared_files, "get_usable_bytes", lambda _: 0)
        undeclared_files.make_room(trainer.worker.site)
    assert await trainer.run() == (
        "the disk was nearly full, so the oldest files that earlier jobs had not declared were deleted (2.0 MB); "
        "to keep a file, add it to outputs"
    )
    assert trainer.list_models() == ["2"]
