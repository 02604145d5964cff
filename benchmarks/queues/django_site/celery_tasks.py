"""The task for Celery, with stored results and the same durability as in `benchmarks.queues.celery_app`."""

import os

from celery import Celery

app = Celery("bench", broker=os.environ["BENCH_BROKER"], backend=os.environ["BENCH_RESULTS"])
app.conf.update(broker_transport_options={"confirm_publish": True}, task_acks_late=True)
app.conf.update(CELERY_DB_REUSE_MAX=10**9)  # Otherwise, Celery ignores `CONN_MAX_AGE`, and connects for each call.


@app.task
def read_with_celery(pk: int) -> str:
    from benchmarks.queues.django_site.models import read_name  # Celery sets Django up after importing this module.

    return read_name(pk)
