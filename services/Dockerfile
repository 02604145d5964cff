# One image for all Warrener services. Build it from the repository root:
#   docker build -f services/Dockerfile -t warrener .
#
# BuildKit is not required. Python packages are checked against hashes. To pin the base image too, pass its digest:
#   --build-arg BASE=python:3.15-slim-bookworm@sha256:…
# Files get a fixed timestamp and bytecode contains none, so two builds from the same base have the same content.
ARG BASE=python:3.15-slim-bookworm
ARG POSTGRES=postgres:17.10

FROM ${BASE} AS build
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_NO_COMPILE=1 PIP_ROOT_USER_ACTION=ignore
COPY requirements/image.lock /build/requirements/
RUN python -m venv --without-pip /opt/warrener \
 && python -m pip --python /opt/warrener/bin/python install -q --no-deps --require-hashes -r /build/requirements/image.lock
COPY LICENSE README.md pyproject.toml /build/
COPY docs/warrener.1 /build/docs/
COPY common/ /build/common/
COPY services/ /build/services/
COPY plugins/ /build/plugins/
COPY deploy/compose/ /opt/warrener/tools/
COPY scripts/orchestrator/ /opt/warrener/tools/scripts/orchestrator/
# The build tools are removed after use. Bytecode is not checked against its source, because the image never changes.
RUN python -m pip --python /opt/warrener/bin/python install -q --no-deps --no-build-isolation --no-index /build \
 && python -m pip --python /opt/warrener/bin/python uninstall -q -y \
    hatchling editables pathspec pluggy trove-classifiers \
 && rm -f /opt/warrener/bin/uvx \
 && find /opt/warrener/lib -type d -name tests -prune -exec rm -r {} + \
 && chmod -R a+rX /opt/warrener/tools \
 && find /opt/warrener -name direct_url.json -delete \
 && /opt/warrener/bin/python -m compileall -q --invalidation-mode unchecked-hash /opt/warrener/lib \
 && /opt/warrener/bin/python -m warrener_plugins.kubernetes.runtime /opt/warrener/pod-runtime \
 && find /opt/warrener -exec touch --no-dereference --date=@0 {} +

# pg_dump must be as new as the server, and the base's distribution has an older one. These copies bring their own
# libraries and loader, so they work on any base.
FROM ${POSTGRES} AS postgresql
RUN mkdir -p /opt/postgresql/bin /opt/postgresql/lib && cd /opt/postgresql \
 && for name in pg_dump pg_restore psql; do \
      cp /usr/lib/postgresql/*/bin/$name lib/ \
      && ldd lib/$name | grep -o '/[^ ]*' | xargs cp -t lib \
      && printf '#!/bin/sh\nexec %s --library-path %s %s "$@"\n' $PWD/lib/ld*.so.* $PWD/lib $PWD/lib/$name > bin/$name \
      && chmod 755 bin/$name || exit 1; \
    done \
 && find . -exec touch --date=@0 {} +

FROM ${BASE}
# tini runs as PID 1. It forwards signals and reaps the orphaned processes of jobs.
RUN apt-get update -q \
 && apt-get install -q -y --no-install-recommends openssh-client serf tini \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /var/cache/debconf/* /var/cache/ldconfig/aux-cache \
    /var/log/apt /var/log/dpkg.log /var/log/alternatives.log \
 && groupadd --gid 10001 warrener \
 && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/warrener --shell /usr/sbin/nologin warrener \
 && install -d -o warrener -g warrener -m 700 /var/lib/warrener /site /data /backups
COPY --from=postgresql /opt/postgresql /opt/postgresql
COPY --from=build /opt/warrener /opt/warrener
ENV PATH=/opt/warrener/bin:/opt/warrener/tools:/opt/postgresql/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    HOME=/tmp LANG=C.UTF-8 PYTHONDONTWRITEBYTECODE=1 \
    WARRENER_STATE=/var/lib/warrener
USER 10001:10001
WORKDIR /var/lib/warrener
LABEL org.opencontainers.image.title="Warrener" org.opencontainers.image.licenses="Apache-2.0"
ENTRYPOINT ["tini", "--", "warrener"]
CMD ["--help"]
