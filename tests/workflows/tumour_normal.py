"""Calls variants in pairs of tumour and normal samples, from a sheet with a row for each lane."""

import csv
from collections import defaultdict
from pathlib import Path

from warrener import shell, workflow

REF = "genome.fa"


@workflow(inputs="samples.csv", publish=["vcf/", "counts.txt"])
def tumour_normal() -> None:
    index = shell("bwa index {inputs}; samtools faidx {inputs}", inputs=REF, outputs=f"{REF}.*")
    contigs = [line.split()[0] for line in Path(f"{REF}.fai").read_text().splitlines()]
    lanes, pairs, vcfs = defaultdict(list), defaultdict(list), []
    for row in csv.DictReader(Path("samples.csv").read_text().splitlines()):
        lane = shell.submit(
            "bwa mem -t {cpus} -R {group} {ref} {reads} | samtools sort -m {memory} -o {outputs}",
            inputs={"ref": REF, "index": index, "reads": row["fastq"]},
            outputs=f"lanes/{row['sample']}_{row['lane']}.bam",
            group=rf"@RG\tID:{row['sample']}.{row['lane']}\tSM:{row['sample']}",
            cpus=1,
            memory="256MiB",
        )
        lanes[row["patient"], row["sample"]].append(lane)
    for (patient, sample), parts in lanes.items():
        merge = "samtools merge {bam} {inputs}; samtools index {bam}"
        shell.submit(merge, inputs=parts, outputs={"bam": f"bam/{sample}.bam", "bai": f"bam/{sample}.bam.bai"})
        pairs[patient].append(f"bam/{sample}.bam")
    for patient, bams in pairs.items():
        call = "bcftools mpileup -f {ref} -r {contig} {bams} | bcftools call -mv -o {outputs}"
        calls = [
            shell.submit(
                call,
                inputs={"ref": REF, "index": index, "bams": bams},
                outputs=f"calls/{patient}/{contig}.vcf",
                contig=contig,
            )
            for contig in contigs
        ]
        vcfs.append(shell.submit("bcftools concat {inputs} -o {outputs}", inputs=calls, outputs=f"vcf/{patient}.vcf"))
    shell("grep -vc '^#' {inputs} > {outputs}", inputs=vcfs, outputs="counts.txt")
