# A pipeline: a table is made, two jobs read it side by side, a report joins their outputs, and a clean-up ends the run.
#
#     warrener submit pipeline.yaml --watch
#     warrener submit pipeline.yaml -p rows=50 --watch
#
# The tasks of a run share a folder, in which table.txt lies. The clean-up removes it whatever happened: after a failure,
# `warrener rerun RUN --from table` makes everything anew.

workflow: pipeline
params:
  rows: {type: integer, min: 1, max: 100000, default: 1000}

defaults:
  timeout: 5m
  retry: {count: 2, delay: 5s}

tasks:
  table:
    job:
      shell: seq "$ROWS" > table.txt
      env: {ROWS: "{{ params.rows }}"}

  total:
    needs: [table]
    job:
      shell: |
        awk '{ sum += $1 } END { printf "{\"sum\": %d}", sum }' table.txt > "$WARRENER_OUTPUT"

  largest:
    needs: [table]
    job:
      shell: |
        printf '{"value": %d}' "$(sort -n table.txt | tail -n 1)" > "$WARRENER_OUTPUT"

  report:                       # it needs both, because it uses their outputs
    job:
      argv: [echo, "The sum is {{ tasks.total.output.sum }}, the largest is {{ tasks.largest.output.value }}."]

  clean-up:
    job: {argv: [rm, -f, table.txt]}

finally: [clean-up]             # it begins once all others have ended
