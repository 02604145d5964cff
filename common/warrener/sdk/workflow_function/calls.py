"""Defines the records that a driver keeps of a workflow function's calls."""

from __future__ import annotations

import hashlib
import json
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from warrener.sdk.futures import CancelledError, Request
from warrener.sdk.workflow_function.call_values import Source
from warrener.sdk.workflow_function.loop_iterations import Iteration
from warrener.sdk.workflow_function.path_names import PathName
from warrener.sdk.workflow_function.task_fields import FieldBuilder, has_pattern

if TYPE_CHECKING:
    from warrener.sdk.workflow_function.event_loop import WorkflowLoop

R = TypeVar("R")

MAX_EDGES = 1_000
"""How many other calls one list in a report may name."""


class NotReadyError(Exception):
    """A future has no value yet."""


class MapWindow:
    """Limits how many calls of a map are active."""

    def __init__(self, size: int) -> None:
        self.free = size
        self.waiting = deque[Call]()


class _TaskLocal(Generic[R]):
    """An attribute of a coroutine of which each of its asyncio tasks has a copy, which starts as its creator's."""

    _VALUES: ContextVar[Mapping[object, Any]] = ContextVar("warrener_task_values")

    def __set_name__(self, _: type, name: str) -> None:
        self._name = name

    def __get__(self, coroutine: WorkflowCoroutine, _: object = None) -> R:
        copies = {} if coroutine.loop is None else self._VALUES.get({})
        value: R = copies.get((coroutine, self._name), vars(coroutine)[self._name])
        return value

    def __set__(self, coroutine: WorkflowCoroutine, value: R) -> None:
        if coroutine.loop is None:
            vars(coroutine)[self._name] = value
        else:
            self._VALUES.set({**self._VALUES.get({}), (coroutine, self._name): value})


class WorkflowCoroutine:
    """One execution of a workflow function, with the workflows that it calls directly."""

    prefix = _TaskLocal[str]()
    defaults = _TaskLocal[dict[str, Any]]()
    awaited = _TaskLocal[int]()
    """Identifies the calls for which it has waited, in any order. Later calls may depend on their side effects."""
    is_async = _TaskLocal[bool]()
    """Whether the innermost workflow function is async."""

    def __init__(self, parent: WorkflowCoroutine | None) -> None:
        self.lineage: tuple[WorkflowCoroutine, ...] = (self, *(parent.lineage if parent else ()))
        self.loop: WorkflowLoop | None = None
        self.is_async = False
        self.prefix = parent.prefix if parent else ""
        self.defaults = parent.defaults if parent else {}
        self.iteration: Iteration | None = None
        """The iteration of a loop in which another workflow has called this one."""
        self.follows_new_work: bool = parent is not None and parent.follows_new_work
        """Whether it has waited for a call that has really run. No later call can then take an earlier run's result."""
        self.awaited = parent.awaited if parent else 0
        self.effects: list[Call] = parent.effects if parent else []
        """The awaited calls that have no result but their side effects. One that is not cached stands for all."""
        self.last: Call | None = parent.last if parent else None
        """The task for which it has waited last."""
        self.outstanding: dict[Call, None] = {}
        self.polled: set[Call] | None = None
        """The calls that it has found unfinished since its latest poll, unless it has waited since."""
        self.failures = list[Call]()
        self.awaited_files = list[Call]()
        self.thread: threading.Thread | None = None
        self.baton = threading.Semaphore(0)
        self.is_queued = self.is_interrupted = self.has_returned = False
        self.missing_ends = 0
        self.location = ""


class Call:
    """A call that a workflow function has made.

    Attributes:
        end: Its `CallEnd`, or one that the driver has made up because the call needed no task.
        needs: The calls that must succeed before it starts.
        sources: Those whose files it gets.
        outputs: The paths of its declared outputs, in their shape.
        iteration: The label of the iteration of a loop in which it was made, if any.
        conflict: Why they cannot be used any more.
        originals: The arguments of a task that its caller may still use.
        variables: The values of the variables that it can read, by their names.
        changes: What the task has changed in its copies of both.
    """

    def __init__(self, request: Request, name: str, number: int, owner: WorkflowCoroutine) -> None:
        self.request = request
        self.name = name
        self.number = number
        self.owner = owner
        self.kind = request.kind
        self.group = ""
        self.signature = ""
        self.summary = ""
        self.iteration = ""
        self.location = ""
        self.fields: dict[str, Any] = {}
        self.arguments: dict[str, Any] = {}
        self.roots: frozenset[int] | None = None
        self.path_names: frozenset[PathName] = frozenset()
        self.originals: dict[str, Any] = {}
        self.variables: Mapping[str, Any] = {}
        self.changes: Sequence[Sequence[Any]] = ()
        self.needs = list[Call]()
        self.sources = list[Call]()
        self.after = list[Call]()
        self.previous = owner.last
        self.effects = owner.effects
        self.follows_new_work = owner.follows_new_work
        self.is_cleanup = False
        self.conflict = ""
        self.builder: FieldBuilder | None = None
        self.window: MapWindow | None = None
        self.coroutine: WorkflowCoroutine | None = None
        self.outputs: Any = None
        self.end: Mapping[str, Any] | None = None
        self.value: Any = None
        self.error: BaseException | None = None
        self.failed_with: Sequence[Call] = ()
        self.on_end: list[Callable[[], None]] = []
        self.seen_by: set[WorkflowCoroutine] = set()
        self.counted_by: set[WorkflowCoroutine] = set()
        self.is_hidden = False
        self.n: int | None = None
        self.is_started = self.is_cancelled = self.is_retrieved = False

    @property
    def has_succeeded(self) -> bool:
        return self.end is not None and self.end["state"] == "succeeded"

    @property
    def is_stopped(self) -> bool:
        """Whether it has ended because it, or a call that it needs, was cancelled."""
        return self.end is not None and (self.end["state"] == "cancelled" or isinstance(self.error, CancelledError))

    @property
    def has_known_value(self) -> bool:
        """Whether it is a command whose result is known before it runs."""
        return self.kind == "shell" and self.outputs is not None and not has_pattern(self.outputs)

    @property
    def keeps_process(self) -> bool:
        """Whether the function's process must live until it has ended. A workflow leaves that to its own calls."""
        if self.kind == "wait":
            return self.request.options["name"] not in ("sleep", "approve", "wait")
        return self.kind != "workflow"

    @property
    def source(self) -> Source | None:
        """Where the files and the stored values of a call that has ended are."""
        return (self.n, self.end["manifest"]) if self.n is not None and self.end and self.end.get("manifest") else None


def hash_call(call: Call) -> int:
    """Return a number for a call's signature. It covers what a workflow has awaited, and the state that was read."""
    state = call.end.get("output") if call.end and call.fields.get("wait", {}).get("state") else None
    text = json.dumps([call.signature, call.coroutine and call.coroutine.awaited, state], sort_keys=True)
    return hash_to_number(text)


def hash_to_number(text: str) -> int:
    """Return a hash of a text. Sums of such numbers do not depend on their order."""
    return int(hashlib.sha256(text.encode()).hexdigest()[:24], 16)
