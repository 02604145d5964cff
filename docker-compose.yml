# The stack: every program of Warrener, and the servers that they need, on one machine.
#
#   scripts/stack up        makes the secrets, builds, starts, waits, and says what to type next
#
# or, with any Compose that knows this format (docker-compose 1.29, docker compose v2):
#
#   scripts/stack keys      once: the secrets, in .warrener/stack
#   docker compose up
#
# Only the gateway is published, on 127.0.0.1:8080 (STACK_PORT); tests/chaos/compose/ports.yml also opens the broker and its
# management. Programs that are alike are services of their own, as each keeps its name, its files and its jobs.

x-program: &program
  image: warrener-stack:0.1.0
  restart: unless-stopped
  stop_grace_period: 30s # more than WARRENER_STOP_TIMEOUT
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  mem_limit: 512m
  cpus: ${STACK_CPUS:-1} # more than a host has is refused
  pids_limit: 128
  logging: &logging
    driver: json-file
    options: {max-size: 10m, max-file: "3"}
  healthcheck: &healthy
    test: [CMD, healthy]
    interval: 5s
    timeout: 10s # on a busy host to begin a process takes longest
    retries: 6
    start_period: 60s
  tmpfs: ["/tmp:mode=1777,size=64m"]

x-settings: &settings
  WARRENER_BROKER_FILE: /run/secrets/broker
  WARRENER_KEYS: /run/secrets
  WARRENER_HEALTH: unix:/tmp/health.sock

# A host's Serf agent runs within its program, and gossips on the network `inside`.
x-agent: &agent
  WARRENER_AGENT: 0.0.0.0
  WARRENER_SEEDS: gossip,job-submission-1

x-scheduler: &scheduler
  <<: *program
  command: [serve, scheduler]
  networks: [inside, records]
  secrets: [broker, store, submit.key, claims.key, orders.key, orders.pub]
  depends_on: &servers
    mail: {condition: service_started}
    broker: {condition: service_healthy}
    database: {condition: service_healthy}

x-worker: &worker
  <<: *program
  networks: [inside]
  secrets: [broker, orders.pub, gossip.key]
  depends_on:
    mail: {condition: service_started}
    broker: {condition: service_healthy}
  # What is built and run here needs room, and programs in /tmp.
  mem_limit: 1g
  pids_limit: 1024
  tmpfs: ["/tmp:exec,mode=1777,size=256m"]

x-site: &site
  <<: [*settings, *agent]
  WARRENER_SITE: meadow
  WARRENER_SITE_ROOT: /site
  WARRENER_GATEWAY: http://gateway:8080 # for the code of jobs
  WARRENER_SLOTS: ${STACK_SLOTS:-4}
  WARRENER_HONOUR_LOAD: ${STACK_HONOUR_LOAD:-true}
  UV_CACHE_DIR: /site/.cache/uv
  PIP_CACHE_DIR: /site/.cache/pip

