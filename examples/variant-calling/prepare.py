#!/usr/bin/env python3
"""Simulate an indexed genome and the reads that the sample sheet names, and print the somatic variants in them."""

# ruff: noqa: S311, S603 - the data must be reproducible, and the commands are fixed

import codecs
import csv
import os
import subprocess
import sys
from pathlib import Path
from random import Random

CHROMOSOME_LENGTH, READ_LENGTH, READS_PER_CHROMOSOME = 2_000, 100, 300
COMPLEMENT = str.maketrans("ACGT", "TGCA")


def read_table(name, *required):
    """Return the rows of a sheet by their line numbers. The workflow needs no such code, because it has `for_each`."""
    data = Path(name).read_bytes()
    try:
        is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        lines = data.decode("utf-16" if is_utf16 else "utf-8-sig").splitlines()
    except UnicodeDecodeError as error:
        sys.exit(f"{name}, line {len(data[: error.start + 1].splitlines())}: this is not UTF-8. Save it as CSV UTF-8.")
    names, rows = [], {}
    for number, line in enumerate(lines, start=1):
        if not set(required) <= set(names):  # Titles may come before the header.
            separator = max(",;\t", key=line.count)
            names = [cell.strip().lower() for cell in next(csv.reader([line], delimiter=separator))]
        elif any(cells := [cell.strip() for cell in next(csv.reader([line], delimiter=separator))]):
            rows[number] = dict(zip(names, cells, strict=False))
            if any(cells[len(names) :]) or not all(map(rows[number].get, required)):
                sys.exit(f"{name}, line {number}: the row needs {', '.join(required)}, and a column for each cell.")
    return rows or sys.exit(f"{name} needs the columns {', '.join(required)}, and at least one row.")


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
    for path, strands in ((lane["fastq_1"], fragments), (lane.get("fastq_2"), reversed_fragments)):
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
for pair in read_table("pairs.csv", "patient", "normal", "tumour").values():
    inherited, _ = mutate(reference, pair["normal"])
    tumour, somatic = mutate(inherited, pair["tumour"])
    samples |= {pair["normal"]: [reference, inherited], pair["tumour"]: [reference, tumour]}
    print(pair["patient"], *somatic)
for number, row in read_table("samples.csv", "sample", "lane", "fastq_1").items():
    if row["sample"] not in samples:
        sys.exit(f"samples.csv, line {number}: no patient in pairs.csv has the sample {row['sample']}.")
    write_reads(row, samples[row["sample"]])
