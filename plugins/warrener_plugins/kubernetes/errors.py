"""The error for a Kubernetes cluster that cannot be used."""

from __future__ import annotations

from warrener.core.errors import UnavailableError


class KubernetesError(UnavailableError):
    """A request has failed. `code` is the HTTP status, or 0 if there was no response."""

    def __init__(self, message: str, code: int = 0) -> None:
        super().__init__(message)
        self.code = code
