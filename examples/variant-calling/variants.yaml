workflow: variants
publish: [vcf/, somatic.svg]
tasks:
  contigs:
    outputs: contigs.tsv
    shell: (echo contig; cut -f1 data/genome.fa.fai) > {{ outputs }}
  align:
    for_each: {table: samples.csv}
    inputs: [data/genome.fa, "{{ fastq_1 }}", "{{ fastq_2 }}"]
    outputs: lanes/{{ sample }}_{{ lane }}.bam
    shell: bwa mem -R '@RG\tID:'{{ sample }}_{{ lane }}'\tSM:'{{ sample }} {{ inputs }} | samtools sort -o {{ outputs }}
  merge:
    inputs: lanes/{{ sample }}_{{ lane }}.bam
    outputs: ["bam/{{ sample }}.bam", "bam/{{ sample }}.bam.csi"]
    shell: samtools merge --write-index -o {{ outputs[0] }} {{ inputs }}
  call:
    for_each: {table: [pairs.csv, contigs.tsv]}
    inputs: [data/genome.fa, "bam/{{ normal }}.bam", "bam/{{ tumour }}.bam"]
    outputs: calls/{{ patient }}/{{ contig }}.vcf
    shell: bcftools mpileup -r {{ contig }} -f {{ inputs }} | bcftools call -mv --no-version > {{ outputs }}
  somatic:
    inputs: calls/{{ patient }}/{{ contig }}.vcf
    outputs: vcf/{{ patient }}.vcf
    shell: bcftools concat --no-version {{ inputs }} | bcftools view --no-version -i 'GT[0]="ref"' > {{ outputs }}
  plot:
    inputs: vcf/{{ patient }}.vcf
    outputs: somatic.svg
    shell: python3 plot.py {{ outputs }} {{ inputs }}
