# An experiment of a science gateway, in the five steps of Apache Airavata: environment, stage in, submit, watch, and
# stage out. It runs unchanged on this host, behind SSH and on Slurm; docs/laptop-to-cluster.md has the settings.
#
#     seq 1000 > samples.txt && warrener up
#     warrener submit examples/experiment.yaml --watch
#     cat results/*/summary.txt

workflow: experiment
description: The number and the mean of some samples.

params:
  samples: {type: string, default: "file:samples.txt", description: "A number on each line; also https: or sftp:."}
  results: {type: string, default: "file:results", description: "Each run gets a folder below this one."}

defaults:
  retry: {count: 2, delay: 10s}

tasks:
  # Stage in.
  samples:
    stage: [{from: "{{ params.samples }}", to: samples.txt}]

  summarise:
    needs: [samples]
    job:
      # Environment: each attempt gets a folder of its own at the target, with its inputs, and `before` prepares it.
      # With `application:` in the place of `shell:`, the modules that admins have named are loaded, too.
      inputs: [samples.txt]
      before: {argv: [mkdir, report]}
      # Submit: on a cluster, these become the options of the batch job.
      resources: {cpus: 1, memory: 200MiB, time: 10m}
      # Watch: `warrener status` shows why it waits, and then these words; `warrener logs` has what it prints.
      shell: |
        echo "summing up" > "$WARRENER_PROGRESS"
        awk '{ sum += $1 } END { print NR " samples, mean " sum / NR }' samples.txt > report/summary.txt
        cat report/summary.txt
      outputs: [report]

  # Stage out.
  deliver:
    needs: [summarise]
    stage: [{from: report/, to: "{{ params.results }}/{{ run.id }}/"}]
