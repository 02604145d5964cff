"""The task for Warrener, with its own decorator and with Django's."""

from django.tasks import task as django_task

import warrener
from benchmarks.queues.django_site.models import read_name


@warrener.task(worker="default")
def read_with_warrener(pk: int) -> str:
    return read_name(pk)


@django_task
def read_with_django(pk: int) -> str:
    return read_name(pk)
