"""How a worker reads its GPUs from what `nvidia-smi` prints. The program here is a stand-in."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from warrener.core.system.gpus import Gpu, list_gpus, to_uuids
from warrener.worker.host.attributes import list_visible_gpus

NVIDIA_SMI = """\
#!/bin/sh
case $1 in --list-gpus)
    echo 'GPU 0: NVIDIA A100 (UUID: GPU-aa11)'
    echo '  MIG 3g.20gb     Device  0: (UUID: MIG-m1)'
    echo '  MIG 1g.5gb      Device  1: (UUID: MIG-m2)'
    echo 'GPU 1: NVIDIA GB10 (UUID: GPU-bb22)';;
*)
    echo '0, GPU-aa11, NVIDIA A100, 40960'
    echo '1, GPU-bb22, NVIDIA GB10, [N/A]';;
esac
"""


@pytest.fixture(autouse=True)
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    (path := tmp_path / "nvidia-smi").write_text(NVIDIA_SMI)
    path.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    list_visible_gpus.cache_clear()
    yield path
    list_visible_gpus.cache_clear()


def test_each_mig_instance_counts_as_one_gpu() -> None:
    assert list_gpus() == [
        Gpu("MIG-m1", "MIG-m1", "NVIDIA A100", 19_060),
        Gpu("MIG-m2", "MIG-m2", "NVIDIA A100", 4_765),
        Gpu("1", "GPU-bb22", "NVIDIA GB10", 0),
    ]


def test_host_without_a_driver_has_none(program: Path) -> None:
    program.write_text("#!/bin/sh\necho 'NVIDIA-SMI has failed'; exit 9")
    assert list_gpus() == []


@pytest.mark.parametrize(
    ("visible", "names"), [("", []), ("-1", []), ("1,7", ["1"]), ("GPU-bb,MIG-m2", ["GPU-bb", "MIG-m2"])]
)
def test_variable_selects_the_gpus(monkeypatch: pytest.MonkeyPatch, visible: str, names: list[str]) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", visible)
    assert [gpu.name for gpu in list_visible_gpus()] == names


def test_container_gets_uuids() -> None:
    assert to_uuids("1,MIG-m1") == "GPU-bb22,MIG-m1"
