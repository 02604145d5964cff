"""Tests for reading a host's load and free memory from /proc and cgroups."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from warrener.worker.host.load_throttle import sample_host

GIB = 1024**3


@pytest.fixture
def quarter_free(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a quarter of the host's memory appear free."""
    monkeypatch.setattr(psutil, "virtual_memory", lambda: SimpleNamespace(total=8 * GIB, available=2 * GIB))


def proc(directory: Path, *, group: str = "0::/\n", runnable: int = 5) -> Path:
    (directory / "proc" / "self").mkdir(parents=True)
    (directory / "proc" / "loadavg").write_text(f"9.20 0.18 0.12 {runnable}/80 11206\n")
    (directory / "proc" / "self" / "cgroup").write_text(group)
    return directory / "proc"


def group(directory: Path, **files: str) -> None:
    directory.mkdir(parents=True)
    for name, text in files.items():
        (directory / f"memory.{name}").write_text(text)


def test_current_host_can_be_sampled() -> None:
    sample = sample_host()
    assert sample is not None
    assert sample.runnable >= 0
    assert 0 < sample.memory_free <= 1


@pytest.mark.usefixtures("quarter_free")
def test_sample_excludes_own_thread_and_gives_free_memory_as_fraction(tmp_path: Path) -> None:
    sample = sample_host(proc(tmp_path), tmp_path / "groups")
    assert sample is not None
    assert (sample.runnable, sample.memory_free) == (4, 0.25)


@pytest.mark.usefixtures("quarter_free")
def test_cgroup_v2_memory_limit_is_used(tmp_path: Path) -> None:
    group(tmp_path / "groups", max=str(GIB), current=str(GIB - GIB // 10), stat="anon 1\ninactive_file 0\n")
    sample = sample_host(proc(tmp_path), tmp_path / "groups")
    assert sample is not None
    assert round(sample.memory_free, 2) == 0.1


@pytest.mark.usefixtures("quarter_free")
def test_cgroup_v1_memory_limit_is_used(tmp_path: Path) -> None:
    group(
        tmp_path / "groups" / "memory" / "box", limit_in_bytes=str(GIB), usage_in_bytes=str(GIB),
        stat=f"total_inactive_file {GIB // 20}\n",
    )  # fmt: skip
    sample = sample_host(proc(tmp_path, group="9:cpu:/box\n5:memory:/box\n"), tmp_path / "groups")
    assert sample is not None
    assert round(sample.memory_free, 2) == 0.05


@pytest.mark.usefixtures("quarter_free")
def test_unlimited_cgroup_falls_back_to_host_memory(tmp_path: Path) -> None:
    group(tmp_path / "groups", max="max", current="5", stat="inactive_file 0\n")
    sample = sample_host(proc(tmp_path), tmp_path / "groups")
    assert sample is not None
    assert sample.memory_free == 0.25


def test_sample_is_none_without_proc(tmp_path: Path) -> None:
    assert sample_host(tmp_path / "nowhere", tmp_path) is None
