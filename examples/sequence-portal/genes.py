"""The portal's job: find the open reading frames of a DNA sequence, and translate them."""

import re
from itertools import product

from warrener import task

AMINO_ACIDS = "FFLLSSSSYY**CC*WLLLLPPPPHHQQRRRRIIIMTTTTNNKKSSRRVVVVAAAADDEEGGGG"  # The standard genetic code.
CODONS = dict(zip(map("".join, product("TCAG", repeat=3)), AMINO_ACIDS, strict=True))


@task(worker="genes", timeout="1m")
def find_orfs(name: str, sequence: str) -> dict:
    """Return the 50 longest reading frames of both strands. Positions count from 1 along the given strand."""
    dna = "".join(sequence.split()).upper()
    if wrong := re.search("[^ACGT]", dna):
        raise ValueError(f"Position {wrong.start() + 1} has {wrong[0]!r}, but a sequence may only have A, C, G and T.")
    complement = dna[::-1].translate(str.maketrans("ACGT", "TGCA"))
    orfs = [("+", start + 1, end, protein) for start, end, protein in scan(dna)]
    orfs += [("-", len(dna) - end + 1, len(dna) - start, protein) for start, end, protein in scan(complement)]
    return {"name": name, "orfs": sorted(orfs, key=lambda orf: -len(orf[3]))[:50]}


def scan(dna):
    """Yield the start, the end and the protein of each stretch from a start codon to a stop codon."""
    for frame in range(3):
        translated = "".join(CODONS[dna[n : n + 3]] for n in range(frame, len(dna) - 2, 3))
        for match in re.finditer(r"(M[^*]*)(\*?)", translated):
            if match[2]:
                yield frame + 3 * match.start(), frame + 3 * match.end(), match[1]
