# Rules for `warrener serve autoscaler`: WARRENER_AUTOSCALER=examples/autoscaler.yaml
# Check them with `warrener workers autoscaler check examples/autoscaler.yaml`, look with `warrener workers autoscaler`.

pools:
  # Processes of this host: none while there is nothing to do, four when there is much.
  jobs:
    serves: job
    minimum: 0
    maximum: 4
    slots: 2              # of each worker
    clear_backlog_within: 30s     # the backlog should be gone by then
    max_wait: 20s     # or there is one worker more, whatever the run times say
    up_after: 2s
    down_after: 15s
    processes: {}

  # Containers of a service of docker compose that builds environments and stages data; one is always there.
  data:
    serves: [env, stage]
    minimum: 1
    maximum: 3
    slots: 4
    compose: {service: data, directory: /srv/warrener}

  # Functions of the user's own, wherever a command of the user's starts them; another one prints how many there are.
  images:
    serves: call.images
    maximum: 20
    slots: 8
    clear_backlog_within: 1m
    down_after: 10m
    command: {argv: [./scale-images, "{count}"], count: [./count-images]}
