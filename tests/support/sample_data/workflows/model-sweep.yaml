workflow: model-sweep
description: Trains the land cover classifier with each combination of hyperparameters, and keeps the best model.
params:
  epochs: {type: integer, min: 1, default: 40}
tasks:
  train:
    for_each:
      matrix: {rate: [0.1, 0.03, 0.01, 0.003], layers: [2, 4, 8, 16]}
      key: "'lr' ~ item.rate ~ '-l' ~ item.layers"
      tolerate: 10%
    call:
      function: training.train
      args: {rate: "{{ item.rate }}", layers: "{{ item.layers }}", epochs: "{{ params.epochs }}"}
  choose:
    call: {function: training.choose, args: {results: "{{ tasks.train.output }}"}}
    produces: [models/land-cover]
