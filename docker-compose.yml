# All Warrener services, with RabbitMQ, PostgreSQL and a mail catcher, on one machine.
#
#   scripts/stack up        Creates the secrets, builds the image, starts the containers and waits until they are healthy.
#
# Or use Compose directly (docker-compose 1.29, or docker compose v2):
#
#   scripts/stack keys      Creates the secrets in .warrener/stack. Run it once.
#   docker compose up
#   scripts/stack ui        Prints a link that logs a browser in to the web UI, which the gateway serves.
#
# Only the gateway's port is published, on 127.0.0.1:8080 (STACK_PORT). tests/chaos/compose/ports.yml also publishes the
# ports of RabbitMQ and PostgreSQL. Instances of the same service are separate Compose services instead of replicas, because
# each needs a stable name and its own state volume.

x-service: &service
  image: warrener-stack:0.1.0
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
    interval: 5s
    timeout: 10s # Starting the check's process can be slow on a busy host.
    retries: 6
    start_period: 60s
  tmpfs: ["/tmp:mode=1777,size=64m"]

x-settings: &settings
  WARRENER_KEYS: /run/secrets
  WARRENER_TRUST_NETWORK: "true" # The container networks never leave this machine, so they have no TLS.
  WARRENER_HEALTH: http://0.0.0.0:9464 # It also serves /metrics. The port is not published.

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
  secrets: [broker-scheduler, store, submit.key, claims.key, dispatch.key, dispatch.pub]
  depends_on: &servers
    mail: {condition: service_started}
    broker: {condition: service_healthy}
    database: {condition: service_healthy}

x-worker: &worker
  <<: *service
  networks: {services: *scraped}
  secrets: [broker-worker, dispatch.pub, gossip.key]
  depends_on:
    mail: {condition: service_started}
    broker: {condition: service_healthy}
  # Jobs and environment builds need more memory and processes, and execute files in /tmp.
  mem_limit: 1g
  pids_limit: 1024
  tmpfs: ["/tmp:exec,mode=1777,size=256m"]

x-site: &site
  <<: [*settings, *agent]
  WARRENER_BROKER_FILE: /run/secrets/broker-worker
  WARRENER_SITE: compose
  WARRENER_SITE_ROOT: /site
  WARRENER_GATEWAY: http://gateway:8080 # Workers download code packages from here.
  WARRENER_SLOTS: ${STACK_SLOTS:-4}
  WARRENER_LOAD_THROTTLE: ${STACK_LOAD_THROTTLE:-true}
  UV_CACHE_DIR: /site/.cache/uv
  PIP_CACHE_DIR: /site/.cache/pip