services:
  # ── servers ───────────────────────────────────────────────────────────────────────────────────────────────────────

  broker:
    image: rabbitmq:4-management
    hostname: broker # its data lies below this name
    restart: unless-stopped
    stop_grace_period: 30s
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER, SETGID, SETUID] # it begins as root, to own its folder
    security_opt: ["no-new-privileges:true"]
    mem_limit: 1g
    cpus: ${STACK_CPUS:-1} # more than a host has is refused
    pids_limit: 512
    logging: *logging
    networks: [inside]
    secrets:
      - source: broker.conf
        target: /etc/rabbitmq/conf.d/90-warrener.conf
    volumes: ["broker:/var/lib/rabbitmq"]
    healthcheck:
      # The port opens last. Asking with rabbitmq-diagnostics would start another Erlang machine each time.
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
    cpus: ${STACK_CPUS:-1} # more than a host has is refused
    pids_limit: 256
    shm_size: 128m
    logging: *logging
    networks: [records]
    secrets: [database-password]
    environment:
      POSTGRES_USER: warrener
      POSTGRES_DB: warrener
      POSTGRES_PASSWORD_FILE: /run/secrets/database-password
    volumes: ["database:/var/lib/postgresql/data"]
    healthcheck:
      # Over TCP: the socket answers while the database is still being made.
      test: [CMD, pg_isready, -q, -h, 127.0.0.1, -U, warrener]
      interval: 5s
      timeout: 5s
      retries: 6
      start_period: 60s

  # Takes every mail of the stack and delivers none; `scripts/stack mail` shows them. All programs depend on it, because it
  # builds the image: told to build by every service, Compose would do it as many times, all at once.
  mail:
    <<: *program
    build:
      context: .
      dockerfile: services/Dockerfile
      args:
        BASE: ${STACK_BASE:-python:3.11-slim-bookworm}
    hostname: mail
    entrypoint: [tini, "--", python, /opt/warrener/inside/mail_catcher.py, /mail]
    secrets: [mail.crt, mail.pem]
    networks: [inside]
    mem_limit: 128m
    pids_limit: 32
    volumes: ["mail:/mail"]
    healthcheck:
      <<: *healthy
      test: [CMD, timeout, "4", bash, -c, "exec 3<>/dev/tcp/127.0.0.1/1025"]

  # ── what decides ──────────────────────────────────────────────────────────────────────────────────────────────────

  scheduler-1:
    <<: *scheduler
    hostname: scheduler-1
    environment: &deciding
      <<: *settings
      WARRENER_STORE_FILE: /run/secrets/store
    volumes: ["scheduler-1:/var/lib/warrener"]

  scheduler-2:
    <<: *scheduler
    hostname: scheduler-2
    environment: *deciding
    volumes: ["scheduler-2:/var/lib/warrener"]

  gateway:
    <<: *program
    hostname: gateway
    command: [serve, gateway]
    networks: [inside, records]
    ports: ["127.0.0.1:${STACK_PORT:-8080}:8080"]
    secrets: [broker, store, token]
    environment:
      <<: *settings
      WARRENER_STORE_FILE: /run/secrets/store
      WARRENER_LISTEN: http://0.0.0.0:8080
      WARRENER_TRUST_NETWORK: "true" # of containers; on the host it is on the loopback only
      WARRENER_TOKEN_FILE: /run/secrets/token
    volumes: ["gateway:/var/lib/warrener"]
    depends_on: *servers

  gossip:
    <<: *program
    hostname: gossip
    command: [serve, gossip]
    networks: {inside: {aliases: [gossip.inside]}, records: {}}
    secrets: [broker, store, gossip.key, mail.crt, orders.key, orders.pub]
    environment:
      <<: [*settings, *agent]
      WARRENER_AGENT_ADVERTISE: gossip.inside # of its two addresses, the one that the other agents reach
      WARRENER_MAIL_SERVERS: smtp://mail:1025
      WARRENER_MAIL_CA: /run/secrets/mail.crt
      WARRENER_MAIL_FROM: warrener@stack.example
      WARRENER_MAIL_TO: ${STACK_MAIL_TO:-admin@stack.example}
      WARRENER_STORE_FILE: /run/secrets/store
    volumes: ["gossip:/var/lib/warrener"]
    depends_on: *servers

  # ── what works: the site `meadow`, whose workers share a volume ───────────────────────────────────────────────────

  env-setup-1:
    <<: *worker
    hostname: env-setup-1
    command: [serve, env_setup]
    environment: {<<: *site, WARRENER_WORKER: env-1}
    volumes: ["meadow:/site", "env-setup-1:/var/lib/warrener"]

  env-setup-2:
    <<: *worker
    hostname: env-setup-2
    command: [serve, env_setup]
    environment: {<<: *site, WARRENER_WORKER: env-2}
    volumes: ["meadow:/site", "env-setup-2:/var/lib/warrener"]

  data-staging-1:
    <<: *worker
    hostname: data-staging-1
    command: [serve, data_staging]
    environment: &staging {<<: *site, WARRENER_WORKER: stage-1, WARRENER_STAGE_ROOTS: /data}
    volumes: ["meadow:/site", "data:/data", "data-staging-1:/var/lib/warrener"]

  data-staging-2:
    <<: *worker
    hostname: data-staging-2
    command: [serve, data_staging]
    environment: {<<: *staging, WARRENER_WORKER: stage-2}
    volumes: ["meadow:/site", "data:/data", "data-staging-2:/var/lib/warrener"]

  job-submission-1:
    <<: *worker
    hostname: job-submission-1
    command: [serve, job_submission]
    environment: {<<: *site, WARRENER_WORKER: job-1}
    volumes: ["meadow:/site", "job-submission-1:/var/lib/warrener"]

  job-submission-2:
    <<: *worker
    hostname: job-submission-2
    command: [serve, job_submission]
    environment: {<<: *site, WARRENER_WORKER: job-2}
    volumes: ["meadow:/site", "job-submission-2:/var/lib/warrener"]

  # ── for `scripts/stack test` only ─────────────────────────────────────────────────────────────────────────────────

  # A client over AMQP that accounts for its runs. It sees the site, where jobs note that they were started.
  orchestrator:
    <<: *program
    profiles: [test]
    restart: "no"
    entrypoint: [tini, "--", python, -m, tests.chaos.mock_orchestrator]
    networks: [inside]
    secrets: [broker, submit.key]
    environment:
      <<: *settings
      PYTHONPATH: /proving
    volumes: ["./trials:/proving/trials:ro", "meadow:/site", "data:/data"]
    healthcheck: {disable: true}

networks:
  inside: # the broker, every program, and from here the world: environments and data come from somewhere
  records: # the database, and who may reach it: no worker
    internal: true

volumes:
  broker:
  database:
  mail:
  data: # what `file:///data/...` in a workflow means; fill it with `docker cp`
  meadow: # the site's folder: environments, runs, spools
  # What each program keeps for itself.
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

# Made by `scripts/stack keys`; the folder is for its owner alone.
secrets:
  broker: {file: ./.warrener/stack/broker}
  broker.conf: {file: ./.warrener/stack/broker.conf}
  store: {file: ./.warrener/stack/store}
  database-password: {file: ./.warrener/stack/database-password}
  token: {file: ./.warrener/stack/token}
  submit.key: {file: ./.warrener/stack/submit.key}
  claims.key: {file: ./.warrener/stack/claims.key}
  orders.key: {file: ./.warrener/stack/orders.key}
  orders.pub: {file: ./.warrener/stack/orders.pub}
  gossip.key: {file: ./.warrener/stack/gossip.key}
  mail.crt: {file: ./.warrener/stack/mail.crt}
  mail.pem: {file: ./.warrener/stack/mail.pem}
