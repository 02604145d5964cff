"""The end of the last `warrener up`: whether it was planned, and if not, which attempts it had in hand."""

from __future__ import annotations

from warrener.files.site import Site
from warrener.worker.kept.in_hand import left_in

_SHOWN = 5


def without_goodbye(site: Site) -> list[str]:
    """Return the sentence about an `up` that was ended by force, or by one of its tasks."""
    tasks = _in_hand(site)
    if not tasks:
        return ["The last `warrener up` here ended without a goodbye; it had nothing in hand."]
    more = f" and {len(tasks) - _SHOWN} more" if len(tasks) > _SHOWN else ""
    return [
        f"The last `warrener up` here ended without a goodbye. In hand were {', '.join(tasks[:_SHOWN])}{more}.",
        "Jobs that still run go on, and all else is done again.",
        "A task that ends this process three times has failed, with the cause poison.",
    ]


def _in_hand(site: Site) -> list[str]:
    """Name the attempts that the last life of each worker left; its notes may still have those of earlier deaths."""
    names: dict[str, None] = {}
    for folder in sorted((site.root / "spool").glob("*/")):
        found = left_in(folder)
        last = max((left.life.boot for left in found), default=None)
        names.update((f"{left.life.run}/{left.what}", None) for left in found if left.life.boot == last)
    return list(names)
