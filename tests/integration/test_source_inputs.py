"""Real local jobs whose inputs come from the workflow's directory, are linked, or are only named by the command."""

from __future__ import annotations

import venv
from pathlib import Path
from typing import Any

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.worker.executor import AssignedAttempt
from warrener_services.job_submission import input_links

LARGE = "L" * 1000


class Project:
    """A workflow's directory, and a worker that runs its jobs."""

    def __init__(self, root: Path) -> None:
        self.worker = JobExecutorHarness(root)
        self.worker.run_dir.mkdir(parents=True)
        self.path, self._attempt = root / "project", 0
        self.write("large.dat", LARGE).chmod(0o444)
        self.write("small.txt", "small")

    def write(self, name: str, text: str) -> Path:
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)
        return self.path / name

    def assign(self, script: str, **body: Any) -> AssignedAttempt:
        self._attempt += 1
        self.worker.output["stdout"] = ""
        return self.worker.make_assignment(script, attempt=self._attempt, directory=str(self.path), **body)

    async def run(self, script: str, **body: Any) -> str:
        await self.worker.executor.execute(self.assign(script, **body))
        return self.worker.output["stdout"]


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    monkeypatch.setattr(input_links, "MIN_LINKED_BYTES", len(LARGE))
    monkeypatch.setattr(input_links, "clone_file", lambda *_: False)  # Behave the same on XFS and Btrfs.
    return Project(tmp_path)


async def test_inputs_come_from_both_directories_through_symlinks_and_from_outside(project: Project) -> None:
    project.write("../scratch/a.csv", "a")
    project.write("../scratch/b.csv", "hidden by the run's")
    project.write("../ref/genome.fa", "g")
    absolute = project.write("../elsewhere/x", "x")
    (project.path / "data").symlink_to("../scratch")
    (project.worker.run_dir / "data").mkdir()
    (project.worker.run_dir / "data/b.csv").write_text("b")
    inputs = ["data/*.csv", "../ref/genome.fa", str(absolute.resolve())]
    await project.run(f"cat data/* ../ref/genome.fa {inputs[2]} > all", inputs=inputs, outputs=["all"])
    assert (project.worker.run_dir / "all").read_text() == "abgx"


async def test_large_input_is_linked_and_its_original_is_untouched(project: Project) -> None:
    before = (project.path / "large.dat").stat()
    (project.worker.run_dir / "made").write_text(LARGE)
    await project.run("test -L large.dat && test -L made && test ! -L small.txt", inputs=["*.dat", "made", "*.txt"])
    after = (project.path / "large.dat").stat()
    assert (after.st_mode, after.st_nlink, after.st_ctime_ns) == (before.st_mode, 1, before.st_ctime_ns)


async def test_large_input_that_is_also_an_output_is_a_copy(project: Project) -> None:
    await project.run("printf x >> large.dat", inputs=["large.dat"], outputs=["large.dat"])
    assert (project.path / "large.dat").read_text() == LARGE
    assert (project.worker.run_dir / "large.dat").read_text() == LARGE + "x"


@pytest.mark.parametrize("script", [
    "ln -s data/big out", "mv data/big out", "cp -a data/big out", "ln -L data/big out", "ln -sr data/big out",
    "ln -s data out", "cp -a data out", "mkdir out; ln -s ../data/big out/big",
])  # fmt: skip
async def test_output_that_links_to_input_becomes_independent_file(project: Project, script: str) -> None:
    original = project.write("data/big", LARGE)
    original.chmod(0o444)
    await project.run(script, inputs=["data"], outputs=["out"])
    out = project.worker.run_dir / "out"
    file = out / "big" if out.is_dir() else out
    assert not out.is_symlink()
    assert not file.is_symlink()
    assert file.read_text() == LARGE
    assert not file.samefile(original)
    assert original.stat().st_mode & 0o777 == 0o444


async def test_output_that_links_to_undeclared_file_is_rejected(project: Project) -> None:
    assignment = project.assign("ln -s /etc/passwd out", inputs=["small.txt"], outputs=["out"])
    assert "out is a link to /etc/passwd" in str(await project.worker.expect_failure(assignment))


