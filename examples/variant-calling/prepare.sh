#!/usr/bin/env bash
# Creates data/ from the example files that samtools ships: an indexed genome, and the reads of three samples.
# Usage: ./prepare.sh [DIRECTORY], where DIRECTORY contains ex1.fa and ex1.sam.gz.
set -euo pipefail

for program in bwa samtools bcftools; do
    command -v $program >/dev/null || { echo "$program is not installed. See README.md." >&2; exit 1; }
done

# Look in the installation that provides samtools, such as a conda environment, and then in Debian's directory.
prefix=$(dirname "$(dirname "$(readlink -f "$(command -v samtools)")")")
places=("$prefix"/share/doc/samtools* "$prefix"/share/samtools* /usr/share/doc/samtools)
[ $# = 0 ] || places=("$1")
reads=$(find -H "${places[@]}" -name ex1.sam.gz -print -quit 2>/dev/null || true)
if [ -z "$reads" ]; then
    echo "ex1.sam.gz was not found in ${places[*]}." >&2
    echo "Download the source code of samtools, and run: $0 PATH/TO/samtools/examples" >&2
    exit 1
fi

data=$(dirname "$0")/data
mkdir -p "$data/samples"
cp "$(dirname "$reads")/ex1.fa" "$data/genome.fa"
bwa index "$data/genome.fa" 2>/dev/null

# All reads come from one person. Every third read goes to the same sample.
gzip -dc "$reads" | awk -v samples="$data/samples" '
    { print "@" $1 "\n" $10 "\n+\n" $11 > (samples "/" substr("ABC", NR % 3 + 1, 1) ".fastq") }
    END { print "Wrote " NR " reads to data/samples/A.fastq, B.fastq and C.fastq." }'
