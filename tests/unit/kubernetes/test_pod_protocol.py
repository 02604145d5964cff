"""The records in a Pod's log, and its mounts on a shared volume."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from warrener.targets.base import ContainerMount, Job, JobContainer
from warrener_plugins.kubernetes.pod_runner import STREAMS, PodLogWriter, format_log_line
from warrener_plugins.kubernetes.protocol import parse_log_line, parse_report
from warrener_plugins.kubernetes.volume import attach_volume


@given(st.lists(st.binary(max_size=5) | st.just(format_log_line("result", 0, b"1")), max_size=5).map(b"".join))
def test_only_a_whole_line_is_a_record(data: bytes) -> None:
    (line,) = format_log_line("stdout", 12, data).splitlines()
    assert parse_log_line(line) == ("stdout", 12, data)
    assert not any(parse_log_line(line[:cut]) or parse_log_line(line[cut:]) for cut in range(1, len(line)))


@given(st.lists(st.tuples(st.integers(0, 1), st.binary(max_size=30))), st.integers(1, 50))
def test_log_keeps_the_first_and_last_bytes_with_their_offsets(chunks: list[tuple[int, bytes]], half: int) -> None:
    written, logged = [], []

    class Writer(PodLogWriter):
        def write_record(self, kind: str, offset: int, data: bytes) -> None:
            logged.extend((kind, *entry) for entry in enumerate(data, offset))

    writer, sizes = Writer(2 * half, None), [0, 0]
    for stream, data in chunks:
        written += [(STREAMS[stream], *entry) for entry in enumerate(data, sizes[stream])]
        sizes[stream] += len(data)
        writer.append(stream, data)
    writer.close()
    assert logged == written[:half] + written[half:][-half:]


def test_termination_message_of_a_killed_or_subverted_runner_is_ignored() -> None:
    message = '{"exit_code":0,"duration_s":1,"stop_reason":null,"error":null,"progress":"","output_bytes":[0,0]}'
    assert parse_report(0, message) is not None
    assert parse_report(137, message) is None
    assert parse_report(0, message.replace("[0,0]", f"[0,{2**64}]")) is None


def list_mounts(root: Path, *paths: Path) -> dict[str, bool]:
    """Return whether each mounted path of the volume is read-only, for a job with these inputs."""
    pod: dict[str, Any] = {"volumes": [], "containers": [{"volumeMounts": []}]}
    mounts = [ContainerMount(str(path), str(path)) for path in paths]
    job = Job(["true"], root / "run", container=JobContainer("a", "", mounts=mounts, run_dir=str(root / "run")))
    attach_volume(pod, job, {}, root)
    return {mount["subPath"]: mount["readOnly"] for mount in pod["containers"][0]["volumeMounts"]}


def test_many_inputs_share_a_mount_unless_it_would_expose_the_site(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    paths = [tmp_path / "top", *(tmp_path / f"data/{n}" for n in range(200))]
    for path in paths:
        path.touch()
    assert list_mounts(tmp_path, *paths[:2]) == {"run": False, "top": True, "data/0": True}
    assert list_mounts(tmp_path, *paths) == {"run": False, "top": True, "data": True}
