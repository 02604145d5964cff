"""Plot the quality of each variant as a bar. Usage: plot.py PLOT.svg PATIENT.vcf..."""

import sys
from html import escape
from pathlib import Path

ROW_HEIGHT = 24
LABEL_WIDTH = 180
BAR_WIDTH = 400

plot, *calls = map(Path, sys.argv[1:])
if not calls:
    sys.exit("There are no patients. Add a row to pairs.csv.")
qualities = {}
for path in calls:
    for line in path.read_text().splitlines():
        if not line.startswith("#"):
            contig, position, _, ref, alt, quality, *_ = line.split("\t")
            qualities[f"{path.stem} {contig}:{position} {ref}>{alt}"] = float(quality)

highest = max([1.0, *qualities.values()])
shapes = [f'<text x="{LABEL_WIDTH}" y="16" font-weight="bold">Quality (Phred)</text>']
for row, (variant, score) in enumerate(qualities.items(), start=1):
    top = row * ROW_HEIGHT
    length = round(BAR_WIDTH * score / highest)
    shapes += [
        f'<text x="{LABEL_WIDTH - 8}" y="{top + 14}" text-anchor="end">{escape(variant)}</text>',
        f'<rect x="{LABEL_WIDTH}" y="{top}" width="{length}" height="18" fill="steelblue"/>',
        f'<text x="{LABEL_WIDTH + length + 8}" y="{top + 14}">{score:.0f}</text>',
    ]

size = f'width="{LABEL_WIDTH + BAR_WIDTH + 60}" height="{(len(qualities) + 1) * ROW_HEIGHT}"'
header = f'<svg xmlns="http://www.w3.org/2000/svg" {size} style="font: 14px sans-serif; background: white">'
plot.write_text("\n".join([header, *shapes, "</svg>\n"]))
