# The containers around Warrener's services, with the stack's networks and secrets. docker-compose.yml includes this file,
# and its paths are relative to the root of the repository.

x-tool: &tool
  extends: {file: deploy/compose/base.yml, service: tool}

x-installation: &installation ${STACK_INSTALLATION:-./deploy/compose/installation.yaml}:/installation.yaml:ro

services:
  # Generates the secrets and exits. It is the only service with a `build` section, because Compose would otherwise build
  # the same image many times in parallel.
  init:
    <<: *tool
    pull_policy: build
    build:
      context: .
      dockerfile: services/Dockerfile
      args:
        BASE: ${STACK_BASE:-python:3.15-slim-bookworm}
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

  # Prints emails to its log instead of delivering them. It gets none if the installation file names a real mail server.
  mail:
    <<: *tool
    entrypoint: [tini, "--", python, /opt/warrener/tools/mail_catcher.py]
    networks: [services]
    mem_limit: 128m
    pids_limit: 32
    volumes: ["secrets-mail:/run/secrets:ro"]
    healthcheck:
      test: [CMD, timeout, "4", bash, -c, "exec 3<>/dev/tcp/127.0.0.1/1025"]
    depends_on:
      init: {condition: service_completed_successfully}

  # Applies the installation file, and runs commands as the administrator: `docker compose exec cli warrener runs`.
  cli:
    <<: *tool
    hostname: cli
    entrypoint: [tini, "--", welcome]
    networks: [services]
    environment:
      XDG_CONFIG_HOME: /run/secrets
      WARRENER_PROFILE: stack
      WARRENER_GATEWAY: http://gateway:8080
      WARRENER_TRUST_NETWORK: "true"
      WARRENER_TOKEN_FILE: /run/secrets/token
      WARRENER_STATE: /tmp/state
      STACK_BROKER_PORT: ${STACK_BROKER_PORT:-15672}
      STACK_CONFIRM: ${STACK_CONFIRM:-}
    working_dir: /examples
    volumes: [*installation, "./examples:/examples:ro", "secrets-cli:/run/secrets:ro"]
    healthcheck:
      test: [CMD, test, -e, /tmp/healthy]
    depends_on: # It starts last, so that its message ends the log.
      gateway: {condition: service_healthy}
      gossip: {condition: service_healthy}
      env-setup: {condition: service_healthy}
      data-staging: {condition: service_healthy}
      job-submission: {condition: service_healthy}

  # Submits runs over AMQP and checks their results. It mounts the site volume, where the jobs record each start.
  orchestrator:
    <<: *tool
    profiles: [orchestrator]
    restart: "no"
    entrypoint: [tini, "--", python, -m, scripts.orchestrator, --shared-dir, /site]
    networks: [services]
    environment:
      WARRENER_KEYS: /run/secrets
      WARRENER_TRUST_NETWORK: "true"
      WARRENER_BROKER_FILE: /run/secrets/broker-orchestrator
      PYTHONPATH: /opt/warrener/tools
    volumes: ["site:/site", "secrets-orchestrator:/run/secrets:ro"]
    healthcheck: {disable: true}

  # Makes a backup every day, and is unhealthy while that fails. For another: `docker compose exec backup backups.py now`.
  backup:
    <<: *tool
    entrypoint: [tini, "--", backups.py, daily]
    networks: [storage]
    environment: &backup-settings
      WARRENER_STORE_FILE: /run/secrets/store
      WARRENER_TRUST_NETWORK: "true"
      WARRENER_STATE: /tmp/state
      WARRENER_CONTENT_DIR: /var/lib/warrener/contents
    volumes:
      - ${STACK_BACKUPS:-backups}:/backups
      - gateway:/var/lib/warrener:ro
      - site:/site:ro
      - secrets-backup:/run/secrets:ro
    healthcheck:
      test: [CMD, test, -e, /tmp/healthy]
    depends_on:
      gateway: {condition: service_healthy} # It has created the tables.

  # While the stack is down: `docker compose run --rm restore NAME`.
  restore:
    <<: *tool
    profiles: [restore]
    restart: "no"
    user: "0:0"
    cap_add: [CHOWN, DAC_OVERRIDE, SETGID, SETUID]
    entrypoint: [tini, "--", backups.py, restore]
    networks: [storage]
    environment: {<<: *backup-settings, TMPDIR: /scratch}
    volumes:
      - ${STACK_BACKUPS:-backups}:/backups:ro
      - gateway:/var/lib/warrener
      - site:/site
      - /scratch # The database's SQL does not fit in /tmp.
      - secrets-backup:/run/secrets:ro
      - secrets-init:/secrets/init
    healthcheck: {disable: true}
    depends_on:
      database: {condition: service_healthy}

networks:
  services: # RabbitMQ and all Warrener services. It has outside access, for downloading packages and data.
  storage: # PostgreSQL and the services that use it. Workers have no access.
    internal: true

volumes:
  backups: # Unless STACK_BACKUPS names a directory.
  gateway: # Uploads, the code of deployed workflows, and published results.
  gossip:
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
