"""Real local jobs whose inputs come from the workflow's directory, are linked, or are only named by the command."""

from __future__ import annotations

import venv
from pathlib import Path
from typing import Any

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.run_files import read_outputs
from warrener.core.errors import TaskFailedError
from warrener.files import directory_store
from warrener.messages.files import Layer
from warrener.worker.executor import AssignedAttempt

LARGE = "L" * 1000


class Project:
    """A workflow's directory, and a worker that runs its jobs. Each job depends on the earlier ones."""

    def __init__(self, root: Path) -> None:
        self.worker = JobExecutorHarness(root)
        self.path, self._attempt, self._layers = root / "project", 0, list[Layer]()
        self.outputs: dict[str, str] = {}
        self.write("large.dat", LARGE).chmod(0o444)
        self.write("small.txt", "small")

    def write(self, name: str, text: str) -> Path:
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)
        return self.path / name

    def assign(self, script: str, **body: Any) -> AssignedAttempt:
        self._attempt += 1
        self.worker.output["stdout"] = ""
        assignment = self.worker.make_assignment(script, attempt=self._attempt, directory=str(self.path), **body)
        assignment.dispatch = assignment.dispatch.model_copy(update={"layers": [*self._layers]})
        return assignment

    async def run(self, script: str, **body: Any) -> str:
        await self.worker.executor.execute(assignment := self.assign(script, **body))
        await self.worker.executor.clean_up(assignment.ref)
        self.outputs = read_outputs(self.worker.site, assignment.files)
        if assignment.files.outputs:
            self._layers.append(Layer(task=100 + self._attempt, manifest=assignment.files.outputs))
        return self.worker.output["stdout"]


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    monkeypatch.setattr(directory_store, "try_reflink", lambda *_: False)  # Behave the same on XFS and Btrfs.
    return Project(tmp_path)


async def test_inputs_come_from_both_directories_through_symlinks_and_from_outside(project: Project) -> None:
    project.write("../scratch/a.csv", "a")
    project.write("../scratch/b.csv", "hidden by the run's")
    project.write("../ref/genome.fa", "g")
    absolute = project.write("../elsewhere/x", "x")
    (project.path / "data").symlink_to("../scratch")
    await project.run("printf b >data/b.csv", outputs=["data/b.csv"])
    inputs = ["data/*.csv", "../ref/genome.fa", str(absolute.resolve())]
    await project.run(f"cat data/* ../ref/genome.fa {inputs[2]} > all", inputs=inputs, outputs=["all"])
    assert project.outputs == {"all": "abgx"}


async def test_large_input_that_is_also_an_output_is_a_copy(project: Project) -> None:
    await project.run("chmod u+w large.dat; printf x >> large.dat", inputs=["large.dat"], outputs=["large.dat"])
    assert (project.path / "large.dat").read_text() == LARGE
    assert project.outputs == {"large.dat": LARGE + "x"}


@pytest.mark.sampled
@pytest.mark.parametrize(("script", "name"), [
    ("ln -s data/big out", "out"), ("mv data/big out", "out"), ("ln data/big out", "out"),
    ("ln -s data out", "out/big"), ("mkdir out; ln -s ../data/big out/big", "out/big"),
])  # fmt: skip
async def test_output_that_links_to_input_becomes_independent_file(project: Project, script: str, name: str) -> None:
    original = project.write("data/big", LARGE)
    original.chmod(0o444)
    await project.run(script, inputs=["data"], outputs=["out"])
    assert project.outputs == {name: LARGE}
    assert (original.stat().st_nlink, original.stat().st_mode & 0o777) == (1, 0o444)


@pytest.mark.parametrize("is_collected", [False, True])
async def test_restarted_worker_reports_the_outputs(project: Project, is_collected: bool) -> None:
    worker, script = project.worker, "until [ -e go ]; do sleep 0.02; done; echo x >>small.txt"
    await worker.start_and_abandon(script, inputs=["small.txt"], outputs=["small.txt"], directory=str(project.path))
    (worker.job_dir / "go").touch()
    for _ in range(1 + is_collected):  # A worker may also stop between storing the outputs and reporting them.
        worker = worker.restart()
        (adopted,) = await worker.executor.recover()
        await worker.executor.execute(adopted)
    await worker.executor.clean_up(adopted.ref)
    assert read_outputs(worker.site, adopted.files) == {"small.txt": "smallx\n"}
    assert list(worker.site.work_dir.iterdir()) == []


