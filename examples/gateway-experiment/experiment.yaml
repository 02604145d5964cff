workflow: seattle-weather
description: Plot the monthly temperatures and rain in Seattle, and write a short report.

params:
  first_year: 2012
  last_year: 2015
  destination: {type: string, default: "file:results", description: "The file: or sftp: URL that receives the results."}

defaults:
  timeout: 5m
  retry: {count: 2, delay: 5s}

tasks:
  environment:
    env:
      requirements: [matplotlib==3.11.2, pandas==3.1.1, vega-datasets==0.9.0]

  # The table comes with one of the packages. An https: or sftp: URL works in the same way.
  stage-in:
    stage:
      - from: "file:{{ tasks.environment.output.site_packages }}/vega_datasets/_data/seattle-weather.csv"
        to: weather.csv
        sha256: 62f0609f787158128aa2bd102967173a4953122dd4f872bf1d502cae1037df0b

  analyze:
    environment: environment
    resources: {cpus: 1, memory: 500MiB}
    inputs: weather.csv
    outputs: [out/seattle-weather.png, out/report.md]
    shell: python analyze.py {{ inputs }} {{ params.first_year }} {{ params.last_year }}

  stage-out:
    stage:
      - {from: out/, to: "{{ params.destination }}/{{ params.first_year }}-{{ params.last_year }}/"}
