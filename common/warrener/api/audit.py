"""The REST API's model of the installation's audit log."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from warrener.api.base import MAX_PAGE_SIZE, RequestModel, ResponseDict, ResponseList, ResponseModel
from warrener.formats.field_types import Count, LongString, SanitizeForStorage, SequenceNumber, UtcDatetime
from warrener.messages.base import ProjectText

_MAX_LISTED_VALUES = 3


class AuditEventView(ResponseModel):
    """A request to change something, and the status of the gateway's response."""

    id: SequenceNumber
    at: UtcDatetime
    user: LongString = Field(description="The authenticated user. It is empty if there was none.")
    token_id: LongString = Field(description="The ID of the API token that was sent or started the session, if any.")
    address: LongString = Field(description="The IP address of the client or its proxy. Empty for the Unix socket.")
    project: LongString = Field(description="The project that the request concerned, if any.")
    method: LongString = Field(description="The HTTP method. It is empty for requests that were only counted.")
    path: LongString
    status: Count = Field(description="The HTTP status of the response.")
    detail: ResponseDict[ResponseList[LongString]] = Field(
        description="The values of request fields such as `role` and `owner`, and the IDs of the affected `runs`."
    )
    requests: Count = Field(description="The number of requests that the event stands for.")

    def format_request(self) -> str:
        """Return the method and the path, or the number of requests that were only counted."""
        return f"{self.method} {self.path}" if self.method else f"{self.requests:,} more, not recorded individually"

    def format_detail(self) -> str:
        """Return the detail as `name=value` pairs, with only the first few values of each name."""
        return " ".join(
            f"{name}={','.join(values[:_MAX_LISTED_VALUES])}"
            + (f" (+{len(values) - _MAX_LISTED_VALUES:,})" if len(values) > _MAX_LISTED_VALUES else "")
            for name, values in self.detail.items()
        )


_FilterText = Annotated[str, Field(max_length=200), SanitizeForStorage]


class AuditEventQuery(RequestModel):
    """The filters for listing audit events."""

    project: ProjectText | None = Field(default=None, description="Only the events of this project.")
    user: _FilterText | None = Field(default=None, description="Only the requests of this user.")
    search: _FilterText | None = Field(default=None, description="Only events with this text in `path` or `detail`.")
    rejected_only: bool = Field(default=False, description="Only requests that got a status of 400 or higher.")
    since: UtcDatetime | None = Field(default=None, description="Only events at or after this time.")
    until: UtcDatetime | None = Field(default=None, description="Only events before this time.")
    before: int | None = Field(default=None, ge=1, le=2**62, description="Only events with an ID lower than this.")
    limit: int = Field(default=50, ge=1, le=MAX_PAGE_SIZE)
