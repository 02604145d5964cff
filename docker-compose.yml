# The whole of Warrener on one machine. It needs Docker Compose 2.26 or newer.
#
#   docker compose up                                Builds the image, generates the secrets and starts everything.
#   docker compose exec cli warrener ui              Prints a link that logs a browser in to the web UI.
#   docker compose run --rm orchestrator             Runs the mock orchestrator.
#   docker compose scale job-submission=5            Adds workers, or drains them.
#
# deploy/compose/installation.yaml names the projects, the retention and the mail server. .env.example lists the rest.
# Each service extends one in deploy/compose/base.yml, which has its secrets, limits and health check.

include: # The generator of the secrets, the mail catcher, the backups, the CLI and the mock orchestrator.
  - {path: deploy/compose/tools.yml, project_directory: .}

services:
  broker:
    extends: {file: deploy/compose/base.yml, service: broker}
    image: rabbitmq:4.3-management
    ports: ["127.0.0.1:${STACK_BROKER_PORT:-15672}:15672"] # For the login: docker compose exec broker cat /run/secrets/login
    volumes: [broker:/var/lib/rabbitmq]
    depends_on: &after-init
      init: {condition: service_completed_successfully}

  database:
    extends: {file: deploy/compose/base.yml, service: database}
    image: postgres:17.10
    volumes: [database:/var/lib/postgresql/data]
    depends_on: *after-init

  # Decides which tasks run. The replicas share the runs, and take over from each other.
  scheduler:
    extends: {file: deploy/compose/base.yml, service: scheduler}
    command: [serve, scheduler]
    deploy: {replicas: 2}
    depends_on: &after-servers
      broker: {condition: service_healthy}
      database: {condition: service_healthy}

  # Serves the REST API and the web UI.
  gateway:
    extends: {file: deploy/compose/base.yml, service: gateway}
    command: [serve, gateway]
    ports: ["127.0.0.1:${STACK_PORT:-8080}:8080"]
    depends_on: *after-servers

  # Tells the schedulers what Serf knows about the workers, and sends the alerts.
  gossip:
    extends: {file: deploy/compose/base.yml, service: gossip}
    command: [serve, gossip]
    depends_on: &after-scheduler
      scheduler: {condition: service_healthy}

  # The workers build environments, transfer files and run jobs. Each replica has its own Serf agent.
  env-setup:
    extends: {file: deploy/compose/base.yml, service: worker}
    command: [serve, env_setup]
    deploy: {replicas: 2}
    volumes: [site:/site]
    depends_on: *after-scheduler

  data-staging:
    extends: {file: deploy/compose/base.yml, service: worker}
    command: [serve, data_staging]
    deploy: {replicas: 2}
    environment: {WARRENER_STAGE_ROOTS: /data}
    volumes: [site:/site, data:/data]
    depends_on: *after-scheduler

  job-submission:
    extends: {file: deploy/compose/base.yml, service: worker}
    command: [serve, job_submission]
    deploy: {replicas: 2}
    volumes: [site:/site]
    depends_on: *after-scheduler

volumes:
  broker:
  database:
  site: # What the workers share: environments, run directories and stored files.
  data: # Workflows refer to it as `file:///data/...`. Fill it with `docker compose cp`.
