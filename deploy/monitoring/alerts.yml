# Prometheus alert rules for Warrener. They expect one scrape job for each installation, whose name starts with `warrener`.
#
# One scheduler exports the gauges of the whole installation. The rules take their `max` over `last_over_time`, so that
# an alert neither restarts nor fires twice when another scheduler takes over.
groups:
  - name: warrener
    rules:
      - alert: WarrenerServiceDown
        expr: up{job=~"warrener.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The Warrener service at {{ $labels.instance }} does not respond.
          description: >-
            Run `warrener admin health` on its host, and read the service's log. If the service was removed on purpose,
            remove it from the scrape configuration.

      # This rule also fires if service discovery has dropped all targets of an installation that existed today.
      - alert: WarrenerNoScheduler
        expr: >-
          count by (job) (last_over_time(up{job=~"warrener.*"}[1d]))
          unless sum by (job) (warrener_scheduler_shards) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No scheduler is working, so no task starts.
          description: >-
            Start a scheduler, or read its log to see why it cannot reach the database. No run is lost in the meantime.

      - alert: WarrenerShardsWithoutLeader
        expr: >-
          max by (job) (last_over_time(warrener_shards[5m])) - (sum by (job) (warrener_scheduler_shards) > 0) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have no scheduler, so their runs do not advance."
          description: >-
            The other schedulers normally take over within seconds. Check that Prometheus scrapes every scheduler, then
            run `warrener admin doctor` and read the schedulers' logs.

      - alert: WarrenerDependencyDown
        expr: count by (job, dependency) (warrener_dependency_up == 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} services cannot use their dependency `{{ $labels.dependency }}`."
          description: >-
            Check RabbitMQ (`broker`), the database (`store`) or the Serf agent (`gossip`). `warrener admin health` shows
            the error. The services reconnect by themselves, so do not restart them.

      - alert: WarrenerSchedulerSlow
        expr: histogram_quantile(0.95, rate(warrener_scheduler_tick_duration_seconds_bucket[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The scheduler at {{ $labels.instance }} takes more than a second for many of its ticks.
          description: >-
            Every task is delayed. If the scheduler uses a whole core, start another one. Otherwise, check the load and
            the disk of the database.

      - alert: WarrenerQueueWithoutWorkers
        expr: >-
          max by (job, queue) (last_over_time(warrener_tasks{state="ready"}[2m])) > 0
          unless max by (job, queue) (last_over_time(warrener_workers{state="available"}[2m])) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Tasks are ready in the queue {{ $labels.queue }}, but it has no available worker.
          description: >-
            `warrener workers` shows which workers are drained, quarantined or silent. Start or resume one. If the name
            of the queue is a mistake, cancel the runs that use it.

      - alert: WarrenerTasksWaitingTooLong
        expr: max by (job, queue) (last_over_time(warrener_oldest_ready_task_age_seconds[2m])) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A task has been ready in the queue {{ $labels.queue }} for more than an hour.
          description: >-
            `warrener why RUN` says what a run waits for. Add workers if all slots are busy, or raise the limit that it
            names. If such waits are normal here, raise the threshold of this rule.

      - alert: WarrenerManyAttemptsFailing
        expr: >-
          sum by (job, queue) (increase(warrener_attempts_finished_total{outcome=~"failed|lost"}[15m])) >= 10
          and sum by (job, queue) (increase(warrener_attempts_finished_total{outcome=~"failed|lost"}[15m]))
          / sum by (job, queue) (increase(warrener_attempts_finished_total[15m])) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than a quarter of the attempts in the queue {{ $labels.queue }} fail or are lost.
          description: >-
            Find the cause in `warrener_attempt_failures_total`, and the host in `warrener_worker_attempts_total`. If one
            host is at fault, run `warrener pause host/HOST`.

      - alert: WarrenerDeadLetters
        expr: max by (job) (last_over_time(warrener_dead_letters[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages could not be processed."
          description: >-
            Run `warrener admin get dead-letters`. Fix the cause, and then replay or delete each message.

      - alert: WarrenerGatewayErrors
        expr: >-
          sum by (job) (rate(warrener_gateway_requests_total{status=~"5..|429"}[5m]))
          / sum by (job) (rate(warrener_gateway_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 5 % of the gateway's requests fail or are rejected because of overload.
          description: >-
            For status 503, check the database and the broker. For 429, add a gateway or a scheduler, or slow down the
            clients. For 500, read the gateway's log.

      - alert: WarrenerNotificationsFailing
        expr: >-
          sum by (job, channel) (increase(warrener_notification_sends_total{result!="sent"}[1h])) > 0
          unless sum by (job, channel) (increase(warrener_notification_sends_total{result="sent"}[1h])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Warrener cannot deliver its notifications by {{ $labels.channel }}.
          description: >-
            Run `warrener admin alerts test` to see the error, and `warrener admin alerts list --open` to see what you
            have missed.

      - alert: WarrenerAutoscalerFailing
        expr: max by (job, group) (warrener_autoscaler_group_error) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The autoscaler cannot start or stop the workers of the group {{ $labels.group }}.
          description: >-
            `warrener workers autoscaler` shows the error. Correct the group's command or its Compose service.
