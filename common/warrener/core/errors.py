"""The exceptions that Warrener raises, grouped by how the caller should react.

    WarrenerError
    ├── InvalidRequestError             the input is wrong; correct it before retrying
    │   ├── InvalidWorkflowError        a definition or its parameters are invalid; lists all problems found
    │   ├── InvalidMessageError         a message cannot be parsed; it becomes a dead letter
    │   ├── ForgedMessageError          a message has an invalid signature or token; it becomes a dead letter
    │   ├── InvalidSettingsError        a setting is invalid; names the environment variable
    │   ├── StoreRejectedError          the database rejected a value or a duplicate key
    │   ├── ForbiddenError              the caller's role does not allow the request
    │   ├── NotFoundError               the run, task, worker or dead letter does not exist
    │   └── ConflictError               the object's current state does not allow the request
    │       └── ChoiceRequiredError     the request has two readings; repeat it with one of the listed choices
    ├── UnavailableError                a component is down; retry later, no accepted work is lost
    │   ├── OverloadedError             too many requests; nothing was done, so retry at a lower rate
    │   ├── BrokerUnavailableError
    │   │   ├── UnroutableError         no queue is bound to the routing key; declare one, then retry
    │   │   ├── QueueFullError          the queue is full and the message was not stored; retry at a lower rate
    │   │   └── BrokerBlockedError      the broker accepts no messages until it has enough memory and disk again
    │   ├── StoreUnavailableError
    │   ├── MembershipUnavailableError
    │   └── GatewayUnavailableError
    ├── ClientClosedError               a client was used after it had been closed
    ├── FencedError                     another process took over the shard or the jobs; stop and write nothing
    ├── DependentWriteError             a change was not written because an earlier change that it needs failed
    ├── IllegalTransitionError          the transition table does not allow the state change; nothing was changed
    └── TaskFailedError                 the task's own work failed; carries the cause that retry rules match
        └── TargetDownError             the service that the task needs is down; no retry is used up

An error message states what went wrong, where, and what to do next. Exceptions from libraries are converted where they
enter Warrener's code, and are chained as the cause.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple


class WarrenerError(Exception):
    """The base class of all exceptions that Warrener raises deliberately."""


class NotificationWarning(UserWarning):
    """A notification that a workflow requests with `notify` cannot be delivered."""


class ClientClosedError(WarrenerError, RuntimeError):
    """A client was used after it had been closed."""

    def __init__(self, message: str = "the client is closed; create a new client to send more requests") -> None:
        super().__init__(message)


class InvalidRequestError(WarrenerError):
    """The input is invalid, so retrying the same request will not help."""


class InvalidWorkflowError(InvalidRequestError):
    """A workflow definition or the parameters of a run are invalid.

    Attributes:
        problems: One message per problem, each with its location (`file:line` if known).
    """

    def __init__(self, problems: Sequence[str]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(self.problems))


class InvalidMessageError(InvalidRequestError):
    """A message cannot be parsed because it is malformed, of an unknown kind, or of a newer version."""


class ForgedMessageError(InvalidRequestError):
    """A message lacks a valid signature or token, so its sender is not authorized to send it."""


class InvalidSettingsError(InvalidRequestError):
    """A setting is missing or invalid. The message names its environment variable."""


class StoreRejectedError(InvalidRequestError):
    """The database rejected a value, such as a duplicate key or a number out of range, and rolled back."""


class UnauthenticatedError(InvalidRequestError):
    """The client's token is missing, invalid, expired or revoked."""


class ForbiddenError(InvalidRequestError):
    """The caller is authenticated, but is not allowed to make this request."""


class NotFoundError(InvalidRequestError):
    """The object that the request refers to does not exist."""


class ConflictError(InvalidRequestError):
    """The current state of the run, task or worker does not allow this request."""


