# Adds the site to docker-compose.yml: its database, its web processes and its worker. README.md has the commands.
# The paths are relative to the root of the repository.

x-image: &image
  image: warrener-django-lab
  pull_policy: never # `lab-migrate` builds it.

x-database: &database
  LAB_DATABASE_HOST: lab-database
  PGPASSWORD: ${LAB_DATABASE_PASSWORD:-}

services:
  # Warrener's own database is out of the workers' reach, so the site has another.
  lab-database:
    image: postgres:17.10
    restart: unless-stopped
    networks: [services]
    environment:
      POSTGRES_USER: lab
      POSTGRES_PASSWORD: ${LAB_DATABASE_PASSWORD:-} # PostgreSQL refuses an empty one.
    volumes: [lab-database:/var/lib/postgresql/data]
    healthcheck: {test: [CMD, pg_isready, -q, -h, 127.0.0.1, -U, lab], interval: 5s, start_period: 300s}

  lab-migrate:
    extends: {file: deploy/compose/base.yml, service: tool}
    <<: *image
    pull_policy: build
    build: examples/django-lab
    restart: "no"
    entrypoint: [tini, "--", python, manage.py, migrate]
    networks: [services]
    environment: *database
    healthcheck: {disable: true}
    depends_on:
      lab-database: {condition: service_healthy}

  lab-web:
    extends: {file: deploy/compose/base.yml, service: tool}
    <<: *image
    entrypoint: [tini, "--", gunicorn, --preload, --bind, "0.0.0.0:8000"]
    ports: ["127.0.0.1:${LAB_PORT:-8000}:8000"]
    networks: [services]
    environment:
      <<: *database
      WARRENER_GATEWAY: http://gateway:8080
      WARRENER_TOKEN: ${LAB_TOKEN:-} # Empty at first, because only a running stack can create the token.
      WARRENER_TRUST_NETWORK: "true"
      WARRENER_STATE: /tmp/state
    healthcheck:
      test: [CMD, timeout, "4", bash, -c, "exec 3<>/dev/tcp/127.0.0.1/8000"]
    depends_on:
      lab-migrate: {condition: service_completed_successfully}
      gateway: {condition: service_healthy}

  lab-worker:
    extends: {file: deploy/compose/base.yml, service: worker}
    <<: *image
    command: [serve, django]
    environment: *database
    volumes: [site:/site] # A workflow's values above 4 KiB pass through it.
    depends_on:
      lab-migrate: {condition: service_completed_successfully}
      scheduler: {condition: service_healthy}

volumes:
  lab-database:
