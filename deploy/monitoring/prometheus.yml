# A Prometheus configuration for the Docker Compose stack. docs/operating/metrics.md shows how to start Prometheus with it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The alert rules expect the job's name to start with `warrener`. Use one job for each installation.
  - job_name: warrener
    # Every Warrener container has the network alias `warrener-metrics`, so this name resolves to all of them,
    # including containers that are added later or started by the autoscaler.
    dns_sd_configs:
      - names: [warrener-metrics]
        type: A
        port: 9464
        refresh_interval: 15s
