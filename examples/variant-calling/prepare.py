#!/usr/bin/env python3
"""Simulate an indexed genome and the reads that the sample sheet names, and print the somatic variants in them."""

# ruff: noqa: S311, S603 - the data must be reproducible, and the commands are fixed

import csv
import os
import subprocess
from pathlib import Path
from random import Random

CHROMOSOME_LENGTH, READ_LENGTH, READS_PER_CHROMOSOME = 2_000, 100, 300
COMPLEMENT = str.maketrans("ACGT", "TGCA")


def read_table(name):
    return list(csv.DictReader(Path(name).read_text().splitlines()))


def mutate(genome, seed):
    """Return a genome with one changed base in each chromosome, and the positions of those."""
    changed, positions = {}, []
    for name, bases in genome.items():
        n = Random(seed + name).randrange(400, CHROMOSOME_LENGTH - 400)
        changed[name] = bases[:n] + bases[n].translate(COMPLEMENT) + bases[n + 1 :]
        positions.append(f"{name}:{n + 1}")
    return changed, positions


def write_reads(lane, haplotypes):
    """Write the reads from both ends of random fragments, or from one end if the lane has no second file."""
    random, fragments = Random(lane["sample"] + lane["lane"]), []
    for name in [*haplotypes[0]] * READS_PER_CHROMOSOME:
        start = random.randrange(CHROMOSOME_LENGTH - 350)
        fragments.append(random.choice(haplotypes)[name][start : start + random.randint(250, 350)])
    reversed_fragments = [bases[::-1].translate(COMPLEMENT) for bases in fragments]
    for path, strands in ((lane["fastq_1"], fragments), (lane["fastq_2"], reversed_fragments)):
        if path:
            reads = (f"@{lane['lane']}.{n}\n{bases[:READ_LENGTH]}\n" for n, bases in enumerate(strands))
            Path(path).write_text("".join(f"{read}+\n{'I' * READ_LENGTH}\n" for read in reads))


os.chdir(Path(__file__).parent)
Path("data").mkdir(exist_ok=True)
reference = {name: "".join(Random(name).choices("ACGT", k=CHROMOSOME_LENGTH)) for name in ("chr2", "chr10")}
Path("data/genome.fa").write_text("".join(f">{name}\n{bases}\n" for name, bases in reference.items()))
for command in ("bwa index data/genome.fa", "samtools faidx data/genome.fa"):
    subprocess.run(command.split(), check=True, capture_output=True)

samples = {}
for pair in read_table("pairs.csv"):
    inherited, _ = mutate(reference, pair["normal"])
    tumour, somatic = mutate(inherited, pair["tumour"])
    samples |= {pair["normal"]: [reference, inherited], pair["tumour"]: [reference, tumour]}
    print(pair["patient"], *somatic)
for row in read_table("samples.csv"):
    write_reads(row, samples[row["sample"]])
