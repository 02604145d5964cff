"""How a body is written and read: the base of every message, and the ids, names and tokens in them."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, TypeVar

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, StringConstraints, ValidationError

from warrener.broker.base import MAX_BODY_BYTES
from warrener.core.errors import InvalidMessageError
from warrener.core.field_types import MAX_INT32, Count, SanitizeForStorage, ShortString, UtcDatetime
from warrener.core.ids import DEFAULT_PROJECT, AttemptRef, InstanceId, RunId, TaskRef, WorkerName, is_project_name
from warrener.core.validation import format_error_detail

RunIdText = Annotated[RunId, StringConstraints(pattern=r"^[0-9a-hjkmnp-tv-z]{16}$")]
WorkerNameText = Annotated[WorkerName, StringConstraints(pattern=r"^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$")]
InstanceIdText = Annotated[InstanceId, StringConstraints(pattern=r"^[0-9a-z]{1,32}$")]
NameText = Annotated[str, StringConstraints(pattern=r"^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$")]
KeyText = Annotated[str, StringConstraints(min_length=1, max_length=200, pattern=r"^[^\x00-\x1f\x7f]+$")]
TagText = Annotated[str, StringConstraints(pattern=r"^[^\x00-\x20\x7f,]{1,64}$")]
NoteText = Annotated[str, StringConstraints(max_length=1_000), SanitizeForStorage]
MAX_TAGS = 20
"""The most tags of a run."""
DigestText = Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{64}$")]
Token = Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{32}$")]
MAX_NAMED_ITEMS = 10_000
"""The most workers, lanes, sites or members that one message names."""
MAX_REPLY_ITEMS = 10_000
"""The most grants, or refusals, receipts and so on, of one answer."""
MAX_HELD_ATTEMPTS = 5_000
"""The most attempts that one heartbeat lists; a worker that holds more sends several."""


def _validate_project_name(name: str) -> str:
    if not is_project_name(name):
        raise ValueError("it looks like the id of a run; give the project another name")
    return name


ProjectText = Annotated[NameText, AfterValidator(_validate_project_name)]


class MessageModel(BaseModel):
    """A part of a message: frozen, tolerant of fields it does not know."""

    model_config = ConfigDict(frozen=True, extra="ignore", protected_namespaces=(), defer_build=True)


class MessageBody(MessageModel):
    """A whole message body.

    Its field `kind` has the default `<name>/<version>`.

    The other fields here are the envelope. They are filled in where they are known, and this version relies on none.
    Workers and gossip do not know the deployment's time, and gossip has no room for the id of a key.
    """

    KIND: ClassVar[str]
    MAX_BYTES: ClassVar[int] = MAX_BODY_BYTES
    """A longer one is refused before it is read."""

    to: ShortString = ""
    """The receiving lane or worker."""
    expires_at: UtcDatetime | None = None
    """After this moment the message has no effect."""
    kid: Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{0,32}$")] = ""
    """The id of the key that signed it."""
    project: NameText = DEFAULT_PROJECT

    @classmethod
    def __pydantic_init_subclass__(cls, **_: Any) -> None:
        cls.KIND = cls.model_fields["kind"].default


class AttemptModel(MessageModel):
    """The base of every part about one attempt."""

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


def encode(body: MessageBody) -> bytes:
    """Write a body; fields with their default are left out, except its kind."""
    fields = body.model_dump_json(exclude_defaults=True).encode()[1:]
    return b'{"kind":"%s"%s%s' % (body.KIND.encode(), b"" if fields == b"}" else b",", fields)


def decode(kind: str, raw: bytes, *expected: type[B]) -> B:
    """Read and check a body of one of the expected types.

    Raises InvalidMessage with the fault: another kind, a newer version of a known kind, or a malformed body.
    """
    for body in expected:
        if kind == body.KIND:
            if len(raw) > body.MAX_BYTES:
                raise InvalidMessageError(
                    f"a {kind} message of {len(raw):,} bytes: at most {body.MAX_BYTES:,} are read"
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
        return f"a {kind} message: this program reads {known[name]}; upgrade it, then replay the message"
    return f"a message of kind {kind or '(none)'} does not belong here; expected {', '.join(sorted(known.values()))}"
