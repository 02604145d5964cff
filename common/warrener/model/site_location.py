"""Identifies the directory in which a run's files are kept."""

from __future__ import annotations

from typing import NamedTuple


class SiteLocation(NamedTuple):
    """Identifies where a run's files are: a site, and one of the root directories that use the site's name.

    The hosts of a site normally share one directory. Hosts that use the same site name without sharing their files are
    at different locations, and must never work on the same run.

    Attributes:
        site: The name of the site.
        directory: The last characters of the directory's ID. If this is empty, the location is the site's oldest
            directory, whichever that is at the time.
    """

    site: str
    directory: str = ""