async def test_change_of_absolute_input_is_detected_after_worker_restart(project: Project) -> None:
    original = project.write("../elsewhere/x", "x").resolve()
    script, body = "until [ -e go ]; do sleep 0.02; done", {"inputs": [str(original)], "directory": str(project.path)}
    await project.worker.start_and_abandon(script, **body)
    original.write_text("edited")
    (project.worker.job_dir / "go").touch()
    successor = project.worker.restart()
    (adopted,) = await successor.executor.recover()
    assert f"the input {original} changed" in str(await successor.expect_failure(adopted))


@pytest.mark.sampled
@pytest.mark.parametrize("ending", ["exit 3", "kill -9 $$", "echo no-json > $WARRENER_OUTPUT", "rm also"])
async def test_failed_attempt_has_no_outputs(project: Project, ending: str) -> None:
    assignment = project.assign(f"echo x | tee done >also; {ending}", outputs=["done", "also"])
    await project.worker.expect_failure(assignment)
    await project.worker.executor.clean_up(assignment.ref)
    assert read_outputs(project.worker.site, assignment.files) == {}
    assert (assignment.partial_output_dir / "done").read_text() == "x\n"


async def test_missing_input_fails_attempt_before_job_starts(project: Project) -> None:
    failed = await project.worker.expect_failure(project.assign("true", inputs=["small.txt", "none"]))
    assert "the job's input none is not an output of an upstream task" in str(failed)
    assert not project.worker.site.attempts_dir.exists()


async def test_link_to_a_source_directory_brings_only_the_inputs(project: Project) -> None:
    project.write("data/a", "a")
    project.write("data/.warrener/key", "secret")
    await project.run(f"ln -s {project.path}/data out", inputs=["data"], outputs=["out"])
    assert project.outputs == {"out/a": "a"}


async def test_job_without_declared_files_gets_current_version_of_named_script(project: Project) -> None:
    for text in ("first", "second version"):
        project.write("bin/run.sh", f"#!/bin/sh\nprintf '{text} '; cat small.txt").chmod(0o755)
        assert await project.run("bin/run.sh") == f"{text} small"
    project.write("bin/run.sh", "#!/bin/sh\nprintf third")
    assert await project.run("bin/run.sh", inputs=["bin"]) == "third"


async def test_file_that_a_job_has_written_wins_over_source_file(project: Project) -> None:
    await project.run("sed -i s/small/changed/ small.txt", inputs=["small.txt"], outputs=["small.txt"])
    assert await project.run("cat small.txt") == "changed"
    assert (project.path / "small.txt").read_text() == "small"


async def test_failure_mentions_file_that_is_not_an_input(project: Project) -> None:
    assignment = project.assign("name=small; cat $name.txt", outputs=["out"])
    await project.worker.expect_failure(assignment)
    assert assignment.failure_note.startswith("small.txt exists in the workflow's directory, but is not an input")


@pytest.mark.parametrize("redirection", ["", "2> errors"])
async def test_failure_on_a_path_in_an_earlier_directory_is_explained(project: Project, redirection: str) -> None:
    await project.run("realpath small.txt > list", outputs=["list"])
    assignment = project.assign(f"xargs cat < list {redirection}", inputs=["list", "small.txt"])
    await project.worker.expect_failure(assignment)
    assert assignment.failure_note == (
        "the input list has a path in the private directory of an earlier job, which is deleted when that job ends; "
        "give the earlier task `workdir: project`, or make it write relative paths, for a shared library with "
        "`$ORIGIN` (CMake: `-DCMAKE_BUILD_RPATH_USE_ORIGIN=ON`)"
    )
    assert assignment.input_producer == 101


async def test_path_in_an_earlier_directory_is_found_in_the_error_output_alone(project: Project) -> None:
    await project.run("touch data; realpath data | tr / : > list", outputs=["list", "data"])
    assignment = project.assign("tr : / < list | xargs cat", inputs=["list", "data"])
    await project.worker.expect_failure(assignment)
    assert assignment.failure_note.startswith("the job used the absolute path of data in the private directory")
    assert assignment.input_producer == 101


async def test_script_whose_interpreter_was_in_an_earlier_directory_is_named(project: Project) -> None:
    script = 'mkdir env; pwd > env/log; cp /bin/sh env; echo "#!$PWD/env/sh" > env/tool; chmod +x env/tool'
    await project.run(script, outputs=["env"])
    assignment = project.assign("env/tool 2> /dev/null", inputs=["env"])
    await project.worker.expect_failure(assignment)
    assert assignment.failure_note.startswith("the input env/tool has a path in the private directory")
    assert "; if this job needs that path, give" in assignment.failure_note


