workflow: ingest
params:
  source: {type: string, description: "The directory below data/ whose granules are processed."}
publish: [slopes/]
tasks:
  slope:
    for_each: data/{{ params.source }}/{granule}.npy
    inputs: data/{{ params.source }}/{{ granule }}.npy
    outputs: slopes/{{ params.source }}/{{ granule }}.npy
    shell: python slope.py {{ inputs }} {{ outputs }}
