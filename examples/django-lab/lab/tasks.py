"""The site's background work. All of it runs on the worker `default`, with the site's settings and database."""

import time
from collections import Counter
from datetime import timedelta

from django.utils import timezone

from lab.models import Sample
from warrener import current_run, progress, task, workflow

WORD_LENGTH = 6


@task(worker="default", retries=2, timeout="1h")
def analyze(pk: int) -> None:
    samples = Sample.objects.filter(pk=pk)
    samples.update(call_id=current_run().id)  # `delay_on_commit` cannot return the ID, because no call exists yet.
    sequence = samples.get().sequence
    count = 0
    for start in range(0, len(sequence), 1000):
        progress(start / len(sequence), "counting G and C")
        part = sequence[start : start + 1000]
        count += part.count("G") + part.count("C")
        time.sleep(len(part) / 1000)  # This stands for a slow analysis.
    samples.update(gc_percent=round(100 * count / len(sequence), 1))


@task(worker="default")
def list_samples() -> list[int]:
    return list(Sample.objects.values_list("pk", flat=True))


@task(worker="default")
def count_words(pk: int) -> dict[str, int]:
    sequence = Sample.objects.get(pk=pk).sequence
    return dict(Counter(sequence[start : start + WORD_LENGTH] for start in range(len(sequence) - WORD_LENGTH + 1)))


@task(worker="default")
def merge_counts(counts: list[dict[str, int]]) -> dict[str, int]:
    return dict(sum(map(Counter, counts), Counter()).most_common(2))


@workflow(worker="default")
def find_common_words() -> dict[str, int]:
    """A chord. Its query is in a task, because this function starts again if its worker stops."""
    return merge_counts(count_words.map(list_samples()))


@task(worker="default", schedule="0 3 * * *")
def remove_old_samples() -> int:
    count, _ = Sample.objects.filter(added_at__lt=timezone.now() - timedelta(days=30)).delete()
    return count
