"""Tests for writing the inline files of a job into its run directory."""

from __future__ import annotations

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.targets.attempt_creation import write_job_files


class TestFiles:
    def test_files_are_written_below_run_directory(self, tmp_path):
        write_job_files(tmp_path / "run", {"a.txt": "ä", "b/c/./d.py": "print()"})
        assert (tmp_path / "run/a.txt").read_text() == "ä"
        assert (tmp_path / "run/b/c/d.py").read_text() == "print()"

    def test_existing_file_is_replaced(self, tmp_path):
        write_job_files(tmp_path, {"a": "1"})
        write_job_files(tmp_path, {"a": "2"})
        assert [path.name for path in tmp_path.iterdir()] == ["a"]
        assert (tmp_path / "a").read_text() == "2"

    @pytest.mark.parametrize("name", ["../x", "a/../../x", "/etc/x", "", ".", "a/.."])
    def test_path_outside_run_directory_is_rejected(self, tmp_path, name):
        with pytest.raises(TaskFailedError) as failed:
            write_job_files(tmp_path / "run", {name: "x"})
        assert failed.value.cause is FailureCause.REJECTED
        assert list((tmp_path / "run").rglob("*x")) == []

    def test_symlink_out_of_run_directory_is_not_followed(self, tmp_path):
        (tmp_path / "outside").mkdir()
        (tmp_path / "run").mkdir()
        (tmp_path / "run/way").symlink_to(tmp_path / "outside")
        with pytest.raises(TaskFailedError):
            write_job_files(tmp_path / "run", {"way/x": "x"})
        assert list((tmp_path / "outside").iterdir()) == []

    def test_symlink_is_replaced_and_its_target_is_unchanged(self, tmp_path):
        (tmp_path / "outside").write_text("keep")
        (tmp_path / "run").mkdir()
        (tmp_path / "run/x").symlink_to(tmp_path / "outside")
        write_job_files(tmp_path / "run", {"x": "new"})
        assert (tmp_path / "outside").read_text() == "keep"
        assert (tmp_path / "run/x").read_text() == "new"

    @pytest.mark.parametrize("name", ["y" * 255, "ä" * 127 + "x", "日" * 85, ".x", "-", "a b\n"])
    def test_any_valid_file_name_is_accepted(self, tmp_path, name):
        write_job_files(tmp_path, {f"in/{name}": "x"})
        assert (tmp_path / "in" / name).read_text() == "x"

    def test_only_files_with_shebang_are_executable(self, tmp_path):
        write_job_files(tmp_path, {"run.sh": "#!/bin/sh\necho started\n", "data": "# no script"})
        assert subprocess.run([tmp_path / "run.sh"], capture_output=True, check=True).stdout == b"started\n"
        assert not os.access(tmp_path / "data", os.X_OK)

    def test_concurrent_writes_of_same_file_are_atomic(self, tmp_path):
        text = "word " * 5_000
        write_job_files(tmp_path, {"same": text})

        def write_file(_):
            write_job_files(tmp_path, {"same": text})
            return (tmp_path / "same").read_text() == text

        with ThreadPoolExecutor(16) as threads:
            assert all(threads.map(write_file, range(100)))
        assert [path.name for path in tmp_path.iterdir()] == ["same"]

    def test_fifo_or_directory_at_destination_does_not_block(self, tmp_path):
        for name in ("data", ".data.warrener-new"):
            os.mkfifo(tmp_path / name)
        write_job_files(tmp_path, {"data": "here"})
        assert (tmp_path / "data").read_text() == "here"
        (tmp_path / "folder").mkdir()
        with pytest.raises(TaskFailedError, match="'folder' cannot be written") as failed:
            write_job_files(tmp_path, {"folder": "x"})
        assert failed.value.cause is FailureCause.REJECTED
        assert {path.name for path in tmp_path.iterdir()} == {"data", ".data.warrener-new", "folder"}