class Choice(NamedTuple):
    """One way to repeat a request that has two readings.

    Attributes:
        label: What it does, such as `Keep the finished work`.
        command: The shell command that makes this choice.
        choose: The value of the request's field `choose`.
        variables: The names for which the request's field `variables` needs a value.
    """

    label: str
    command: str
    choose: list[str]
    variables: list[str]

    @classmethod
    def build(cls, label: str, words: Sequence[str], choose: Sequence[str], variables: Sequence[str]) -> Choice:
        """Return a choice whose command consists of `words`, and of the options in `choose` that these lack."""
        import shlex

        end = words.index("--") if "--" in words else len(words)
        new = [name for name in choose if name not in words and f"--choose={name}" not in words]
        options = [word for name in new for word in ("--choose", name)]
        command = "".join(f"{name}=VALUE " for name in variables) + shlex.join([*words[:end], *options, *words[end:]])
        return cls(label, command, [*choose], [*variables])


class ChoiceRequiredError(ConflictError):
    """A request, such as a rerun, has two readings that give different results, so nothing was done.

    Attributes:
        cause: Why there are two readings.
        choices: The ways to repeat the request.
    """

    def __init__(self, cause: str, choices: Sequence[Choice]) -> None:
        super().__init__(cause, choices)
        self.cause = cause
        self.choices = tuple(choices)

    def __str__(self) -> str:
        return "\n".join([f"{self.cause}. Choose one:", *(f"{one.label}: {one.command}" for one in self.choices)])

    def for_command(self, words: Sequence[str]) -> ChoiceRequiredError:
        """Return the error with choices that repeat the command which the user has typed."""
        choices = [Choice.build(one.label, words, one.choose, one.variables) for one in self.choices]
        return ChoiceRequiredError(self.cause, choices)


class UnavailableError(WarrenerError):
    """A component of the system is temporarily unavailable. Retry later."""


class OverloadedError(UnavailableError):
    """The system is overloaded and did not process the request.

    Attributes:
        retry_after_s: The seconds to wait before retrying. The caller should also lower its request rate.
    """

    def __init__(self, message: str, *, retry_after_s: float) -> None:
        self.retry_after_s = retry_after_s
        super().__init__(message)


class BrokerUnavailableError(UnavailableError):
    """The broker is unreachable or did not confirm a message in time. The message may still have arrived."""


class UnroutableError(BrokerUnavailableError):
    """No queue is bound to the routing key, so the broker discarded the message."""


class MessageRejectedError(BrokerUnavailableError):
    """A queue has refused the message, without a reason. Other queues that match its routing key have received it."""


class QueueFullError(BrokerUnavailableError):
    """A bounded queue is full, so the broker rejected the message."""


class BrokerBlockedError(BrokerUnavailableError):
    """The broker blocks publishers because it is low on memory or disk space. Consumers are not affected.

    A message that was already in transit may still arrive later.
    """


class StoreUnavailableError(UnavailableError):
    """The database is unreachable. As far as the client can determine, the transaction did not commit."""


class MembershipUnavailableError(UnavailableError):
    """The Serf agent is unreachable or rejected the authentication key."""


class GatewayUnavailableError(UnavailableError):
    """The gateway is unreachable."""


class FencedError(WarrenerError):
    """A write was rejected because another process has taken over this scheduler's shard or this worker's jobs.

    The takeover is detected by an outdated shard epoch or fencing token.
    """


class DiskFullError(OSError):
    """The target's disk or the account's quota currently has no space for a job's files."""


class DependentWriteError(WarrenerError):
    """A database change was not written, because it depends on an earlier change that could not be written."""


class InvalidStateError(Exception):
    """A command is not possible in its run's current state. The scheduler records the message in the audit log."""


class IllegalTransitionError(WarrenerError):
    """The requested state change is not allowed from the current state of the task or run."""


class FailureCause(str, Enum):  # noqa: UP042 - workflow functions import this module in Python 3.9 too
    """The reason why an attempt failed. Retry rules match on this value."""

    __str__ = str.__str__

    EXIT = "exit"  # The command exited with a non-zero code or was killed by a signal.
    ERROR = "error"  # The function raised an exception, or the command could not be started.
    OOM = "oom"  # The kernel's counters show that it killed the job for lack of memory.
    TIMEOUT = "timeout"  # The attempt exceeded its timeout.
    STAGE = "stage"  # A source is missing or corrupt, a checksum does not match, or a disk is full.
    ENV = "env"  # The environment could not be built.
    MISSING = "missing"  # Outputs of upstream tasks are in no store. They are created again, without using a retry.
    TEMPLATE = "template"  # A template could not be rendered with the outputs of other tasks.
    BEFORE = "before"  # The job's `before` command failed.
    AFTER = "after"  # The job's `after` command failed.
    LOST = "lost"  # The worker died or stopped responding.
    # The target rejected the attempt, timed out or failed. This counts for the circuit breaker and uses up no retry.
    TARGET_DOWN = "target_down"
    POISON = "poison"  # Three worker instances died while running the task. It is not retried automatically.
    # The worker rejected the task, for example for an unknown function or a path outside its allowed directories.
    REJECTED = "rejected"
    # The worker's code lacks the function. The call waits for a release, without using a retry, and is then rejected.
    UNKNOWN_FUNCTION = "unknown_function"
    CANCELLED = "cancelled"  # The attempt was stopped on request.
    EXPIRED = "expired"  # The job was still queued at its target when the task's start timeout had passed.


