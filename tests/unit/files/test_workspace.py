"""A job gets regular files at every size, cannot damage their originals, and leaves exactly what it has written."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from warrener.core.errors import DiskFullError, FailureCause, TaskFailedError
from warrener.core.system.files import try_copy_range
from warrener.files import digests, directory_store
from warrener.files.delivery import open_delivery
from warrener.files.directory_store import DigestMismatchError
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry, Manifest, overlay
from warrener.files.workspace import Workspace, WorkspacePlan, get_job_dir, open_store
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import AttemptRef, RunId
from warrener.workflows.job_inputs import SourceReader

LARGE_BYTES = 100_000
SIZES = pytest.mark.parametrize("size", [0, 1_000, LARGE_BYTES])


class Jobs:
    """Runs bash scripts in workspaces of one site."""

    def __init__(self, root: Path) -> None:
        self.site, self._count = SiteLayout("test", root / "site"), 0
        self.store = open_store(self.site, "default")

    def start(self, inputs: Sequence[Entry] = (), **plan: Any) -> tuple[Workspace, Path]:
        self._count += 1
        ref = AttemptRef(RunId("0" * 16), self._count, 1)
        workspace = Workspace(self.site, ref, "default")
        assert workspace.fill(WorkspacePlan(inputs, **plan)) == set()
        return workspace, get_job_dir(self.site, ref, (entry.path for entry in inputs))

    def run(self, script: str, inputs: Sequence[Entry] = (), **plan: Any) -> list[Entry]:
        workspace, directory = self.start(inputs, **plan)
        try:
            bash(script, directory)
            return [entry._replace(task=self._count) for entry in workspace.collect().entries]
        finally:
            workspace.remove()

    def read_source(self, name: str, path: Path) -> list[Entry]:
        reader = SourceReader(LocalAccess(trusts_workflows=True), self.store.digests)
        return [*map(reader.add_digest, reader.list_entries(name, path))]

    def list_missing(self, entries: Sequence[Entry]) -> set[str]:
        return Workspace(self.site, AttemptRef(RunId("1" * 16), 0, 1), "default").fill(WorkspacePlan(entries))


@pytest.fixture
def jobs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Jobs:
    monkeypatch.setattr(directory_store, "try_reflink", lambda *_: False)
    return Jobs(tmp_path)


def bash(script: str, directory: Path) -> str:
    return subprocess.run(["bash", "-euc", script], cwd=directory, check=True, capture_output=True, text=True).stdout


def describe(directory: Path) -> str:
    return bash("find . -mindepth 1 -printf '%p %y %m %l\\n' | sort; find . -type f | sort | xargs -r cksum", directory)


STEPS = [
    "mkdir -p d/empty; yes | head -c $SIZE > d/a; cp d/a b; chmod 750 b; touch -d 2020-01-01 d/a; ln -s d/a link",
    "cp -r d copy; echo changed >> copy/a; tar cf - b d/a | tar tvf - | cut -c1-10 > types; date -r d/a +%Y > year",
    "cp -p b twin; mv d/a moved; rm link; sed -i 1d copy/a",
    "echo more >> b; rm -r d; echo file > d; chmod 600 moved",
]


@SIZES
def test_jobs_without_outputs_leave_what_bash_leaves_in_one_directory(jobs: Jobs, tmp_path: Path, size: int) -> None:
    (plain := tmp_path / "plain").mkdir()
    view = Manifest()
    for step in (step.replace("$SIZE", str(size)) for step in STEPS):
        bash(step, plain)
        outputs = jobs.run(step, [*view.entries.values()])
        view = overlay([view, outputs])
        assert describe(jobs.start([*view.entries.values()])[1]) == describe(plain), step


@pytest.mark.sampled
@SIZES
@pytest.mark.parametrize("write", ["echo x >> in", "cp -p in time; printf x | dd of=in conv=notrunc; touch -r time in"])
@pytest.mark.parametrize("is_source", [False, True])
def test_write_to_an_input_fails_and_is_never_served(
    jobs: Jobs, tmp_path: Path, size: int, write: str, is_source: bool
) -> None:
    (source := tmp_path / "in").write_bytes(b"y" * size)
    inputs = jobs.read_source("in", source) if is_source else jobs.run(f"cp {source} in", outputs=["in"])

    with pytest.raises(TaskFailedError, match="the input in was modified"):
        jobs.run(f"sleep 0.02; {write}; touch out", inputs, outputs=["out"])

    assert source.read_bytes() == b"y" * size
    assert (jobs.start(inputs)[1] / "in").read_bytes() == b"y" * size


@SIZES
@pytest.mark.parametrize("is_source", [False, True])
def test_job_may_consume_its_own_copies(jobs: Jobs, tmp_path: Path, size: int, is_source: bool) -> None:
    (source := tmp_path / "in").write_bytes(content := os.urandom(size))
    (entry,) = jobs.read_source("in", source) if is_source else jobs.run(f"cp {source} in", outputs=["in"])
    inputs = [entry._replace(path=name) for name in "abc"]
    script = "gzip a; mv b out; echo more >> out; touch c; chmod 700 c"
    (output,) = jobs.run(script, inputs, outputs=["out"])
    assert jobs.store.read(output.key) == content + b"more\n"
    assert (jobs.start(inputs)[1] / "b").read_bytes() == source.read_bytes() == content


@SIZES
def test_input_that_is_also_an_output_is_a_private_copy(jobs: Jobs, size: int) -> None:
    first = jobs.run(f"head -c {size} /dev/zero > db", outputs=["db"])
    (updated,) = jobs.run("echo row >> db", first, outputs=["db"])
    assert jobs.store.read(updated.key) == bytes(size) + b"row\n"
    assert jobs.store.read(first[0].key) == bytes(size)


@SIZES
@pytest.mark.parametrize("command", ["ln in out", "ln -s in out", "mv in out"])
def test_output_that_is_made_from_an_input_by_a_link_is_a_file(jobs: Jobs, size: int, command: str) -> None:
    inputs = jobs.run(f"head -c {size} /dev/urandom > in")
    (output,) = jobs.run(command, inputs, outputs=["out"])
    assert (output.path, output.kind, output.digest) == ("out", "file", inputs[0].digest)
    assert jobs.list_missing([*inputs, output]) == set()


@pytest.mark.parametrize(
    "command", ["ln -s /etc/passwd out", "mkdir out; ln -s ../../../x out/x", "ln -s out out", "mkfifo out", "true"]
)
def test_unsuitable_output_fails_with_its_name(jobs: Jobs, command: str) -> None:
    with pytest.raises(TaskFailedError, match="output out"):
        jobs.run(command, outputs=["out"])


def test_outputs_in_a_read_only_directory_are_stored(jobs: Jobs, monkeypatch: pytest.MonkeyPatch) -> None:
    workspace, directory = jobs.start(outputs=["d"])
    bash("mkdir d; echo a > d/f; chmod a-w d", directory)
    monkeypatch.setattr(
        os, "access", lambda path, mode: Path(path).exists() and Path(path).stat().st_mode >> 6 & mode == mode
    )  # Even for root.
    assert jobs.store.read(workspace.collect().entries[-1].key) == b"a\n"
    assert (directory / "d/f").exists()


def test_cycle_of_absolute_links_is_not_followed(jobs: Jobs) -> None:
    outputs = jobs.run("mkdir a b; for n in x y; do ln -s $PWD/b a/$n; ln -s $PWD/a b/$n; done")
    assert {entry.kind for entry in outputs} == {"directory"}


def test_job_in_the_project_does_not_start_with_the_file_of_another_run(jobs: Jobs, tmp_path: Path) -> None:
    (tmp_path / "in").write_text("theirs")
    with pytest.raises(DigestMismatchError, match="in keeps changing"):
        jobs.start(jobs.run("echo ours > in"), project_dir=str(tmp_path))


def test_equal_contents_keep_their_own_modes_and_times_and_are_not_linked_together(jobs: Jobs) -> None:
    script = f"head -c {LARGE_BYTES} /dev/zero > a; cp -p a same; cp a old; chmod 755 old; touch -d 2020-01-01 old"
    directory = jobs.start(jobs.run(script))[1]
    assert bash("stat -c %a old; date -r old +%Y; stat -c %i * | sort -u | wc -l", directory).split() == [
        "755",
        "2020",
        "3",
    ]


@pytest.mark.parametrize("is_in_project", [False, True])
def test_each_byte_is_hashed_once_and_no_needless_copy_is_kept(
    jobs: Jobs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_in_project: bool
) -> None:
    (project := tmp_path / "project").mkdir()
    (project / "in").write_bytes(os.urandom(LARGE_BYTES))
    reads = list[int]()
    read_chunks = digests.read_chunks

    def count(descriptor: int) -> Any:
        reads.append(os.fstat(descriptor).st_size)
        return read_chunks(descriptor)

    monkeypatch.setattr(digests, "read_chunks", count)
    monkeypatch.setattr(directory_store, "read_chunks", count)
    inputs = jobs.read_source("in", project / "in")
    for script, name in (("cat in > a; printf yy 1<> a", "a"), ("cat a > b; printf x 1<> b", "b")):
        workspace, directory = jobs.start(inputs, outputs=[name], project_dir=str(project) if is_in_project else "")
        bash(script, project if is_in_project else directory)
        inputs = [*workspace.collect().entries]
        workspace.remove()
    for _ in range(2):
        with open_delivery(project / "results", jobs.store, project) as delivery:
            delivery.place(inputs)
    assert reads.count(LARGE_BYTES) == 3
    assert sum(content.size_bytes for content in jobs.store.list_contents()) == (
        0 if is_in_project else 2 * LARGE_BYTES
    )


@SIZES
@pytest.mark.parametrize(
    "change", ["echo x >> out", "mv out other", "rm out", "rm out; mkdir out", "rm out; mkfifo out"]
)
def test_output_in_the_project_is_missing_while_it_differs(jobs: Jobs, tmp_path: Path, size: int, change: str) -> None:
    (project := tmp_path / "project").mkdir()
    workspace, _ = jobs.start(outputs=["out"], project_dir=str(project))
    bash(f"head -c {size} /dev/urandom > out; cp out backup", project)
    (entry,) = workspace.collect().entries
    bash(change, project)
    assert jobs.list_missing([entry]) == {entry.key}
    bash("rm -rf out; cp backup out", project)
    assert (jobs.start([entry])[1] / "out").read_bytes() == jobs.store.read(entry.key) == (project / "out").read_bytes()
    jobs.store.delete([entry.key])
    assert (jobs.store.find_missing([entry.key]), (project / "out").exists()) == ({entry.key}, True)


@pytest.mark.parametrize("has_kernel_copy", [False, True])
def test_copy_keeps_the_holes_of_a_file(
    jobs: Jobs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_kernel_copy: bool
) -> None:
    monkeypatch.setattr(directory_store, "_COPY_STEP_BYTES", 1_000)
    monkeypatch.setattr(directory_store, "try_copy_range", try_copy_range if has_kernel_copy else lambda *_: 0)
    bash("seq 999 > in; truncate -s 1M in; seq 9999 >> in; truncate -s 3M in", tmp_path)
    copy = jobs.start(jobs.read_source("in", tmp_path / "in"))[1] / "in"
    assert copy.read_bytes() == (tmp_path / "in").read_bytes()
    assert copy.stat().st_blocks <= (tmp_path / "in").stat().st_blocks


def test_job_that_does_not_fit_waits_for_others_or_fails_before_it_copies(
    jobs: Jobs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (source := tmp_path / "in").write_bytes(os.urandom(LARGE_BYTES))
    inputs = jobs.read_source("in", source)
    first, _ = jobs.start(inputs)
    usage = shutil.disk_usage(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=LARGE_BYTES - 1))
    with pytest.raises(DiskFullError, match=r"inputs take 100\.0 kB, .* until other jobs have ended"):
        jobs.start(inputs)
    first.remove()
    with pytest.raises(TaskFailedError, match="to copy nothing, set `input_mode: symlink` or `workdir: project`"):
        jobs.start(inputs)
    assert [*jobs.site.work_dir.rglob("in")] == []
    assert (jobs.start(inputs, input_mode="symlink")[1] / "in").is_symlink()
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=LARGE_BYTES))
    assert (jobs.start(inputs)[1] / "in").is_file()


@SIZES
def test_source_that_changes_after_it_was_hashed_is_not_used(jobs: Jobs, tmp_path: Path, size: int) -> None:
    (source := tmp_path / "in").write_bytes(b"a" * size)
    entries = jobs.read_source("in", source)
    source.write_bytes(b"b" * max(size, 1))
    with pytest.raises(DigestMismatchError, match="in changed"):
        jobs.start(entries)


@pytest.mark.parametrize("size", [1_000, LARGE_BYTES])
def test_damaged_content_is_missing(jobs: Jobs, size: int) -> None:
    (entry,) = jobs.run(f"head -c {size} /dev/urandom > out")
    path = jobs.store.get_path(entry.key)
    bash(f"sleep 0.02; f={path}; cp -p $f time; chmod u+w $f; printf xxxx 1<> $f; touch -r time $f", jobs.site.root)
    assert jobs.list_missing([entry]) == {entry.key}
    assert jobs.store.find_missing([entry.key]) == {entry.key}


@pytest.mark.parametrize("moved", [0, 1, 2])
def test_collecting_can_be_repeated_after_a_crash(jobs: Jobs, monkeypatch: pytest.MonkeyPatch, moved: int) -> None:
    workspace, directory = jobs.start(outputs=["*"])
    bash("echo 1 > a; echo 2 > b; echo 3 > c", directory)
    adopt, remaining = directory_store.DirectoryStore.adopt, iter(range(moved))
    with monkeypatch.context() as patch:
        patch.setattr(directory_store.DirectoryStore, "adopt", lambda *args: (next(remaining), adopt(*args)))
        with pytest.raises(StopIteration):
            workspace.collect()
    assert [jobs.store.read(entry.key) for entry in workspace.collect().entries] == [b"1\n", b"2\n", b"3\n"]


def test_collecting_can_be_repeated_after_a_torn_record(jobs: Jobs) -> None:
    workspace, directory = jobs.start(outputs=["a"])
    bash("echo 1 > a; printf '\\n[[[[' >> ../record", directory)
    first = workspace.collect()
    assert workspace.collect() == first
    assert [jobs.store.read(entry.key) for entry in first.entries] == [b"1\n"]


def test_full_disk_names_the_input(jobs: Jobs, monkeypatch: pytest.MonkeyPatch) -> None:
    inputs = jobs.run("echo a > in")
    with open("/dev/full", "wb", buffering=0) as full:  # noqa: PTH123
        monkeypatch.setattr(os, "pwrite", lambda _descriptor, data, _offset: full.write(data))
        with pytest.raises(OSError, match="No space left on device: 'in'"):
            jobs.start(inputs)


def test_large_files_of_a_failed_job_are_not_kept_on_a_full_disk(jobs: Jobs, monkeypatch: pytest.MonkeyPatch) -> None:
    workspace, directory = jobs.start()
    bash("truncate -s 16M large; echo failed > log", directory)
    usage = shutil.disk_usage(directory)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=0))
    assert bash("ls", Path(workspace.keep_failed().directory)) == "log\n"


def test_failed_job_in_the_project_reports_only_its_own_logs(jobs: Jobs, tmp_path: Path) -> None:
    (project := tmp_path / "project").mkdir()
    bash("echo earlier > old.log; touch -t 200001010000 old.log", project)
    workspace, _ = jobs.start(project_dir=str(project))
    bash("mkdir logs; echo failed > logs/a.log; echo secret > ../other; ln -s .. up", project)
    failed = workspace.keep_failed(["logs/a.log", "old.log", "missing.log", "../other", "up/other"])
    assert failed.tails == {"logs/a.log": "failed\n"}


def test_purged_directory_is_a_lost_attempt(jobs: Jobs) -> None:
    workspace, _ = jobs.start(outputs=["out"])
    bash(f"rm -r {workspace.directory}", jobs.site.root)
    with pytest.raises(TaskFailedError) as raised:
        workspace.collect()
    assert raised.value.cause is FailureCause.LOST


@pytest.mark.parametrize("outputs", [[], ["d"], ["d/*"]])
def test_outputs_that_a_purge_may_have_thinned_are_a_lost_attempt(jobs: Jobs, outputs: list[str]) -> None:
    script = f"mkdir -p d; touch d/new; touch -d 2020-01-01 d/old; find {jobs.site.work_dir} -mtime +30 -delete"
    with pytest.raises(TaskFailedError, match=r"a purge .* may have deleted files in") as raised:
        jobs.run(script, outputs=outputs)
    assert raised.value.cause is FailureCause.LOST
    assert [entry.path for entry in jobs.run(script, outputs=["d/new"])] == ["d/new"]


def test_deleting_a_temporary_output_leaves_an_equal_file(jobs: Jobs) -> None:
    kept, temporary = jobs.run("echo x | tee kept temporary", outputs=["kept", "temporary"], temporary=["temporary"])
    jobs.store.delete([temporary.key])
    assert jobs.store.read(kept.key) == b"x\n"
    assert kept.digest == temporary.digest == hashlib.sha256(b"x\n").hexdigest()
