workflow: seattle-weather
description: Plot the monthly temperatures and rain in Seattle, and write a short report.

params:
  first_year: 2012
  last_year: 2015
  source: https://files.pythonhosted.org/packages/e6/9f/ca52771fe972e0dcc5167fedb609940e01516066938ff2ee28b273ae4f29/vega_datasets-0.9.0-py3-none-any.whl
  destination: {type: string, default: "file:results", description: "The file: or sftp: URL that receives the results."}

defaults:
  timeout: 5m
  retry: {count: 2, delay: 5s}

tasks:
  # The table is in a zip file. A file: or sftp: URL works in the same way.
  stage-in:
    stage:
      - from: "{{ params.source }}"
        to: datasets.zip
        sha256: 3d7c63917be6ca9b154b565f4779a31fedce57b01b5b9d99d8a34a7608062a1d

  analyze:
    pip: [matplotlib==3.11.2, pandas==3.1.1]
    resources: {cpus: 1, memory: 500MiB}
    inputs: datasets.zip
    outputs: [out/seattle-weather.png, out/report.md]
    shell: python analyze.py {{ inputs }} {{ params.first_year }} {{ params.last_year }}

  stage-out:
    stage:
      - {from: out/, to: "{{ params.destination }}/{{ params.first_year }}-{{ params.last_year }}/"}
