"""The note which tells users that a run copies many gigabytes into the private directories of its jobs.

A job worker measures what each job would get copied (`InputDigests.copied_bytes`). A dry run adds that up for the jobs
that it predicts to run. A scheduler adds it to the run whenever a job misses the cache, which also covers the files
that the run itself writes.
"""

from __future__ import annotations

from warrener.formats.sizes import format_size

MIN_ANNOUNCED_BYTES = 10**9


def format_copy_note(size_bytes: int) -> str:
    """Return the note for a run whose jobs are known to get this many bytes copied, or nothing if those are few."""
    if size_bytes < MIN_ANNOUNCED_BYTES:
        return ""
    return (
        f"note: this run copies at least {format_size(size_bytes)} of inputs into the directories of its jobs. "
        "To avoid that, give the tasks `workdir: project` or `input_mode: symlink`."
    )
