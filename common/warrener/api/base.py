"""The base classes of the REST API's request and response models.

Clients ignore unknown fields in responses. The gateway rejects unknown fields in requests.
"""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict

API_PREFIX = "/api/v1"
"""The path prefix of all routes of the REST API, except for the health check."""

MAX_PAGE_SIZE = 1000
"""The maximum number of items in one page of a response."""


class ResponseModel(BaseModel):
    """The base class of response bodies. Instances are immutable, and unknown fields are ignored."""

    model_config = ConfigDict(frozen=True, extra="ignore", defer_build=True)


class RequestModel(BaseModel):
    """The base class of request bodies. Instances are immutable, and an unknown field is an error."""

    # The build is not deferred, because FastAPI warns about incomplete models.
    model_config = ConfigDict(frozen=True, extra="forbid")
