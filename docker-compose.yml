# All Warrener services, with RabbitMQ, PostgreSQL and a mail catcher, on one machine.
#
#   docker compose up                       Builds the image, generates the secrets and starts everything.
#   docker compose exec cli warrener ui     Prints a link that logs a browser in to the web UI.
#   docker compose logs mail                Shows the captured mail.
#   docker compose run --rm orchestrator    Runs the mock orchestrator.
#
# deploy/compose/installation.yaml names the projects, the retention and the mail server. .env.example lists the rest.
#
# Only the gateway's port is published, on 127.0.0.1:8080 (STACK_PORT). deploy/compose/ports.yml also publishes the
# ports of RabbitMQ and PostgreSQL. Instances of the same service are separate Compose services instead of replicas, because
# each needs a stable name and its own state volume.

x-service: &service
  image: warrener-stack:0.2.0
  pull_policy: never # `init` builds it.
  restart: unless-stopped
  stop_grace_period: 30s # Must be longer than WARRENER_STOP_TIMEOUT.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  mem_limit: 512m
  cpus: ${STACK_CPUS:-1} # Docker rejects more CPUs than the host has.
  pids_limit: 128
  logging: &logging
    driver: json-file
    options: {max-size: 10m, max-file: "3"}
  healthcheck: &healthcheck
    test: [CMD, healthcheck]
    interval: 15s # Each check starts several processes, in every container.
    timeout: 10s # Starting the check's process can be slow on a busy host.
    retries: 3
    start_period: 300s
  tmpfs: ["/tmp:mode=1777,size=64m"]

x-settings: &settings
  WARRENER_KEYS: /run/secrets
  WARRENER_TRUST_NETWORK: "true" # The container networks never leave this machine, so they have no TLS.
  WARRENER_HEALTH: http://0.0.0.0:9464 # It also serves /metrics. The port is not published.

# The settings of the installation file, which `init` writes into a warrener.toml.
x-configured: &configured
  XDG_CONFIG_HOME: /run/secrets
  WARRENER_PROFILE: stack

x-installation: &installation ${STACK_INSTALLATION:-./deploy/compose/installation.yaml}:/installation.yaml:ro

# The name `warrener-metrics` resolves to all Warrener services, which is how deploy/monitoring/prometheus.yml finds them.
x-scraped: &scraped {aliases: [warrener-metrics]}

# These services start their own Serf agent, which gossips on the `services` network.
x-agent: &agent
  WARRENER_AGENT: 0.0.0.0
  WARRENER_SEEDS: gossip,job-submission-1

x-scheduler: &scheduler
  <<: *service
  command: [serve, scheduler]
  networks: {services: *scraped, storage: {}}
  depends_on: &servers
    broker: {condition: service_healthy}
    database: {condition: service_healthy}

x-worker: &worker
  <<: *service
  networks: {services: *scraped}
  depends_on:
    scheduler-1: {condition: service_healthy} # Workers would log warnings until a scheduler has declared their exchange.
  # Jobs and environment builds need more memory and processes, and execute files in /tmp.
  mem_limit: 1g
  pids_limit: 1024
  tmpfs: ["/tmp:exec,mode=1777,size=256m"]

x-site: &site
  <<: [*settings, *agent]
  WARRENER_BROKER_FILE: /run/secrets/broker-worker
  WARRENER_SITE: compose
  WARRENER_SITE_ROOT: /site
  WARRENER_GATEWAY: http://gateway:8080 # Workers download uploaded files from here.
  WARRENER_SLOTS: ${STACK_SLOTS:-4}
  WARRENER_LOAD_THROTTLE: ${STACK_LOAD_THROTTLE:-true}
  UV_CACHE_DIR: /site/.cache/uv
  PIP_CACHE_DIR: /site/.cache/pip

