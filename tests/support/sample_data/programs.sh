#!/bin/bash
# Stands in for the programs that the sample workflows run. Each of them is a link to this file.
set -eu
bold=$'\e[1m' dim=$'\e[2m' red=$'\e[31m' green=$'\e[32m' yellow=$'\e[33m' cyan=$'\e[36m' reset=$'\e[0m'
RANDOM=$(cksum <<<"$WARRENER_TASK" | cut -d' ' -f1)

# Sleeps for between one and two times the given number of milliseconds.
work() { sleep "$(($1 + RANDOM % $1))e-3"; }
# Keeps the job running for as long as the sample server runs.
keep_running() { tail --pid "$SAMPLE_SERVER_PID" -s 10 -f /dev/null; exit 1; }

case ${0##*/} in
    fetch-reference)
        echo "${cyan}Downloading${reset} $1 (3.1 GB)" >&2
        work 300
        printf '>chr20\nGATTACAGATTACA\n' ;;
    bwa)
        echo "[M::bwa_idx_load_from_disk] read 0 ALT contigs" >&2
        for batch in 1 2 3 4 5 6 7; do
            echo "[M::process] read $((660000 + RANDOM)) sequences (100000$((RANDOM % 900 + 100)) bp)..." >&2
            echo "[M::mem_process_seqs] Processed batch $batch in ${dim}$((200 + RANDOM % 60)).4 CPU sec${reset}" >&2
        done
        case "$*" in
            *HG0051[34]*) echo "7/12 batch 7 of 12" >>"$WARRENER_PROGRESS"; keep_running ;;
            *NA12891*) [ "$WARRENER_ATTEMPT" -gt 1 ] ||
                { work 450; echo "${red}[E::bgzf_read] Stale file handle${reset}" >&2; exit 74; } ;;
            *HG00171*) work 240; echo "${red}${bold}[E::bseq_read] the FASTQ file is truncated${reset}" >&2; exit 1 ;;
        esac
        work 750
        echo "${green}[main] finished${reset}" >&2
        echo "aligned reads of $*" ;;
    samtools)
        echo "[bam_sort_core] merging from $((4 + RANDOM % 9)) files and 4 in-memory blocks..." >&2
        work 240
        echo "sorted reads of $*" ;;
    bcftools)
        echo "${yellow}Note:${reset} none of --samples-file or --ploidy given, assuming all sites are diploid" >&2
        work 750
        printf '##fileformat=VCFv4.2\n#CHROM\tPOS\tID\tREF\tALT\tQUAL\n'
        for n in $(seq 40); do printf 'chr20\t%d\t.\tA\tG\t%d\n' $((n * 1500 + RANDOM % 999)) $((RANDOM % 220)); done
        echo '{"variants": 81342, "snps": 70115, "indels": 11227, "ts_tv": 2.07}' >"$WARRENER_OUTPUT" ;;
    multiqc)
        echo "${bold}/// MultiQC${reset} ${dim}v1.25${reset}"
        for module in bwa samtools bcftools; do echo "${cyan}$module${reset} | Found 6 reports"; done
        work 240
        echo "<!doctype html><title>Quality report</title><h1>Quality report</h1>" >report/quality.html
        printf 'sample,coverage\nNA12878,31.4\nNA12891,29.8\n' >report/coverage.csv
        echo "${green}MultiQC complete${reset}" ;;
esac
