# The site, on top of the image that the Compose stack builds. That image has Warrener, but not Django.
FROM warrener-stack:0.4.0
USER 0:0
RUN python -m pip install -q --no-cache-dir "django>=6.1,<7" "gunicorn>=27" "psycopg[binary]>=3.3"
USER 10001:10001
WORKDIR /app
COPY --chown=10001:10001 . .
ENV DJANGO_SETTINGS_MODULE=portal.settings