@pytest.mark.parametrize("exit_code", [0, 1])
async def test_job_that_modifies_linked_input_fails_and_file_stays_unusable(project: Project, exit_code: int) -> None:
    (project.worker.run_dir / "made").write_text(LARGE)
    assignment = project.assign(f"echo x >> made; touch out; exit {exit_code}", inputs=["made"], outputs=["out"])
    failed = await project.worker.expect_failure(assignment)
    assert failed.cause is FailureCause.REJECTED
    assert "the input made changed while the job ran" in str(failed)
    assert not (project.worker.run_dir / "out").exists()
    assert "modified the input made" in str(
        await project.worker.expect_failure(project.assign("true", inputs=["made"]))
    )
    (project.worker.run_dir / "made").write_text("produced again")
    await project.run("true", inputs=["made"])


async def test_change_of_original_is_detected_after_worker_restart(project: Project) -> None:
    go = project.path.parent / "go"
    body: dict[str, Any] = {"inputs": ["small.txt"], "outputs": ["out"], "directory": str(project.path)}
    await project.worker.start_and_abandon(f"until [ -e {go} ]; do sleep 0.02; done; touch out", **body)
    project.write("small.txt", "edited")
    go.touch()
    successor = project.worker.restart()
    (adopted,) = await successor.executor.recover()
    assert "the input small.txt changed" in str(await successor.expect_failure(adopted))
    assert not (project.worker.run_dir / "out").exists()


async def test_job_without_declared_files_gets_current_version_of_named_script(project: Project) -> None:
    for text in ("first", "second version"):
        project.write("bin/run.sh", f"#!/bin/sh\nprintf '{text} '; cat small.txt").chmod(0o755)
        assert await project.run("bin/run.sh") == f"{text} small"
    project.write("bin/run.sh", "#!/bin/sh\nprintf third")
    assert await project.run("bin/run.sh", inputs=["bin"]) == "third"


async def test_file_that_a_job_has_written_wins_over_source_file(project: Project) -> None:
    await project.run("sed -i s/small/changed/ small.txt")
    assert await project.run("cat small.txt") == "changed"
    assert (project.path / "small.txt").read_text() == "small"


async def test_failure_mentions_file_that_is_not_an_input(project: Project) -> None:
    assignment = project.assign("name=small; cat $name.txt", outputs=["out"])
    await project.worker.expect_failure(assignment)
    assert assignment.failure_note.startswith("small.txt exists in the workflow's directory, but is not an input")


@pytest.mark.parametrize("files", [{}, {"inputs": ["small.txt"]}])
async def test_virtual_environment_of_project_is_used_in_place(project: Project, files: dict[str, Any]) -> None:
    venv.create(project.path / ".venv", symlinks=True)
    prefix = await project.run(".venv/bin/python -c 'import os, sys; print(os.path.realpath(sys.prefix))'", **files)
    assert prefix == f"{project.path}/.venv\n"


async def test_left_over_source_file_does_not_join_a_produced_directory(project: Project) -> None:
    project.write("parts/old.txt", "old")
    (project.worker.run_dir / "parts").mkdir()
    (project.worker.run_dir / "parts/new.txt").write_text("new")
    assert await project.run("cat parts/*.txt", inputs=["parts"], produced=["parts"]) == "new"


@pytest.mark.parametrize("files", [{}, {"inputs": ["small.txt"]}])
@pytest.mark.parametrize("script", [
    "sort -o large.dat small.txt", "sort --output=large.dat small.txt", "cp small.txt large.dat",
    "tee large.dat < small.txt", "cat small.txt > ./large.dat; cat large.dat", "sh write.sh",
])  # fmt: skip
async def test_command_that_writes_to_name_of_large_source_file_does_not_change_it(
    project: Project, script: str, files: dict[str, Any]
) -> None:
    (project.path / "large.dat").chmod(0o644)
    project.write("write.sh", "cat small.txt > large.dat; cat large.dat")
    await project.run("wc large.dat")  # This leaves a link in the run directory.
    if files:  # What it wrote would be discarded with its private directory.
        with pytest.raises(TaskFailedError, match=r"it wrote large\.dat in its private directory"):
            await project.run(script, **files)
    else:
        await project.run(script)
    assert (project.path / "large.dat").read_text() == LARGE


async def test_output_is_never_a_hard_link_to_another_file(project: Project) -> None:
    original = project.write("../elsewhere/x", "x")
    original.chmod(0o444)
    await project.run(f"ln {original} out", outputs=["out"])
    assert (original.stat().st_nlink, original.stat().st_mode & 0o777) == (1, 0o444)


async def test_rerun_in_run_directory_does_not_see_deleted_source_file(project: Project) -> None:
    project.write("notes/a.txt", "a")
    deleted = project.write("notes/b.txt", "b")
    assert await project.run("cat notes/*.txt") == "ab"
    deleted.unlink()
    assert await project.run("cat notes/*.txt") == "a"
