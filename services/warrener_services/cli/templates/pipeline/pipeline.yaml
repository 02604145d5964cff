# A pipeline: create a table, read it in two parallel jobs, and report their outputs.
#
#     warrener run pipeline.yaml
#     warrener run pipeline.yaml -p rows=50
#
# Each job has its own directory, and gets the files that its upstream tasks have written. After a failure,
# `warrener rerun last` continues with the failed task.

workflow: pipeline
params:
  rows: {type: integer, min: 1, max: 100000, default: 1000}

defaults:
  timeout: 5m
  retries: {count: 2, delay: 5s}

tasks:
  table:
    shell: seq {{ params.rows }} > table.txt

  total:
    needs: [table]
    shell: |
      awk '{ sum += $1 } END { printf "{\"sum\": %d}", sum }' table.txt > "$WARRENER_OUTPUT"

  largest:
    needs: [table]
    shell: |
      printf '{"value": %d}' "$(sort -n table.txt | tail -n 1)" > "$WARRENER_OUTPUT"

  report:                       # depends on `total` and `largest`, because it uses their outputs
    argv: [echo, "The sum is {{ tasks.total.output.sum }}, the largest is {{ tasks.largest.output.value }}."]
