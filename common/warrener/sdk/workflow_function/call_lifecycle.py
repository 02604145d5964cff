"""Takes each call of a workflow function from its creation to its end.

A call is *held* until the calls that it needs have ended, and its map has a place for it. It then starts, either as a
coroutine or by being reported in the next turn.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from warrener.sdk.encoding import CHANGED_ARGUMENTS, VALUE, get_tag
from warrener.sdk.workflow_function.call_builder import CallBuilder
from warrener.sdk.workflow_function.call_files import CallFiles
from warrener.sdk.workflow_function.calls import Call, WorkflowCoroutine
from warrener.sdk.workflow_function.coroutines import CoroutineScheduler
from warrener.sdk.workflow_function.history import History


class CallLifecycle:
    """Starts, cancels and finishes calls.

    Args:
        history: Reports the calls that start as tasks.
        coroutines: Runs those that are workflows.
        builder: Completes the fields of a call.
        files: The files that calls write.
        execute: Calls a workflow function with its arguments in the current coroutine, and returns its result.
        get_error: Returns the exception of a call that has ended.

    Attributes:
        held_calls: The number of calls that have neither started nor ended.
        keeping_calls: The number of outstanding calls with `keeps_process`.
    """

    def __init__(
        self,
        history: History,
        coroutines: CoroutineScheduler,
        builder: CallBuilder,
        files: CallFiles,
        *,
        execute: Callable[[Any, Sequence[Any], Mapping[str, Any]], Any],
        get_error: Callable[[Call], BaseException | None],
    ) -> None:
        self._history = history
        self._coroutines = coroutines
        self._builder = builder
        self._files = files
        self._execute = execute
        self._get_error = get_error
        self._ended = deque[Call]()
        self.held_calls = 0
        self.keeping_calls = 0

    def add(self, call: Call) -> None:
        """Hold a new call until it can start."""
        call.owner.outstanding[call] = None
        self.held_calls += 1
        self.keeping_calls += call.keeps_process
        self._start_after(call, call.needs)

    def cancel(self, call: Call) -> None:
        """Stop a call. Whether it ends as cancelled is up to the scheduler, unless it is still held."""
        call.is_retrieved = True
        if call.end is not None or call.is_cancelled:
            return
        call.is_cancelled = True
        if not call.is_started:
            self.finish(call, {"state": "cancelled"})
        elif call.coroutine is not None:
            self.interrupt(call.coroutine)
        elif call.n is not None:
            self._history.add_cancellation(call)

    def interrupt(self, coroutine: WorkflowCoroutine) -> None:
        """Cancel the calls of a coroutine, and have it raise `CancelledError` once they are over."""
        coroutine.is_interrupted = True
        for call in reversed([*coroutine.outstanding]):
            self.cancel(call)
        self._coroutines.wake(coroutine)

    def finish(self, call: Call, end: Mapping[str, Any], error: BaseException | None = None) -> None:
        """Record the end of a call, and start or wake whatever has waited for it."""
        call.end = {**end, "order": self._history.position}
        output: Any = end.get("output")
        if call.kind == "task" and get_tag(output) == "result" and CHANGED_ARGUMENTS in output:
            call.end = {**call.end, "output": output[VALUE]}
            call.changes = output[CHANGED_ARGUMENTS]
        elif call.kind == "task" and CHANGED_ARGUMENTS in (end.get("exception") or ()):
            call.changes = end["exception"][CHANGED_ARGUMENTS]
        else:
            call.originals = {}
            call.variables = {}
        call.error = error
        call.arguments = {}
        call.path_names = frozenset()
        self.held_calls -= not call.is_started
        self.keeping_calls -= call.keeps_process
        call.owner.outstanding.pop(call, None)
        self._history.discard(call)
        if call.kind in ("task", "shell") and call.n is not None:  # A call that fails may have side effects too.
            call.follows_new_work |= not (end.get("is_reused") or end.get("is_repeated"))
        self._files.record_end(call, end.get("written", ()))
        if not call.has_succeeded:
            call.owner.failures.append(call)
        self._ended.append(call)
        if len(self._ended) > 1:  # An outer call is at work, so a long chain of failures needs no recursion.
            return
        while self._ended:
            self._notify(self._ended[0])
            self._ended.popleft()

    def _notify(self, call: Call) -> None:
        if (window := call.window) is not None and call.is_started:
            window.free += 1
            while window.waiting and window.free:
                waiting = window.waiting.popleft()
                if waiting.end is None:
                    self._start(waiting)
        callbacks, call.on_end = call.on_end, []
        for callback in callbacks:
            callback()

    def _start_after(self, call: Call, needs: Sequence[Call]) -> None:
        remaining = 1

        def count_down() -> None:
            nonlocal remaining
            remaining -= 1
            if not remaining and call.end is None:
                self._release(call)

        for need in (need for need in needs if need.end is None):
            remaining += 1
            need.on_end.append(count_down)
        count_down()

    def _release(self, call: Call) -> None:
        """Start a call whose futures have ended, unless it must also wait for files or for a place in its map."""
        failed = [need for need in call.needs if not need.has_succeeded]
        for need in failed:
            need.is_retrieved = True
        try:
            if failed:
                return self.finish(call, {"state": "failed"}, self._get_error(failed[0]))
            if call.builder is not None:
                self._builder.build_fields(call)
                return self._start_after(call, call.needs)
        except (ValueError, TypeError) as error:
            return self.finish(call, {"state": "failed"}, error)
        if call.window is None or call.window.free:
            return self._start(call)
        return call.window.waiting.append(call)

    def _start(self, call: Call) -> None:
        call.is_started = True
        self.held_calls = self.held_calls - 1
        call.follows_new_work |= any(need.follows_new_work for need in call.needs)
        if call.window is not None:
            call.window.free -= 1
        if call.coroutine is None:
            self._history.add_call(call)
            return
        self._coroutines.start(call.coroutine, partial(self._run_child, call))

    def _run_child(self, call: Call) -> None:
        assert call.coroutine is not None
        error: BaseException | None = None
        try:
            call.value = self._execute(call.request.subject, call.request.args, call.request.kwargs)
        except BaseException as raised:  # noqa: BLE001 - its future raises it
            error = raised
        call.follows_new_work = call.coroutine.follows_new_work
        self._coroutines.mark_returned(call.coroutine)
        self.finish(call, {"state": "succeeded" if error is None else "failed"}, error)
        self._coroutines.pass_baton()
