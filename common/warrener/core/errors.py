"""Every deliberate error of Warrener, sorted by what the caller may do about it.

    WarrenerError
    ├── Refused                  the input is wrong: change it, repeating is useless
    │   ├── InvalidWorkflow      a definition or its parameters; carries every problem found, not the first
    │   ├── InvalidMessage       a message that cannot be read; it is parked
    │   ├── Forged               a message whose signature or token does not hold; it is parked
    │   ├── InvalidSettings      a setting; names the variable
    │   ├── StoreRefused         the database does not take this value or this duplicate
    │   ├── NotFound             a run, task, worker or parked message that does not exist
    │   └── Conflict             the state of the thing does not allow what was asked
    ├── Unavailable              something is away: repeat later, nothing accepted is lost
    │   ├── Overloaded           more is asked for than can be taken now: nothing was done, repeat more slowly
    │   ├── BrokerUnavailable
    │   │   ├── Unroutable       no queue takes the message: declare one, then repeat
    │   │   ├── QueueFull        the queue holds as much as it may: nothing was kept, repeat more slowly
    │   │   └── BrokerBlocked    the broker is out of memory or disk: it takes messages again when it has room
    │   ├── StoreUnavailable
    │   ├── GossipUnavailable
    │   └── GatewayUnavailable
    ├── ClientClosedError        a client was used after it had been closed
    ├── Fenced                   somebody else owns the shard, or keeps the jobs, by now: stop at once, write nothing
    ├── Undone                   what a change was built on could not be written; nothing of it was written either
    ├── IllegalMove              a move that the table of states does not have; nothing was changed
    └── TaskFailed               the work itself failed; carries the cause that retry rules look at

A message says what is wrong, where, and what to do next. Foreign exceptions are translated where they enter and
kept as the cause.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum


class WarrenerError(Exception):
    """The root of all errors that Warrener raises on purpose."""


class ClientClosedError(WarrenerError, RuntimeError):
    """A client was used after it had been closed."""

    def __init__(self, message: str = "the client is closed; create a new client to send more requests") -> None:
        super().__init__(message)


class InvalidRequestError(WarrenerError):
    """The input is wrong; repeating it unchanged is useless."""


class InvalidWorkflowError(InvalidRequestError):
    """A workflow definition, or the parameters of a run, cannot be accepted.

    `problems` has a sentence for each fault, with its place (file:line where known).
    """

    def __init__(self, problems: Sequence[str]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(self.problems))


class InvalidMessageError(InvalidRequestError):
    """A message cannot be read: malformed, of an unknown kind, or of a newer version."""


class ForgedMessageError(InvalidRequestError):
    """A message lacks the proof that it needs; its sender has no right to send it."""


class InvalidSettingsError(InvalidRequestError):
    """A setting is missing or wrong; the error names its variable."""


class StoreRejectedError(InvalidRequestError):
    """The database does not take a value (a duplicate key, a number out of range); the transaction was undone."""


class NotFoundError(InvalidRequestError):
    """The gateway does not have what the request names."""


class ConflictError(InvalidRequestError):
    """The state of the run, the task or the worker does not allow this request."""


class UnavailableError(WarrenerError):
    """A part of the system is away; repeat later."""


class OverloadedError(UnavailableError):
    """More is asked for than can be taken now.

    The request had no effect; repeat it after `retry_after_s`, and more slowly.
    """

    def __init__(self, message: str, *, retry_after_s: float) -> None:
        self.retry_after_s = retry_after_s
        super().__init__(message)


class BrokerUnavailableError(UnavailableError):
    """The broker cannot be reached, or did not confirm in time (the message may still have arrived)."""


class UnroutableError(BrokerUnavailableError):
    """The broker has no queue for this routing key; it did not keep the message."""


class QueueFullError(BrokerUnavailableError):
    """A queue that must not grow holds as much as it may; the broker did not keep the message."""


class BrokerBlockedError(BrokerUnavailableError):
    """The broker takes no messages because it is short of memory or disk; consuming goes on meanwhile.

    A message that was on its way before may arrive afterwards.
    """


class StoreUnavailableError(UnavailableError):
    """The database cannot be reached; the transaction did not commit, as far as can be known."""


class MembershipUnavailableError(UnavailableError):
    """The Serf agent cannot be reached, or refused the key."""


class GatewayUnavailableError(UnavailableError):
    """The gateway cannot be reached."""


class FencedError(WarrenerError):
    """A write carried an epoch of a shard, or a token of a keeper, that is no longer the newest; it had no effect."""


class DependentWriteError(WarrenerError):
    """An earlier change could not be written, and this one was built on it: neither was written."""


class IllegalTransitionError(WarrenerError):
    """The table of states has no such move."""


class FailureCause(StrEnum):
    """The reason why an attempt failed; retry rules choose by it."""

    EXIT = "exit"  # the command ended with another code than 0, or by a signal
    ERROR = "error"  # the function raised, or the command could not be started
    OOM = "oom"  # the kernel ended it for want of memory, by the kernel's own count
    TIMEOUT = "timeout"  # it exceeded its timeout
    STAGE = "stage"  # a source is missing or corrupt, a checksum differs, a disk is full
    ENV = "env"  # the environment cannot be built
    TEMPLATE = "template"  # a template met outputs that it cannot use
    BEFORE = "before"  # the command before the main one failed
    AFTER = "after"  # the command after the main one failed
    LOST = "lost"  # its worker died or stopped answering
    TARGET_DOWN = "target_down"  # its target refused, timed out or broke: it counts for the circuit, and costs no retry
    POISON = "poison"  # three lives of workers ended while they did it: it is not tried again by itself
    REFUSED = "refused"  # the worker must not or cannot do this (unknown function, path outside its roots)
    CANCELLED = "cancelled"  # stopped on request


class TaskFailedError(WarrenerError):
    """The work failed.

    Retry rules look at `cause`, people read the message. `blames_host`: the host is at fault, and the work could
    succeed on another one.
    """

    def __init__(
        self, cause: FailureCause, message: str, *, exit_code: int | None = None, blames_host: bool = False
    ) -> None:
        self.cause = cause
        self.exit_code = exit_code
        self.blames_host = blames_host
        super().__init__(message)


def explain_connection_error(text: str) -> str:
    """Return the meaning of a system's or library's words for a failed connection; other text stays as it is."""
    for fragment, explanation in _CONNECTION_ERROR_EXPLANATIONS:
        if fragment in text:
            return explanation
    return text


_CONNECTION_ERROR_EXPLANATIONS = (
    ("Connect call failed", "connection refused: nothing listens there"),
    ("Connection refused", "connection refused: nothing listens there"),
    ("Name or service not known", "there is no host of this name"),
    ("Temporary failure in name resolution", "this host's name service does not answer"),
    ("No route to host", "no route to that host: is it up, and on this network?"),
    ("Network is unreachable", "no network leads to that host"),
    ("All connection attempts failed", "nothing listens there, or no network leads to it"),
    ("[Errno 2]", "there is no such socket"),
    ("[Errno 13]", "this user may not open it"),
    ("timed out", "no answer in time"),
    ("Timeout", "no answer in time"),
    ("Connection reset", "the other side broke off"),
    ("disconnected without sending", "the other side broke off without an answer"),
    ("closed connection without", "the other side broke off in the middle of its answer"),
    ("illegal status line", "the other side does not speak HTTP"),
    ("WRONG_VERSION_NUMBER", "the other side speaks no TLS: is it http:, not https:?"),
    ("CERTIFICATE_VERIFY_FAILED", "this host does not trust its certificate"),
)


def describe_error(error: BaseException) -> str:
    """Return the text of an error, or its name if it has none."""
    return str(error) or type(error).__name__


class TargetDownError(TaskFailedError):
    """The service behind a task cannot be used now. The task waits for its circuit, and spends no retry."""

    def __init__(self, message: str) -> None:
        super().__init__(FailureCause.TARGET_DOWN, message)