class TaskFailedError(WarrenerError):
    """A task's own work failed. The message is shown to users.

    Attributes:
        cause: The category of the failure, which retry rules match.
        exit_code: The exit code of the command, if there is one.
        blames_host: Whether the host is at fault, so that the task could succeed on another host.
        exception: The Python exception of a function, in the form of `warrener.sdk.exceptions`.
    """

    exception: object = None

    def __init__(
        self, cause: FailureCause, message: str, *, exit_code: int | None = None, blames_host: bool = False
    ) -> None:
        self.cause = cause
        self.exit_code = exit_code
        self.blames_host = blames_host
        super().__init__(message)


class TargetDownError(TaskFailedError):
    """The service that a task needs is unavailable.

    The task waits until the service's circuit breaker closes, and does not use up a retry.
    """

    def __init__(self, message: str) -> None:
        super().__init__(FailureCause.TARGET_DOWN, message)


def explain_connection_error(text: str) -> str:
    """Translate a connection error from the system or a library into plain language. Other text is unchanged."""
    if PROXY_ERROR_MARKER in text:  # The failure of a proxy has been explained already.
        return text
    if reason := text.partition("certificate verify failed: ")[2].partition(" (_ssl.c")[0]:
        return f"{UNTRUSTED_CERTIFICATE}: {reason.rstrip('.')}"
    for fragment, explanation in _CONNECTION_ERROR_EXPLANATIONS:
        if fragment in text:
            return explanation
    return text


PROXY_ERROR_MARKER = "the proxy"
"""The words by which a message that explains the failure of a proxy is recognized."""
UNTRUSTED_CERTIFICATE = "the server's TLS certificate is not trusted"
_CONNECTION_ERROR_EXPLANATIONS = (
    ("Connect call failed", "connection refused: nothing is listening at that address"),
    ("Connection refused", "connection refused: nothing is listening at that address"),
    ("Name or service not known", "unknown host name"),
    ("Temporary failure in name resolution", "the DNS lookup failed temporarily"),
    ("No route to host", "no route to host: check that it is up and reachable"),
    ("Network is unreachable", "the network is unreachable"),
    ("All connection attempts failed", "nothing is listening at that address, or the host is unreachable"),
    ("[Errno 2]", "there is no such socket"),
    ("[Errno 13]", "permission denied"),
    ("timed out", "timed out"),
    ("Timeout", "timed out"),
    ("Connection reset", "the connection was reset"),
    ("disconnected without sending", "the server closed the connection without responding"),
    ("closed connection without", "the server closed the connection in the middle of its response"),
    ("illegal status line", "the server did not respond with HTTP"),
    ("WRONG_VERSION_NUMBER", "the server does not use TLS: try http: instead of https:"),
    ("CERTIFICATE_VERIFY_FAILED", UNTRUSTED_CERTIFICATE),
)


def describe_error(error: BaseException) -> str:
    """Return an exception's message, or its class name if the message is empty."""
    return str(error) or type(error).__name__


def flatten_exceptions(error: BaseException) -> list[BaseException]:
    """Return the leaf exceptions of a possibly nested exception group."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [cause for inner in error.exceptions for cause in flatten_exceptions(inner)]


class StorageUnavailableError(TaskFailedError):
    """An object store is unreachable, overloaded or full. The request may or may not have taken effect."""

    def __init__(self, message: str) -> None:
        super().__init__(FailureCause.STAGE, message)