services:
  # Generates the secrets and exits. It is the only service with a `build` section, because Compose would otherwise build
  # the same image many times in parallel.
  init:
    <<: *service
    pull_policy: build
    build:
      context: .
      dockerfile: services/Dockerfile
      args:
        BASE: ${STACK_BASE:-python:3.11-slim-bookworm}
    restart: "no"
    user: "0:0" # New volumes belong to root.
    entrypoint: [tini, "--", python, /opt/warrener/tools/init_secrets.py]
    network_mode: none
    environment:
      STACK_PORT: ${STACK_PORT:-8080}
      STACK_MAIL_PASSWORD: ${STACK_MAIL_PASSWORD:-}
      STACK_MAIL_CA: ${STACK_MAIL_CA:-}
    volumes:
      - *installation
      - secrets-init:/secrets/init
      - secrets-broker:/secrets/broker
      - secrets-database:/secrets/database
      - secrets-mail:/secrets/mail
      - secrets-scheduler:/secrets/scheduler
      - secrets-gateway:/secrets/gateway
      - secrets-gossip:/secrets/gossip
      - secrets-worker:/secrets/worker
      - secrets-cli:/secrets/cli
      - secrets-orchestrator:/secrets/orchestrator
      - secrets-backup:/secrets/backup
    healthcheck: {disable: true}

  # ── Servers ─────────────────────────────────────────────────────────────────────────────────────────────────────────

  broker:
    image: rabbitmq:4-management
    hostname: broker # RabbitMQ names its data directory after the host name.
    restart: unless-stopped
    stop_grace_period: 30s
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER, SETGID, SETUID] # It starts as root to chown its data directory.
    security_opt: ["no-new-privileges:true"]
    mem_limit: 1g
    cpus: ${STACK_CPUS:-1} # Docker rejects more CPUs than the host has.
    pids_limit: 512
    logging: *logging
    networks: [services]
    depends_on: &init
      init: {condition: service_completed_successfully}
    environment:
      RABBITMQ_CONFIG_FILE: /run/secrets/rabbitmq.conf
    volumes: ["broker:/var/lib/rabbitmq", "secrets-broker:/run/secrets:ro"]
    healthcheck:
      # RabbitMQ opens this port last. rabbitmq-diagnostics would start an Erlang VM for every check.
      test: [CMD, timeout, "4", bash, -c, "exec 3<>/dev/tcp/127.0.0.1/5672"]
      interval: 15s
      timeout: 5s
      retries: 3
      start_period: 300s

  database:
    image: postgres:17
    hostname: database
    restart: unless-stopped
    stop_grace_period: 60s
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER, SETGID, SETUID]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 1g
    cpus: ${STACK_CPUS:-1} # Docker rejects more CPUs than the host has.
    pids_limit: 256
    shm_size: 128m
    logging: *logging
    networks: [storage]
    depends_on: *init
    environment:
      POSTGRES_USER: warrener
      POSTGRES_DB: warrener
      POSTGRES_PASSWORD_FILE: /run/secrets/database-password
    volumes: ["database:/var/lib/postgresql/data", "secrets-database:/run/secrets:ro"]
    healthcheck:
      # Check over TCP, because the Unix socket already answers while the database is being initialized.
      test: [CMD, pg_isready, -q, -h, 127.0.0.1, -U, warrener]
      interval: 15s
      timeout: 5s
      retries: 3
      start_period: 300s

  # Prints emails to its log instead of delivering them. It gets none if the installation file names a real mail server.
  mail:
    <<: *service
    hostname: mail
    entrypoint: [tini, "--", python, /opt/warrener/tools/mail_catcher.py]
    depends_on: *init
    networks: [services]
    mem_limit: 128m
    pids_limit: 32
    volumes: ["secrets-mail:/run/secrets:ro"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, timeout, "4", bash, -c, "exec 3<>/dev/tcp/127.0.0.1/1025"]

  # ── Schedulers, gateway and gossip service ──────────────────────────────────────────────────────────────────────────

  scheduler-1:
    <<: *scheduler
    hostname: scheduler-1
    environment: &scheduler-settings
      <<: [*settings, *configured]
      WARRENER_BROKER_FILE: /run/secrets/broker-scheduler
      WARRENER_STORE_FILE: /run/secrets/store
    volumes: ["scheduler-1:/var/lib/warrener", "secrets-scheduler:/run/secrets:ro"]

  scheduler-2:
    <<: *scheduler
    hostname: scheduler-2
    environment: *scheduler-settings
    volumes: ["scheduler-2:/var/lib/warrener", "secrets-scheduler:/run/secrets:ro"]

  gateway:
    <<: *service
    hostname: gateway
    command: [serve, gateway]
    networks: {services: *scraped, storage: {}}
    ports: ["127.0.0.1:${STACK_PORT:-8080}:8080"]
    environment:
      <<: [*settings, *configured]
      WARRENER_STORE_FILE: /run/secrets/store
      WARRENER_BROKER_FILE: /run/secrets/broker-gateway
      WARRENER_LISTEN: http://0.0.0.0:8080
      WARRENER_TOKEN_FILE: /run/secrets/token
    volumes: ["gateway:/var/lib/warrener", "secrets-gateway:/run/secrets:ro"]
    depends_on: *servers

  gossip:
    <<: *service
    hostname: gossip
    command: [serve, gossip]
    networks: {services: {aliases: [gossip.services, warrener-metrics]}, storage: {}}
    environment:
      <<: [*settings, *configured, *agent]
      WARRENER_BROKER_FILE: /run/secrets/broker-gossip
      WARRENER_AGENT_ADVERTISE: gossip.services # The other agents can reach only this network.
      WARRENER_MAIL_SECRET: ${STACK_MAIL_PASSWORD:+/run/secrets/mail-password}
      WARRENER_MAIL_CA: /run/secrets/mail-ca.crt
      WARRENER_STORE_FILE: /run/secrets/store
    volumes: ["gossip:/var/lib/warrener", "secrets-gossip:/run/secrets:ro"]
    depends_on: *servers

  # ── Workers. They belong to one site and share its volume. ──────────────────────────────────────────────────────────

  env-setup-1:
    <<: *worker
    hostname: env-setup-1
    command: [serve, env_setup]
    environment: {<<: *site, WARRENER_WORKER: env-1}
    volumes: ["site:/site", "env-setup-1:/var/lib/warrener", "secrets-worker:/run/secrets:ro"]

  env-setup-2:
    <<: *worker
    hostname: env-setup-2
    command: [serve, env_setup]
    environment: {<<: *site, WARRENER_WORKER: env-2}
    volumes: ["site:/site", "env-setup-2:/var/lib/warrener", "secrets-worker:/run/secrets:ro"]

  data-staging-1:
    <<: *worker
    hostname: data-staging-1
    command: [serve, data_staging]
    environment: &staging {<<: *site, WARRENER_WORKER: stage-1, WARRENER_STAGE_ROOTS: /data}
    volumes: ["site:/site", "data:/data", "data-staging-1:/var/lib/warrener", "secrets-worker:/run/secrets:ro"]

  data-staging-2:
    <<: *worker
    hostname: data-staging-2
    command: [serve, data_staging]
    environment: {<<: *staging, WARRENER_WORKER: stage-2}
    volumes: ["site:/site", "data:/data", "data-staging-2:/var/lib/warrener", "secrets-worker:/run/secrets:ro"]

  job-submission-1:
    <<: *worker
    hostname: job-submission-1
    command: [serve, job_submission]
    environment: {<<: *site, WARRENER_WORKER: job-1}
    volumes: ["site:/site", "job-submission-1:/var/lib/warrener", "secrets-worker:/run/secrets:ro"]

  job-submission-2:
    <<: *worker
    hostname: job-submission-2
    command: [serve, job_submission]
    environment: {<<: *site, WARRENER_WORKER: job-2}
    volumes: ["site:/site", "job-submission-2:/var/lib/warrener", "secrets-worker:/run/secrets:ro"]

  # ── Backups ─────────────────────────────────────────────────────────────────────────────────────────────────────────

  # Makes a backup every day, and is unhealthy while that fails. For another: `docker compose exec backup backups.py now`.
  backup:
    <<: *service
    hostname: backup
    entrypoint: [tini, "--", backups.py, daily]
    networks: [storage]
    environment: &backup-settings
      WARRENER_STORE_FILE: /run/secrets/store
      WARRENER_TRUST_NETWORK: "true"
      WARRENER_STATE: /tmp/state
    volumes:
      - ${STACK_BACKUPS:-backups}:/backups
      - site:/volumes/site:ro
      - scheduler-1:/volumes/scheduler-1:ro
      - scheduler-2:/volumes/scheduler-2:ro
      - secrets-backup:/run/secrets:ro
    healthcheck: {<<: *healthcheck, test: [CMD, test, -e, /tmp/healthy]}
    depends_on:
      gateway: {condition: service_healthy} # It has created the tables.

  # While the stack is down: `docker compose run --rm restore NAME`.
  restore:
    <<: *service
    profiles: [restore]
    restart: "no"
    user: "0:0"
    cap_add: [CHOWN, DAC_OVERRIDE, SETGID, SETUID]
    entrypoint: [tini, "--", backups.py, restore]
    networks: [storage]
    environment: {<<: *backup-settings, TMPDIR: /volumes/scheduler-1} # The database's SQL does not fit in /tmp.
    volumes:
      - ${STACK_BACKUPS:-backups}:/backups:ro
      - site:/volumes/site
      - scheduler-1:/volumes/scheduler-1
      - scheduler-2:/volumes/scheduler-2
      - secrets-backup:/run/secrets:ro
      - secrets-init:/secrets/init
    healthcheck: {disable: true}
    depends_on:
      database: {condition: service_healthy}

  # ── Clients ─────────────────────────────────────────────────────────────────────────────────────────────────────────

  # Applies the installation file, and runs commands as the administrator: `docker compose exec cli warrener runs`.
  cli:
    <<: *service
    hostname: cli
    entrypoint: [tini, "--", welcome]
    networks: [services]
    environment:
      <<: *configured
      WARRENER_GATEWAY: http://gateway:8080
      WARRENER_TRUST_NETWORK: "true"
      WARRENER_TOKEN_FILE: /run/secrets/token
      WARRENER_STATE: /tmp/state
    working_dir: /examples
    volumes: [*installation, "./examples:/examples:ro", "secrets-cli:/run/secrets:ro"]
    healthcheck: {<<: *healthcheck, test: [CMD, test, -e, /tmp/healthy]}
    depends_on: # It starts last, so that its message ends the log.
      gateway: {condition: service_healthy}
      gossip: {condition: service_healthy}
      env-setup-2: {condition: service_healthy}
      data-staging-2: {condition: service_healthy}
      job-submission-2: {condition: service_healthy}

  # Submits runs over AMQP and checks their results. It mounts the site volume, where the jobs record each start.
  orchestrator:
    <<: *service
    profiles: [orchestrator]
    restart: "no"
    entrypoint: [tini, "--", python, -m, scripts.orchestrator, --shared-dir, /site]
    networks: [services]
    environment:
      <<: *settings
      WARRENER_BROKER_FILE: /run/secrets/broker-orchestrator
      PYTHONPATH: /opt/warrener/tools
    volumes: ["site:/site", "secrets-orchestrator:/run/secrets:ro"]
    healthcheck: {disable: true}

networks:
  services: # RabbitMQ and all Warrener services. It has outside access, for downloading packages and data.
  storage: # PostgreSQL and the services that use it. Workers have no access.
    internal: true

volumes:
  backups: # Unless STACK_BACKUPS names a directory.
  broker:
  database:
  data: # Workflows refer to it as `file:///data/...`. Fill it with `docker cp`.
  site: # The site directory: environments, run directories and spools.
  # The state directory of each service.
  scheduler-1:
  scheduler-2:
  gateway:
  gossip:
  env-setup-1:
  env-setup-2:
  data-staging-1:
  data-staging-2:
  job-submission-1:
  job-submission-2:
  # The secrets of each kind of service. `secrets-init` has the originals, from which `init` restores the others.
  secrets-init:
  secrets-broker:
  secrets-database:
  secrets-mail:
  secrets-scheduler:
  secrets-gateway:
  secrets-gossip:
  secrets-worker:
  secrets-cli:
  secrets-orchestrator:
  secrets-backup:
