"""Row types for the installation's audit log."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime

MIN_REJECTED_STATUS = 400


@dataclass(frozen=True, slots=True)
class AuditEventRow:
    """A request to change something, and the gateway's response.

    Attributes:
        at: The time of the response.
        user: The authenticated user. It is empty if there was none.
        token_id: The ID of the API token that the user sent, or that started their session. It may be empty.
        address: The IP address of the client or its proxy. It is empty for the Unix socket.
        project: The project that the request concerned. It is empty for the installation, and if it is unknown.
        method: The HTTP method. It is empty if the row summarizes requests that were only counted.
        path: The path, without the query and without secrets. It is empty in a summary too.
        status: The HTTP status of the response.
        detail: A JSON object with the names that the request mentioned, and the IDs of its runs.
        requests: The number of requests that the row stands for.
        id: The number that the database has assigned, or 0 if the row has not been stored.
    """

    at: datetime
    user: str
    token_id: str
    address: str
    project: str
    method: str
    path: str
    status: int
    detail: str = "{}"
    requests: int = 1
    id: int = 0


@dataclass(frozen=True, slots=True)
class AuditEventFilter:
    """Selects audit events. `None` matches everything, and `search` is part of the path or of the detail."""

    projects: Collection[str] | None
    limit: int
    user: str | None = None
    search: str | None = None
    rejected_only: bool = False
    since: datetime | None = None
    until: datetime | None = None
    before: int | None = None
