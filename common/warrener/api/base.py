"""The base classes and common field types of the REST API's request and response models.

Clients ignore unknown fields in responses. The gateway rejects unknown fields in requests.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Annotated, Self, TypeVar

from pydantic import AfterValidator, BaseModel, ConfigDict, Field

from warrener.api.tables import RowList
from warrener.formats.field_types import MAX_RESPONSE_ITEMS, LongString, SanitizeForStorage

MAX_PAGE_SIZE = 1000
"""The maximum number of items in one page of a response."""

T = TypeVar("T")
ResponseList = Annotated[list[T], Field(max_length=MAX_RESPONSE_ITEMS)]
"""A list in a response."""
ResponseTable = Annotated[list[T], Field(max_length=MAX_RESPONSE_ITEMS), AfterValidator(lambda rows: RowList(rows))]  # noqa: PLW0108 - pydantic needs a signature
"""A list in a response that a notebook displays as a table."""
ResponseDict = Annotated[dict[LongString, T], Field(max_length=MAX_RESPONSE_ITEMS)]
"""A mapping from names to values in a response."""
ReasonText = Annotated[str, Field(max_length=500, description="The reason for the request."), SanitizeForStorage]
"""The reason that a user gives for a request."""


class ResponseModel(BaseModel):
    """The base class of response bodies. Instances are immutable, and unknown fields are ignored."""

    model_config = ConfigDict(frozen=True, extra="ignore", defer_build=True)

    @classmethod
    def from_row(cls, row: object, /, **fields: object) -> Self:
        """Build a response from the given fields, and take the others from the row's attributes of the same names."""
        copied = {name: getattr(row, name) for name in cls.model_fields if name not in fields and hasattr(row, name)}
        return cls(**copied, **fields)


class RequestModel(BaseModel):
    """The base class of request bodies. Instances are immutable, and an unknown field is an error."""

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)

    @classmethod
    def prepare_for_routes(cls) -> None:
        """Clear the option `defer_build` in all present and future subclasses, because FastAPI warns about it."""
        cls.model_config["defer_build"] = False
        for subclass in cls.__subclasses__():
            subclass.prepare_for_routes()


_authenticated_user: ContextVar[str | None] = ContextVar("authenticated_user", default=None)

ActorName = Annotated[
    str,
    AfterValidator(lambda stated: _authenticated_user.get() or stated),
    Field(
        validate_default=True,
        description="The name that is recorded for the built-in administrator. For a user, it is the user's name.",
    ),
]
"""The name under which a request is recorded. The model replaces it, so no route can see a name that a user made up."""


@contextmanager
def attribute_requests_to(user: str | None) -> Iterator[None]:
    """Set every `ActorName` that is validated inside the `with` block to an authenticated user, unless that is None."""
    reset_token = _authenticated_user.set(user)
    try:
        yield
    finally:
        _authenticated_user.reset(reset_token)


class AttributedRequest(RequestModel):
    """The base of requests that are recorded with the name of the user who made them."""

    by: Annotated[ActorName, SanitizeForStorage] = Field(default="somebody", min_length=1, max_length=100)


class NamePageQuery(RequestModel):
    """Selects a page of a list that is sorted by name. `after` is the last name of the previous page."""

    after: Annotated[str, Field(max_length=200), SanitizeForStorage] = ""
