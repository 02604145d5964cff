# A parameter sweep, with one run for each row of rates.csv.
#
#     warrener submit sweep.yaml --param-file rates.csv --tag first-sweep
#     warrener runs --tag first-sweep
#     warrener runs --tag first-sweep --param rate=0.5
#
# If you add rows and submit again, only the new rows start runs.

workflow: sweep
params:
  rate: {type: number, min: 0, max: 1}
  steps: {type: integer, min: 1, max: 1000000, default: 100}

tasks:
  simulate:
    timeout: 5m
    shell: |
      awk -v rate={{ params.rate }} -v steps={{ params.steps }} 'BEGIN {
        x = 1
        for (i = 0; i < steps; i++) x -= rate * x / 10
        printf "{\"left\": %.6f}", x
      }' > "$WARRENER_OUTPUT"
