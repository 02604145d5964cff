# Autoscaling rules. To use them, start `warrener serve autoscaler` with WARRENER_AUTOSCALER=examples/autoscaler.yaml.
#
#     warrener workers autoscaler check examples/autoscaler.yaml     # validates this file
#     warrener workers autoscaler                                    # shows the current state of the groups

groups:
  # Job workers that run as processes on this host. The group scales from zero when idle to four under load.
  jobs:
    serves: job
    minimum: 0
    maximum: 4
    slots: 2                      # The number of slots per worker.
    clear_backlog_within: 30s     # Start enough workers to finish the backlog in this time.
    max_wait: 20s                 # Add a worker if a task waits longer than this, regardless of estimated run times.
    up_after: 2s
    down_after: 15s
    processes: {}

  # Containers of a Docker Compose service that build environments and stage data. At least one is always running.
  data:
    serves: [env, stage]
    minimum: 1
    maximum: 3
    slots: 4
    compose: {service: data, directory: /srv/warrener}

  # Workers for your own Python functions. One custom command sets the number of workers, and another prints it.
  images:
    serves: call.images
    maximum: 20
    slots: 8
    clear_backlog_within: 1m
    down_after: 10m
    command: {argv: [./scale-images, "{count}"], count: [./count-images]}
