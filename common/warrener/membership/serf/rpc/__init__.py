"""An asyncio client for Serf's RPC protocol. It does not depend on the rest of Warrener.

    async with await SerfClient.connect("127.0.0.1", 7373, auth_key="…") as serf:
        print(await serf.list_members())
        async for event in await serf.stream("member-failed"):
            ...

The protocol is documented at https://github.com/hashicorp/serf/blob/master/docs/agent/rpc.html.markdown
"""

from warrener.membership.serf.rpc.client import EventStream, LogStream, QueryReplyStream, SerfClient
from warrener.membership.serf.rpc.models import (
    Coordinate,
    KeyReport,
    MemberEvent,
    OtherEvent,
    QueryAck,
    QueryEvent,
    QueryReply,
    QueryResponse,
    SerfEvent,
    SerfMember,
    UserEvent,
)
from warrener.membership.serf.rpc.protocol import (
    CommandRejectedError,
    KeyRejectedError,
    SerfConnectionError,
    SerfError,
    SerfProtocolError,
    SerfTimeoutError,
    StreamOverflowError,
)

__all__ = [
    "CommandRejectedError",
    "Coordinate",
    "EventStream",
    "KeyRejectedError",
    "KeyReport",
    "LogStream",
    "MemberEvent",
    "OtherEvent",
    "QueryAck",
    "QueryEvent",
    "QueryReply",
    "QueryReplyStream",
    "QueryResponse",
    "SerfClient",
    "SerfConnectionError",
    "SerfError",
    "SerfEvent",
    "SerfMember",
    "SerfProtocolError",
    "SerfTimeoutError",
    "StreamOverflowError",
    "UserEvent",
]
