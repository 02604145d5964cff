"""File pipelines in Python: sample sheets, the names of commands, and outputs that are patterns."""

import json
import shutil
from itertools import product
from pathlib import Path
from random import Random

import pytest

from tests.support.terminal import Terminal

pytestmark = pytest.mark.slow
GENOME = {name: "".join(Random(name).choices("ACGT", k=400)) for name in ("chr1", "chr2")}


def write_sheet(directory: Path, *patients: str) -> None:
    """Write two lanes for each sample. A tumour has one variant on each chromosome."""
    rows = ["patient,sample,lane,fastq"]
    for patient, kind, lane in product(patients, "NT", (1, 2)):
        texts = [f"{t[:200]}{'AC'[t[200] == 'A']}{t[201:]}" if kind == "T" else t for t in GENOME.values()]
        reads = (text[start : start + 80] for text in texts for start in range(lane, 320, 10))
        name = f"{patient}{kind}_{lane}.fq"
        (directory / name).write_text("".join(f"@r{n}\n{read}\n+\n{'I' * 80}\n" for n, read in enumerate(reads)))
        rows.append(f"{patient},{patient}{kind},{lane},{name}")
    (directory / "samples.csv").write_text("\n".join(rows))


def list_executed(terminal: Terminal) -> set[str]:
    tasks = json.loads(terminal.run("status", "last", "--json").stdout)["tasks"]
    return {t["name"] for t in tasks if t["is_dynamic"] and t["state"] == "succeeded" and not t["cache_hit"]}


def list_jobs(patient: str) -> set[str]:
    return {
        *(f"bwa[lanes/{patient}{kind}_{lane}.bam]" for kind, lane in product("NT", "12")),
        *(f"samtools[bam/{patient}{kind}.bam]" for kind in "NT"),
        *(f"bcftools[calls/{patient}/{contig}.vcf]" for contig in GENOME),
        f"bcftools[vcf/{patient}.vcf]",
    }


@pytest.mark.samtools
def test_new_patient_or_bad_lane_affects_no_other_patient(tmp_path: Path) -> None:
    terminal = Terminal.create(tmp_path)
    shutil.copy(Path(__file__).parents[2] / "workflows/tumour_normal.py", tmp_path / "flow.py")
    (tmp_path / "genome.fa").write_text("".join(f">{name}\n{text}\n" for name, text in GENOME.items()))
    write_sheet(tmp_path, "P1", "P2")
    assert "Output of" not in terminal.check_output("run", "flow.py")

    write_sheet(tmp_path, "P0", "P1", "P2")
    terminal.check_output("run", "flow.py")
    assert list_executed(terminal) == {*list_jobs("P0"), "grep[counts.txt]"}
    assert (tmp_path / "results/counts.txt").read_text().split() == ["vcf/P0.vcf:2", "vcf/P1.vcf:2", "vcf/P2.vcf:2"]

    write_sheet(tmp_path, "P3", "P0", "P4")
    (tmp_path / "P3N_1.fq").write_bytes(b"\x1f\x8b\x08" + b"\xff" * 99)
    failed = terminal.run("run", "flow.py")
    assert failed.returncode == 1
    assert "bwa[lanes/P3N_1.bam] failed" in failed.stdout
    good_lanes = {f"bwa[lanes/P3{lane}.bam]" for lane in ("N_2", "T_1", "T_2")}
    assert list_executed(terminal) == {*list_jobs("P4"), *good_lanes, "samtools[bam/P3T.bam]"}


SPLIT = """
from warrener import shell, workflow

@workflow
def flow():
    chunks = shell.submit("seq 3 | split -l 2 - parts/x", outputs="parts/*")
    whole = shell.submit("cat {chunks} > {outputs}", chunks=chunks, outputs="whole")
    counts = shell.map("wc -l < {item} > {outputs}", chunks, outputs="counts/{item.name}")
    kept = shell("printf %s, {x:s} {cpus} {memory} > {outputs}", x="-k 1", memory="64MiB", outputs="kept")
    try:
        shell("echo {x}", x="-k 1")
    except ValueError as error:
        return [path.read_text().strip() for path in (*counts, whole.result(), kept)], "shlex.split" in str(error)
"""


@pytest.mark.parametrize("flags", [[], ["--in-process"]])
def test_patterns_and_placeholders_have_the_same_values_without_a_server(tmp_path: Path, flags: list[str]) -> None:
    (tmp_path / "flow.py").write_text(SPLIT)
    output = Terminal.create(tmp_path).check_output("run", "flow.py", *flags)
    assert r"(['2', '1', '1\n2\n3', '-k 1,1,64M,'], True)" in output