@pytest.mark.parametrize(
    ("script", "inputs"),
    [
        pytest.param("pwd > a; touch b", ["b"], id="not an input"),
        pytest.param("truncate -s 8M a; pwd >> a; touch b", ["a", "b"], id="beyond the limit"),
    ],
)
async def test_search_for_earlier_directories_is_limited(project: Project, script: str, inputs: list[str]) -> None:
    await project.run(script, outputs=["a", "b"])
    assignment = project.assign("exit 1", inputs=inputs)
    await project.worker.expect_failure(assignment)
    assert (assignment.failure_note, assignment.input_producer) == ("", None)


@pytest.mark.parametrize("script", ["cp -r src build", "mkdir build; cp src/a build/", "cp -r src tmp; mv tmp build"])
async def test_job_creates_its_output_directory_itself(project: Project, script: str) -> None:
    project.write("src/a", "text")
    await project.run(script, inputs=["src/"], outputs=["build/"])
    assert project.outputs["build/a"] == "text"


@pytest.mark.parametrize(
    "script",
    ["cp small.txt build/", "cp small.txt large.dat build", "cd build", "sh -c 'cd build'", "echo > ./build/a"],
)
async def test_job_that_expects_its_output_directory_is_told_to_create_it(project: Project, script: str) -> None:
    assignment = project.assign(script, outputs=["build/"])
    await project.worker.expect_failure(assignment)
    assert assignment.failure_note == (
        "the output directory build/ does not exist until the job creates it; start the command with `mkdir -p build`"
    )


@pytest.mark.parametrize("script", ["mkdir build; echo > build/a; cat build/b", "cat rebuild/a", "cat build"])
async def test_other_missing_files_are_not_blamed_on_the_output_directory(project: Project, script: str) -> None:
    assignment = project.assign(script, outputs=["build/"])
    await project.worker.expect_failure(assignment)
    assert assignment.failure_note == ""


COMMIT = "git add . && git -c user.name=a -c user.email=a@example.org commit -qm"


@pytest.mark.parametrize("workdir", ["private", "project"])
async def test_git_acts_on_the_repository_of_an_input(project: Project, workdir: str) -> None:
    project.write("tool/build.sh", "echo built")
    await project.run(f"cd tool && git init -q && {COMMIT} first && git reset -q", workdir="project")
    script = "cd tool && git status -s && git reset -q --hard && git log --format=%s"
    assert await project.run(script, inputs=["tool"], workdir=workdir) == "first\n"


async def test_git_does_not_find_a_repository_around_a_private_directory(project: Project) -> None:
    await project.run("git init -q ..", workdir="project")
    script = "git rev-parse || echo none; env -i git rev-parse || echo none; git hash-object /dev/null | cut -c 1-7"
    assert await project.run(script) == "none\nnone\ne69de29\n"


async def test_missing_index_is_mentioned_only_after_a_failure(project: Project) -> None:
    await project.worker.executor.execute(succeeded := project.assign("true", index_hint="add the index"))
    assert (succeeded.warning, project.worker.output["stderr"]) == ("", "")
    await project.worker.expect_failure(failed := project.assign("false", index_hint="add the index"))
    assert failed.failure_note == "add the index"


@pytest.mark.parametrize("files", [{}, {"inputs": ["small.txt"]}])
async def test_virtual_environment_of_project_is_used_in_place(project: Project, files: dict[str, Any]) -> None:
    venv.create(project.path / ".venv", symlinks=True)
    prefix = await project.run(".venv/bin/python -c 'import os, sys; print(os.path.realpath(sys.prefix))'", **files)
    assert prefix == f"{project.path}/.venv\n"


async def test_left_over_source_file_does_not_join_a_produced_directory(project: Project) -> None:
    project.write("parts/old.txt", "old")
    await project.run("printf new >parts/new.txt", outputs=["parts/new.txt"])
    assert await project.run("cat parts/*.txt", inputs=["parts"], produced=["parts"]) == "new"


@pytest.mark.parametrize("script", ["sort -o large.dat small.txt", "cp small.txt large.dat", "echo | tee large.dat"])
async def test_command_that_writes_to_large_source_file_does_not_change_it(project: Project, script: str) -> None:
    (project.path / "large.dat").chmod(0o644)
    with pytest.raises(TaskFailedError, match=r"the input large\.dat was modified .* set `workdir: project`"):
        await project.run(script)
    assert (project.path / "large.dat").read_text() == LARGE
    assert await project.run("cat large.dat") == LARGE


async def test_output_is_never_a_hard_link_to_another_file(project: Project) -> None:
    original = project.write("../elsewhere/x", "x")
    original.chmod(0o444)
    await project.run(f"ln {original} out", outputs=["out"])
    assert (original.stat().st_nlink, original.stat().st_mode & 0o777) == (1, 0o444)