services:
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
    secrets:
      - broker-definitions.json
      - source: broker.conf
        target: /etc/rabbitmq/conf.d/90-warrener.conf
    volumes: ["broker:/var/lib/rabbitmq"]
    healthcheck:
      # RabbitMQ opens this port last. rabbitmq-diagnostics would start an Erlang VM for every check.
      test: [CMD, timeout, "4", bash, -c, "exec 3<>/dev/tcp/127.0.0.1/5672"]
      interval: 5s
      timeout: 5s
      retries: 6
      start_period: 60s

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
    secrets: [database-password]
    environment:
      POSTGRES_USER: warrener
      POSTGRES_DB: warrener
      POSTGRES_PASSWORD_FILE: /run/secrets/database-password
    volumes: ["database:/var/lib/postgresql/data"]
    healthcheck:
      # Check over TCP, because the Unix socket already answers while the database is being initialized.
      test: [CMD, pg_isready, -q, -h, 127.0.0.1, -U, warrener]
      interval: 5s
      timeout: 5s
      retries: 6
      start_period: 60s

  # Stores all emails instead of delivering them; `scripts/stack mail` prints them. The Warrener services depend on it because
  # it builds their image. If each of them had a `build` section, Compose would build the same image many times in parallel.
  mail:
    <<: *service
    build:
      context: .
      dockerfile: services/Dockerfile
      args:
        BASE: ${STACK_BASE:-python:3.11-slim-bookworm}
    hostname: mail
    entrypoint: [tini, "--", python, /opt/warrener/tools/mail_catcher.py, /mail]
    secrets: [mail.crt, mail.pem]
    networks: [services]
    mem_limit: 128m
    pids_limit: 32
    volumes: ["mail:/mail"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, timeout, "4", bash, -c, "exec 3<>/dev/tcp/127.0.0.1/1025"]

  # ── Schedulers, gateway and gossip service ──────────────────────────────────────────────────────────────────────────

  scheduler-1:
    <<: *scheduler
    hostname: scheduler-1
    environment: &scheduler-settings
      <<: *settings
      WARRENER_BROKER_FILE: /run/secrets/broker-scheduler
      WARRENER_STORE_FILE: /run/secrets/store
    volumes: ["scheduler-1:/var/lib/warrener"]

  scheduler-2:
    <<: *scheduler
    hostname: scheduler-2
    environment: *scheduler-settings
    volumes: ["scheduler-2:/var/lib/warrener"]

  gateway:
    <<: *service
    hostname: gateway
    command: [serve, gateway]
    networks: {services: *scraped, storage: {}}
    ports: ["127.0.0.1:${STACK_PORT:-8080}:8080"]
    secrets: [broker-gateway, store, token]
    environment:
      <<: *settings
      WARRENER_STORE_FILE: /run/secrets/store
      WARRENER_BROKER_FILE: /run/secrets/broker-gateway
      WARRENER_LISTEN: http://0.0.0.0:8080
      WARRENER_TOKEN_FILE: /run/secrets/token
      WARRENER_PUBLIC_URL: &public-url http://127.0.0.1:${STACK_PORT:-8080}
    volumes: ["gateway:/var/lib/warrener"]
    depends_on: *servers

  gossip:
    <<: *service
    hostname: gossip
    command: [serve, gossip]
    networks: {services: {aliases: [gossip.services, warrener-metrics]}, storage: {}}
    secrets: [broker-gossip, store, gossip.key, mail.crt, dispatch.key, dispatch.pub]
    environment:
      <<: [*settings, *agent]
      WARRENER_BROKER_FILE: /run/secrets/broker-gossip
      WARRENER_AGENT_ADVERTISE: gossip.services # The other agents can reach only this network.
      WARRENER_MAIL_SERVERS: smtp://mail:1025
      WARRENER_MAIL_CA: /run/secrets/mail.crt
      WARRENER_PUBLIC_URL: *public-url # Emails link to the web UI.
      WARRENER_MAIL_FROM: warrener@stack.example
      WARRENER_MAIL_TO: ${STACK_MAIL_TO:-admin@stack.example}
      WARRENER_STORE_FILE: /run/secrets/store
    volumes: ["gossip:/var/lib/warrener"]
    depends_on: *servers

  # ── Workers. They belong to one site and share its volume. ──────────────────────────────────────────────────────────

  env-setup-1:
    <<: *worker
    hostname: env-setup-1
    command: [serve, env_setup]
    environment: {<<: *site, WARRENER_WORKER: env-1}
    volumes: ["site:/site", "env-setup-1:/var/lib/warrener"]

  env-setup-2:
    <<: *worker
    hostname: env-setup-2
    command: [serve, env_setup]
    environment: {<<: *site, WARRENER_WORKER: env-2}
    volumes: ["site:/site", "env-setup-2:/var/lib/warrener"]

  data-staging-1:
    <<: *worker
    hostname: data-staging-1
    command: [serve, data_staging]
    environment: &staging {<<: *site, WARRENER_WORKER: stage-1, WARRENER_STAGE_ROOTS: /data}
    volumes: ["site:/site", "data:/data", "data-staging-1:/var/lib/warrener"]

  data-staging-2:
    <<: *worker
    hostname: data-staging-2
    command: [serve, data_staging]
    environment: {<<: *staging, WARRENER_WORKER: stage-2}
    volumes: ["site:/site", "data:/data", "data-staging-2:/var/lib/warrener"]

  job-submission-1:
    <<: *worker
    hostname: job-submission-1
    command: [serve, job_submission]
    environment: {<<: *site, WARRENER_WORKER: job-1}
    volumes: ["site:/site", "job-submission-1:/var/lib/warrener"]

  job-submission-2:
    <<: *worker
    hostname: job-submission-2
    command: [serve, job_submission]
    environment: {<<: *site, WARRENER_WORKER: job-2}
    volumes: ["site:/site", "job-submission-2:/var/lib/warrener"]

  # ── Used only by `scripts/stack test` ───────────────────────────────────────────────────────────────────────────────

  # Submits runs over AMQP and checks their results. It mounts the site volume, where the jobs record each start.
  orchestrator:
    <<: *service
    profiles: [test]
    restart: "no"
    entrypoint: [tini, "--", python, -m, tests.chaos.mock_orchestrator]
    networks: [services]
    secrets: [broker-orchestrator, submit.key]
    environment:
      <<: *settings
      WARRENER_BROKER_FILE: /run/secrets/broker-orchestrator
      PYTHONPATH: /checkout
    volumes: ["./tests:/checkout/tests:ro", "site:/site", "data:/data"]
    healthcheck: {disable: true}

networks:
  services: # RabbitMQ and all Warrener services. It has outside access, for downloading packages and data.
  storage: # PostgreSQL and the services that use it. Workers have no access.
    internal: true

volumes:
  broker:
  database:
  mail:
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

# Created by `scripts/stack keys`. Only its owner can read the directory.
secrets:
  broker-scheduler: {file: ./.warrener/stack/broker-scheduler}
  broker-gateway: {file: ./.warrener/stack/broker-gateway}
  broker-gossip: {file: ./.warrener/stack/broker-gossip}
  broker-worker: {file: ./.warrener/stack/broker-worker}
  broker-orchestrator: {file: ./.warrener/stack/broker-orchestrator}
  broker-definitions.json: {file: ./.warrener/stack/broker-definitions.json}
  broker.conf: {file: ./.warrener/stack/broker.conf}
  store: {file: ./.warrener/stack/store}
  database-password: {file: ./.warrener/stack/database-password}
  token: {file: ./.warrener/stack/token}
  submit.key: {file: ./.warrener/stack/submit.key}
  claims.key: {file: ./.warrener/stack/claims.key}
  dispatch.key: {file: ./.warrener/stack/dispatch.key}
  dispatch.pub: {file: ./.warrener/stack/dispatch.pub}
  gossip.key: {file: ./.warrener/stack/gossip.key}
  mail.crt: {file: ./.warrener/stack/mail.crt}
  mail.pem: {file: ./.warrener/stack/mail.pem}
