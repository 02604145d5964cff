"""The usage and the progress of an attempt, in words."""

from __future__ import annotations

from warrener.messages.usage import KnownProgress, Used
from warrener.values.sizes import binary_size_text, size_text
from warrener_services.cli.screen import now, one_line, span


def how_far(progress: KnownProgress, *, running: bool = True) -> str:
    """Say how far an attempt is: `40 %, epoch 4, about 12 min left`."""
    parts = [] if progress.share is None else [f"{100 * progress.share:.3g} %"]
    if progress.words:
        parts.append(one_line(progress.words))
    if running and progress.ends_at is not None:
        left_s = (progress.ends_at - now()).total_seconds()
        parts.append(f"about {span(left_s)} left" if left_s > 0 else "should end now")
    return ", ".join(parts)


def used_text(used: Used) -> str:
    """Say what an attempt used: `1.2 GiB of 4 GiB memory, 3.4 s of CPU time, read 1.0 GB`."""
    asked, parts = used.asked, []
    if used.memory_bytes is not None:
        of = "" if asked.memory_bytes is None else f" of {binary_size_text(asked.memory_bytes)}"
        parts.append(f"{binary_size_text(used.memory_bytes)}{of} memory")
    if used.cpu_s is not None:
        cores = "" if asked.cpus is None else f" with {asked.cpus:g} core{'' if asked.cpus == 1 else 's'}"
        parts.append(f"{span(used.cpu_s)} of CPU time{cores}")
    if used.read_bytes:
        parts.append(f"read {size_text(used.read_bytes)}")
    if used.written_bytes:
        parts.append(f"wrote {size_text(used.written_bytes)}")
    return ", ".join(parts)
