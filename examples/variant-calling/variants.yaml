workflow: variants
publish: [calls/, plots/]
tasks:
  align:
    for_each: data/samples/{sample}.fastq
    inputs: {index: "data/genome.fa.*", reads: "data/samples/{{ sample }}.fastq"}
    outputs: mapped/{{ sample }}.bam
    shell: bwa mem -R '@RG\tID:'{{ sample }}'\tSM:'{{ sample }} data/genome.fa {{ inputs.reads }} | samtools view -b > {{ outputs }}
  sort:
    inputs: mapped/{{ sample }}.bam
    outputs: sorted/{{ sample }}.bam
    shell: samtools sort -o {{ outputs }} {{ inputs }}
  index:
    inputs: sorted/{{ sample }}.bam
    outputs: sorted/{{ sample }}.bam.bai
    shell: samtools index {{ inputs }}
  call:
    inputs: {genome: data/genome.fa, bams: "sorted/*.bam", indexes: "sorted/*.bam.bai"}
    outputs: calls/all.vcf
    shell: bcftools mpileup -f {{ inputs.genome }} {{ inputs.bams }} | bcftools call -mv > {{ outputs }}
  plot:
    inputs: calls/all.vcf
    outputs: plots/quality.svg
    shell: python plot.py {{ inputs }} {{ outputs }}
    target: local
