"""The bodies of the REST contract, shared by the gateway and its clients.

Clients read answers tolerantly: they ignore fields that they do not know. The gateway reads requests
strictly: an unknown field is refused.
"""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict

MAX_PAGE_SIZE = 1000
"""The most rows in one answer."""


class ResponseModel(BaseModel):
    """An answer: frozen, and tolerant of unknown fields."""

    model_config = ConfigDict(frozen=True, extra="ignore", defer_build=True)


class RequestModel(BaseModel):
    """A request of a person: an unknown field is an error."""

    model_config = ConfigDict(frozen=True, extra="forbid")  # built at once: FastAPI warns of unfinished bodies
