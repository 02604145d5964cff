"""The messages with which a gateway has a worker load the present version of the user's functions."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import StringConstraints

from warrener.formats.field_types import Count, MessageText
from warrener.messages.base import MessageBody, WorkerNameText


class RestartRequest(MessageBody):
    """A gateway's request to a worker of functions. The response is published with the routing key `reply.<token>`."""

    kind: Literal["restart-request/1"] = "restart-request/1"
    worker: WorkerNameText
    token: Annotated[str, StringConstraints(pattern=r"^[0-9a-z]{1,32}$")]


class RestartResponse(MessageBody):
    """How many functions the worker now has, or else the `error` because of which it keeps its earlier code."""

    kind: Literal["restart/1"] = "restart/1"
    functions: Count = 0
    error: MessageText = ""
