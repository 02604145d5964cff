"""The base classes and field types of all messages, and the functions that encode and decode message bodies."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Annotated, Any, ClassVar, TypeVar

from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    SerializerFunctionWrapHandler,
    StringConstraints,
    ValidationError,
    model_serializer,
)

from warrener.broker.base import MAX_BODY_BYTES
from warrener.core.errors import InvalidMessageError
from warrener.formats.field_types import MAX_INT32, Count, SanitizeForStorage, ShortString, UtcDatetime
from warrener.formats.names import NAME_REGEX
from warrener.formats.validation_messages import format_error_detail
from warrener.model.ids import DEFAULT_PROJECT, AttemptRef, InstanceId, RunId, TaskRef, WorkerName, is_project_name
from warrener.model.pools import POOL_NAME_PATTERN

RunIdText = Annotated[RunId, StringConstraints(pattern=r"^[0-9a-hjkmnp-tv-z]{16}$")]
WorkerNameText = Annotated[WorkerName, StringConstraints(pattern=rf"^(?:{POOL_NAME_PATTERN}\.)?{NAME_REGEX}$")]
InstanceIdText = Annotated[InstanceId, StringConstraints(pattern=r"^[0-9a-z]{1,32}$")]
NameText = Annotated[str, StringConstraints(pattern=f"^{NAME_REGEX}$")]
KeyText = Annotated[str, StringConstraints(min_length=1, max_length=200, pattern=r"^[^\x00-\x1f\x7f]+$")]
TagText = Annotated[str, StringConstraints(pattern=r"^[^\x00-\x20\x7f,]{1,64}$")]
NoteText = Annotated[str, StringConstraints(max_length=1_000), SanitizeForStorage]
MAX_TAGS = 20
MAX_PARALLEL = 1_000_000
"""The largest `max_parallel` of a run. It is in effect no limit."""
"""The maximum number of tags on a run."""
DigestText = Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{64}$")]
Token = Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{32}$")]
MAX_NAMED_ITEMS = 10_000
"""The maximum number of workers, task queues, sites or gossip members in one message."""
MAX_REPLY_ITEMS = 10_000
"""The maximum length of each list in a reply, such as its grants, rejections or receipts."""
MAX_HELD_ATTEMPTS = 5_000
"""The maximum number of attempts in one heartbeat. A worker that holds more attempts sends several heartbeats."""


def _validate_project_name(name: str) -> str:
    if not is_project_name(name):
        raise ValueError("looks like a run ID; choose another project name")
    return name


ProjectText = Annotated[NameText, AfterValidator(_validate_project_name)]


class MessageModel(BaseModel):
    """The base class of messages and their parts. Instances are immutable, and unknown fields are ignored."""

    model_config = ConfigDict(frozen=True, extra="ignore", protected_namespaces=(), defer_build=True)


class TaggedModel(MessageModel):
    """The base class of the members of a union. Each gives `kind` a default, which is sent nevertheless."""

    kind: str

    @model_serializer(mode="wrap")
    def _add_kind(self, serialize: SerializerFunctionWrapHandler) -> dict[str, Any]:
        return {"kind": self.kind, **serialize(self)}


class MessageBody(MessageModel):
    """The base class of complete message bodies.

    Each subclass defines a `kind` field with a default of the form `<name>/<version>`.

    The fields defined here form the envelope. Senders fill them in where they can, and workers check `to` and
    `expires_at` in dispatches. Workers and gossip do not know the installation's time, and gossip messages are too
    small for a key ID.
    """

    KIND: ClassVar[str]
    MAX_BYTES: ClassVar[int] = MAX_BODY_BYTES
    """The maximum size of the body. A larger body is rejected without being parsed."""

    to: ShortString = ""
    """The task queue or worker to which the message is addressed."""
    expires_at: UtcDatetime | None = None
    """The time after which the message has no effect."""
    kid: Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{0,32}$")] = ""
    """The ID of the key that signed the message."""
    project: NameText = DEFAULT_PROJECT

    @classmethod
    def __pydantic_init_subclass__(cls, **_: Any) -> None:
        cls.KIND = cls.model_fields["kind"].default


class AttemptScopedModel(MessageModel):
    """The base class of message parts that refer to one attempt."""

    run: RunIdText
    n: Count
    attempt: int = Field(ge=1, le=MAX_INT32)

    @property
    def ref(self) -> AttemptRef:
        return AttemptRef(self.run, self.n, self.attempt)

    @property
    def task(self) -> TaskRef:
        return TaskRef(self.run, self.n)


B = TypeVar("B", bound=MessageBody)
T = TypeVar("T")


def encode(body: MessageBody) -> bytes:
    """Serialize a message body as JSON. Fields that have their default value are omitted, except for `kind`."""
    fields = body.model_dump_json(exclude_defaults=True).encode()[1:]
    return b'{"kind":"%s"%s%s' % (body.KIND.encode(), b"" if fields == b"}" else b",", fields)


def decode(kind: str, raw: bytes, *expected: type[B]) -> B:
    """Parse and validate a message body.

    Args:
        kind: The message kind, from the AMQP property `type`.
        raw: The JSON body.
        *expected: The message types that the caller accepts.

    Raises:
        InvalidMessageError: If the kind is unexpected or is a newer version of a known kind, or if the body is too
            large or malformed.
    """
    for body in expected:
        if kind == body.KIND:
            if len(raw) > body.MAX_BYTES:
                raise InvalidMessageError(
                    f"the {kind} message is too large: {len(raw):,} bytes (limit: {body.MAX_BYTES:,})"
                )
            try:
                return body.model_validate_json(raw)
            except ValidationError as error:
                raise InvalidMessageError(f"a malformed {kind} message: {_format_first_error(error)}") from error
    raise InvalidMessageError(_format_unknown_kind(kind, expected))


def _format_first_error(error: ValidationError) -> str:
    first = error.errors(include_url=False)[0]
    location = ".".join(str(step) for step in first["loc"]) or "the body"
    return f"{location}: {format_error_detail(first)}"


def _format_unknown_kind(kind: str, expected: tuple[type[MessageBody], ...]) -> str:
    name, _, version = kind.partition("/")
    known = {body.KIND.partition("/")[0]: body.KIND for body in expected}
    if name in known and version.isdigit():
        return (
            f"received a {kind} message, but this service supports {known[name]}; upgrade the service, "
            "then replay the message"
        )
    return f"unexpected message kind {kind or '(none)'}; expected {', '.join(sorted(known.values()))}"


def split_into_batches(
    items: Iterable[T], get_size: Callable[[T], int], *, max_items: int, max_size: int
) -> Iterator[list[T]]:
    """Split items into non-empty batches that each fit into a message. An oversized item gets a batch of its own."""
    batch: list[T] = []
    batch_size = 0
    for item in items:
        size = get_size(item)
        if batch and (len(batch) == max_items or batch_size + size > max_size):
            yield batch
            batch = []
            batch_size = 0
        batch.append(item)
        batch_size += size
    if batch:
        yield batch
