workflow: variant-calling
version: "2.4"
description: Aligns the reads of a cohort to the reference genome, and calls variants jointly.
params:
  cohort: {type: string, pattern: "[a-z0-9-]+", description: The name of the cohort.}
  samples: {type: list, default: [NA12878, NA12891, NA12892], description: The IDs of the samples.}
  reference: {choices: [GRCh38, GRCh37, T2T-CHM13], default: GRCh38, description: The reference genome.}
  min_quality: {type: integer, min: 0, max: 60, default: 20, description: The lowest mapping quality to use.}
tasks:
  reference:
    outputs: genome.fa
    shell: fetch-reference {{ params.reference }} > genome.fa
  align:
    for_each: params.samples
    inputs: genome.fa
    outputs: mapped/{{ item }}.bam
    resources: {cpus: 8, memory: 16GiB}
    retries: {count: 2, delay: 100ms, on: ["exit:74"]}
    shell: bwa mem -t 8 genome.fa reads/{{ item }}.fastq.gz > {{ outputs }}
  sort:
    needs: [{task: align, each: true}]
    inputs: mapped/{{ item }}.bam
    outputs: sorted/{{ item }}.bam
    resources: {cpus: 4, memory: 8GiB}
    shell: samtools sort -@ 4 {{ inputs }} > {{ outputs }}
  call:
    needs: [sort]
    inputs: [genome.fa, "sorted/*.bam"]
    outputs: calls/{{ params.cohort }}.vcf
    resources: {cpus: 2, memory: 32GiB}
    shell: bcftools mpileup -q {{ params.min_quality }} -f {{ inputs }} > {{ outputs }}
    produces: ["variants/{{ params.cohort }}"]
  quality-report:
    needs: [sort]
    outputs: [report/quality.html, report/coverage.csv]
    shell: multiqc --title {{ params.cohort }} --outdir report sorted
