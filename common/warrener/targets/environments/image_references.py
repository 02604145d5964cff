"""Parses the names of container images."""

from __future__ import annotations

import re
from typing import NamedTuple, Self

DIGEST_PATTERN = re.compile(r"sha256:[0-9a-f]{64}")
REFERENCE_PATTERN = re.compile(
    r"(?:(?P<registry>localhost(?::\d+)?|[a-zA-Z0-9][a-zA-Z0-9-]*(?:\.[a-zA-Z0-9.-]+(?::\d+)?|:\d+))/)?"
    r"(?P<repository>[a-z0-9][a-z0-9._-]*(?:/[a-z0-9][a-z0-9._-]*)*)"
    rf"(?::(?P<tag>\w[\w.-]{{0,127}}))?(?:@(?P<digest>{DIGEST_PATTERN.pattern}))?",
    re.ASCII,
)
_MAX_REFERENCE_LENGTH = 1000


class ImageReference(NamedTuple):
    """The parts of an image's name, with Docker's defaults filled in. `digest` may be empty."""

    registry: str
    repository: str
    tag: str
    digest: str

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a name such as `debian:12` or `docker://quay.io/a/b@sha256:…`. Raise `ValueError` if it is invalid."""
        found = REFERENCE_PATTERN.fullmatch(text.removeprefix("docker://"))
        if found is None or len(text) > _MAX_REFERENCE_LENGTH or text.endswith(".sif"):
            raise ValueError(
                f"{text[:80]!r} is not a valid image; write a name such as debian:12 or quay.io/lab/tool:1.2, "
                "or the path of a .sif file on the target"
            )
        registry = found["registry"] or "docker.io"
        repository = found["repository"]
        if registry == "docker.io" and "/" not in repository:
            repository = f"library/{repository}"
        return cls(registry, repository, found["tag"] or "latest", found["digest"] or "")

    @property
    def is_loopback(self) -> bool:
        """Whether the registry is on the same host. As in Docker, it then needs no TLS."""
        return self.registry.partition(":")[0] in ("localhost", "127.0.0.1")

    def __str__(self) -> str:
        return f"{self.registry}/{self.repository}" + (f"@{self.digest}" if self.digest else f":{self.tag}")
