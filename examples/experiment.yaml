# A science gateway experiment with the five steps of Apache Airavata: set up the environment, stage in, submit, monitor,
# and stage out. It runs unchanged on this host, over SSH and on Slurm. See docs/how-to/laptop-to-cluster.md for the settings.
#
#     cd examples && seq 1000 > samples.txt
#     warrener run experiment.yaml
#     cat results/*/summary.txt

workflow: experiment
description: Count the samples in a file and compute their mean.

params:
  samples: {type: string, default: "file:samples.txt", description: "A file with one number per line. Can be a file:, https: or sftp: URL."}
  results: {type: string, default: "file:results", description: "The directory in which each run creates a subdirectory."}

defaults:
  retry: {count: 2, delay: 10s}

tasks:
  # Stage in.
  samples:
    stage: [{from: "{{ params.samples }}", to: samples.txt}]

  summarise:
    needs: [samples]
    # Environment: each attempt gets its own working directory on the target, which contains its inputs. `before`
    # prepares that directory. With `application:` instead of `shell:`, the modules from the targets file are also loaded.
    inputs: [samples.txt]
    before: {argv: [mkdir, report]}
    # Submit: on a cluster, these become the options of the batch job.
    resources: {cpus: 1, memory: 200MiB, time: 10m}
    # Monitor: `warrener status` shows why the job is waiting, and later the text that it writes to $WARRENER_PROGRESS.
    # `warrener logs` shows its output.
    shell: |
      echo "summing up" > "$WARRENER_PROGRESS"
      awk '{ sum += $1 } END { print NR " samples, mean " sum / NR }' samples.txt > report/summary.txt
      cat report/summary.txt
    outputs: [report]

  # Stage out.
  deliver:
    needs: [summarise]
    stage: [{from: report/, to: "{{ params.results }}/{{ run.id }}/"}]
