"""The parts of running a container that need no engine, or hardware that test machines lack."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.runner.container import MAX_MOUNTS, Container, Engine, expand_input, prepare_mounts


def make_engine(name: str, gpus: int = 0) -> Engine:
    fields = {"engine": name, "image": "image", "launcher": [], "cpus": None, "memory_bytes": None, "gpus": gpus}
    return Engine(json.dumps(fields | {"is_confined": False}).encode())


@pytest.fixture(scope="module")
def container():
    container = Container(make_engine("apptainer"), {})
    yield container
    container.clean_up(is_removed=True)


@given(st.lists(st.sampled_from([b"\x1e", b"\x1ewarrener-", b"\n", b"7"])), st.integers(1, 80))
def test_reports_are_found_however_the_output_is_cut(container, parts, size):
    output = b"".join(parts)
    stream = output + f"\x1e{container.name} 137\n".encode() + output
    chunks = [*(stream[start : start + size] for start in range(0, len(stream), size)), b""]
    results = [container.split_reports(chunk) for chunk in chunks]
    assert b"".join(piece for pieces in results for piece in pieces[::2]) == output * 2
    assert [piece for pieces in results for piece in pieces[1::2]] == [b"137"]


@pytest.mark.parametrize(
    ("engine", "options"),
    [
        ("docker", {'--gpus="device=2,3"'}),
        ("podman", {"--device=nvidia.com/gpu=2", "--device=nvidia.com/gpu=3"}),
        ("apptainer", {"--nv"}),
    ],
)
def test_only_a_job_that_requests_gpus_gets_them(engine, options):
    without, with_gpus = (set(make_engine(engine, count).build_run_command("name", [], "2,3")) for count in (0, 2))
    assert with_gpus - without == options


@pytest.mark.parametrize(("count", "expected"), [(3, 3), (MAX_MOUNTS + 1, 1)])
def test_very_many_files_are_mounted_through_their_directory(tmp_path, count, expected):
    files = [tmp_path / str(n) for n in range(count)]
    for file in files:
        file.touch()
    assert len(prepare_mounts([(str(file), str(file), False) for file in files], "/unused")) == expected


def test_links_in_an_input_lead_to_their_files_and_to_nothing_else(tmp_path):
    for name in ("input", "archive", "deep"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").touch()
    for name, to in {
        "input/own": "file", "input/broken": "../missing", "input/loop": "loop", "input/up": "..",
        "input/directory": "../archive", "archive/back": "../input", "archive/chain": "../hop", "hop": "deep/file",
    }.items():  # fmt: skip
        (tmp_path / name).symlink_to(to)
    expected = {"input": "input", "archive": "archive", "hop": "deep/file"}
    assert expand_input(f"{tmp_path}/in*") == {f"{tmp_path}/{key}": f"{tmp_path}/{to}" for key, to in expected.items()}
