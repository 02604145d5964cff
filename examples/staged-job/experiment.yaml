workflow: seattle-weather
description: Plot the monthly temperatures and rain in Seattle, and write a short report.

params:
  first_year: 2012
  last_year: 2015
  destination: {type: string, default: "file:results", description: "The file: or sftp: URL that receives the results."}

defaults:
  timeout: 5m
  retries: {count: 2, delay: 5s}

tasks:
  # The table comes with a Python package. A gateway would stage it from an upload, or from an https: or sftp: URL.
  dataset:
    environment: {pip: [vega-datasets==0.9.0], target: local}

  stage-in:
    stage:
      - from: "file:{{ tasks.dataset.output.path }}/{{ tasks.dataset.output.details.site_packages }}/vega_datasets/_data/seattle-weather.csv"
        to: weather.csv
        sha256: 62f0609f787158128aa2bd102967173a4953122dd4f872bf1d502cae1037df0b

  analyze:
    pip: [matplotlib==3.11.2, pandas==3.1.1]
    resources: {cpus: 1, memory: 500MiB}
    inputs: weather.csv
    outputs: [out/seattle-weather.png, out/report.md]
    shell: python analyze.py {{ inputs }} {{ params.first_year }} {{ params.last_year }}

  stage-out:
    stage:
      - {from: out/, to: "{{ params.destination }}/{{ params.first_year }}-{{ params.last_year }}/"}
