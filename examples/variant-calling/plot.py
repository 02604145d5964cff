"""Plot the quality of each variant. Usage: plot.py PLOT.svg PATIENT.vcf..."""

import sys
from pathlib import Path

from matplotlib.figure import Figure

plot, *calls = map(Path, sys.argv[1:])
qualities = {}
for path in calls:
    for line in path.read_text().splitlines():
        if not line.startswith("#"):
            contig, position, _, ref, alt, quality, *_ = line.split("\t")
            qualities[f"{path.stem} {contig}:{position} {ref}>{alt}"] = float(quality)

figure = Figure(layout="constrained")
axes = figure.subplots()
axes.barh([*qualities], [*qualities.values()], color="steelblue")
axes.set_xlabel("Quality (Phred)")
figure.savefig(plot)
