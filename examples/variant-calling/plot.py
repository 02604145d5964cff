"""Plot the quality of each variant. Usage: plot.py CALLS.vcf PLOT.svg."""

import sys
from pathlib import Path

from matplotlib.figure import Figure

calls, plot = sys.argv[1:]
variants = [line.split("\t") for line in Path(calls).read_text().splitlines() if not line.startswith("#")]
labels = [f"{contig}:{position} {ref}>{alt}" for contig, position, _, ref, alt, *_ in variants]

figure = Figure(layout="constrained")
axes = figure.subplots()
axes.barh(labels, [float(variant[5]) for variant in variants], color="steelblue")
axes.set_xlabel("Quality (Phred)")
figure.savefig(plot)
