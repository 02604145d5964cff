workflow: dose-response
description: >-
  Fits a curve to the measurements of each compound, and reports its IC50.
  Upload the measurements as one CSV file for each compound, with the columns dose and response.

application:
  title: Dose-response curves
  params: [compounds, unit]
  attachments: Measurements
  attachments_required: true

params:
  compounds: {type: file, description: "A CSV file with the columns compound and file, which names the compound's measurements."}
  unit: {choices: [nM, µM, mM], default: nM, description: The unit of the doses.}

publish: [report.html, ic50.csv]

defaults:
  timeout: 5m

tasks:
  check:                        # One job for all rows, so that the user learns of all mistakes at once.
    for_each: {table: "{{ params.compounds }}", group_by: []}
    inputs: "{{ file }}"
    shell: python measurements.py {{ inputs }}

  fit:
    needs: [check]
    for_each: {table: "{{ params.compounds }}"}
    inputs: "{{ file }}"
    outputs: "fits/{{ compound }}.json"
    shell: python fit.py {{ compound }} {{ inputs }} > {{ outputs }}

  report:
    inputs: "fits/{{ compound }}.json"
    outputs: [report.html, ic50.csv]
    shell: python report.py {{ params.unit }} {{ inputs }}
