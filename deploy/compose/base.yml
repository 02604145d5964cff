# What the services of docker-compose.yml and tools.yml inherit: hardening, limits, health checks, networks and secrets.
# Each service mounts only its own secrets, which `init` writes into a separate volume.

x-hardened: &hardened
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  cpus: ${STACK_CPUS:-1} # Docker rejects more CPUs than the host has.
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

x-healthcheck: &healthcheck
  interval: 15s # Each check starts several processes, in every container.
  timeout: 10s # Starting the check's process can be slow on a busy host.
  retries: 3
  start_period: 300s

x-server: &server
  <<: *hardened
  attach: false # `docker compose up` does not show its log, but `docker compose logs` does.
  cap_add: [CHOWN, DAC_OVERRIDE, FOWNER, SETGID, SETUID] # It starts as root to chown its data directory.
  stop_grace_period: 60s
  mem_limit: 1g

x-warrener: &warrener
  <<: *hardened
  image: warrener-stack:0.4.0
  pull_policy: never # `init` builds it.
  stop_grace_period: 40s # Must be longer than WARRENER_STOP_TIMEOUT.
  read_only: true
  mem_limit: 512m
  pids_limit: 128
  tmpfs: ["/tmp:mode=1777,size=64m"]
  healthcheck: {<<: *healthcheck, test: [CMD, healthcheck]}

x-settings: &settings
  WARRENER_KEYS: /run/secrets
  WARRENER_TRUST_NETWORK: "true" # The container networks never leave this machine, so they have no TLS.
  WARRENER_HEALTH: http://0.0.0.0:9464 # It also serves /metrics. The port is not published.

# The database, and the settings of the installation file, which `init` writes into a warrener.toml.
x-configured: &configured
  WARRENER_STORE_FILE: /run/secrets/store
  XDG_CONFIG_HOME: /run/secrets
  WARRENER_PROFILE: stack

# The name `warrener-serf` resolves to every container with a Serf agent, so an agent finds the pool whichever are running.
# Likewise, deploy/monitoring/prometheus.yml finds all Warrener services by the name `warrener-metrics`.
x-agent: &agent
  WARRENER_AGENT: 0.0.0.0
  WARRENER_SEEDS: warrener-serf

services:
  broker:
    <<: *server
    hostname: broker # RabbitMQ names its data directory after the host name.
    pids_limit: 512
    networks: [services]
    environment:
      RABBITMQ_CONFIG_FILE: /run/secrets/rabbitmq.conf
    volumes: ["secrets-broker:/run/secrets:ro"]
    healthcheck:
      <<: *healthcheck
      # RabbitMQ opens this port last. rabbitmq-diagnostics would start an Erlang VM for every check.
      test: [CMD, timeout, "4", bash, -c, "exec 3<>/dev/tcp/127.0.0.1/5672"]

  database:
    <<: *server
    pids_limit: 256
    shm_size: 128m
    networks: [storage]
    environment:
      POSTGRES_USER: warrener
      POSTGRES_DB: warrener
      POSTGRES_PASSWORD_FILE: /run/secrets/database-password
    volumes: ["secrets-database:/run/secrets:ro"]
    healthcheck:
      <<: *healthcheck
      # Check over TCP, because the Unix socket already answers while the database is being initialized.
      test: [CMD, pg_isready, -q, -h, 127.0.0.1, -U, warrener]

  # A replica takes its name from its container's host name. Its state directory, /var/lib/warrener, is an anonymous
  # volume, so no other replica shares it, and a restart keeps it.
  scheduler:
    <<: *warrener
    networks: {services: {aliases: [warrener-metrics]}, storage: {}}
    environment:
      <<: [*settings, *configured]
      WARRENER_BROKER_FILE: /run/secrets/broker-scheduler
    volumes: [/var/lib/warrener, "secrets-scheduler:/run/secrets:ro"]

  worker:
    <<: *warrener
    networks: {services: {aliases: [warrener-metrics, warrener-serf]}}
    # Jobs and environment builds need more memory and processes, and execute files in /tmp.
    mem_limit: &worker-memory ${STACK_WORKER_MEMORY:-1g}
    memswap_limit: *worker-memory
    pids_limit: 2560 # More than WARRENER_MAX_PROCESSES, so that the worker can start threads whatever its jobs do.
    cpu_shares: 256 # A quarter of what each server gets when all cores are busy.
    tmpfs: ["/tmp:exec,mode=1777,size=256m"]
    environment:
      <<: [*settings, *agent]
      WARRENER_BROKER_FILE: /run/secrets/broker-worker
      WARRENER_SITE: compose
      WARRENER_SITE_ROOT: /site
      WARRENER_GATEWAY: http://gateway:8080 # Workers get uploads from it, and send it the files that users download.
      WARRENER_SLOTS: ${STACK_SLOTS:-4}
      WARRENER_MAX_PROCESSES: 2048
      WARRENER_LOAD_THROTTLE: ${STACK_LOAD_THROTTLE:-true}
      UV_CACHE_DIR: /site/.cache/uv
      PIP_CACHE_DIR: /site/.cache/pip
    volumes: [/var/lib/warrener, "secrets-worker:/run/secrets:ro"]

  # The gateway has the published port, and the gossip service a fixed address. `container_name` makes Compose refuse to scale them.
  gateway:
    <<: *warrener
    container_name: ${COMPOSE_PROJECT_NAME}-gateway-1
    hostname: gateway
    networks: {services: {aliases: [warrener-metrics]}, storage: {}}
    environment:
      <<: [*settings, *configured]
      WARRENER_BROKER_FILE: /run/secrets/broker-gateway
      WARRENER_LISTEN: http://0.0.0.0:8080
      WARRENER_TOKEN_FILE: /run/secrets/token
    volumes: ["gateway:/var/lib/warrener", "secrets-gateway:/run/secrets:ro"]

  gossip:
    <<: *warrener
    container_name: ${COMPOSE_PROJECT_NAME}-gossip-1
    hostname: gossip
    networks: {services: {aliases: [warrener-metrics, warrener-serf, gossip.services]}, storage: {}}
    environment:
      <<: [*settings, *configured, *agent]
      WARRENER_BROKER_FILE: /run/secrets/broker-gossip
      WARRENER_AGENT_ADVERTISE: gossip.services # The other agents can reach only this network.
      WARRENER_MAIL_SECRET: ${STACK_MAIL_PASSWORD:+/run/secrets/mail-password}
      WARRENER_MAIL_CA: /run/secrets/mail-ca.crt
    volumes: ["gossip:/var/lib/warrener", "secrets-gossip:/run/secrets:ro"]

  tool: *warrener
