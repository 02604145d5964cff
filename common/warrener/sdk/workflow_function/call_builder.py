"""Turns the request for a call into the task that the scheduler gets.

That takes three steps: `prepare` when the function makes the call, `build_fields` when the futures among its arguments
have ended, and `describe` when a turn reports it.
"""

from __future__ import annotations

import hashlib
import inspect
import json
from collections import Counter, deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import deepcopy
from typing import Any

from warrener.sdk.caller.random_streams import is_generator
from warrener.sdk.caller.state import format_variables
from warrener.sdk.django_sites import to_plain_values
from warrener.sdk.encoding import STATE_ARGUMENT, SerializationError
from warrener.sdk.futures import Future, replace_futures
from warrener.sdk.introspection.signatures import bind_arguments
from warrener.sdk.workflow_function.call_files import CallFiles, list_patterns
from warrener.sdk.workflow_function.call_state import CallState, get_changed_variables
from warrener.sdk.workflow_function.call_values import CallValues
from warrener.sdk.workflow_function.calls import MAX_EDGES, Call, NotReadyError, hash_call
from warrener.sdk.workflow_function.host import Host
from warrener.sdk.workflow_function.outdated_originals import OutdatedOriginals, is_referenced
from warrener.sdk.workflow_function.task_fields import (
    FieldBuilder,
    apply_defaults,
    describe,
    drop_empty,
    iter_leaves,
    to_json,
)

MAX_CALL_BYTES = 400 * 1024


class CallBuilder:
    """Builds the calls of one run.

    Args:
        host: The connection to the run.
        values: Encodes arguments.
        software: The contents of the requirements files that software options name; see `get_software_key`.
        state: Adds what a call inherits from the function's process.
        files: The files that calls write.
        originals: The objects of which tasks have changed their copies.
        resolve: Returns the value of a future for a placeholder, or raises `NotReadyError`.
    """

    def __init__(
        self,
        host: Host,
        values: CallValues,
        software: Mapping[str, Any],
        *,
        state: CallState,
        files: CallFiles,
        originals: OutdatedOriginals,
        resolve: Callable[[Future[Any]], Any],
    ) -> None:
        self._host = host
        self._values = values
        self._software = software
        self._state = state
        self._files = files
        self._originals = originals
        self._resolve = resolve
        self._signature_counts = Counter[str]()
        self._generators: dict[int, object] = {}
        self._recent_tasks = deque[Call](maxlen=2)

    def prepare(self, call: Call) -> None:
        """Record a call's arguments as they are now, and find the futures among them."""
        request = call.request
        defaults = call.owner.defaults
        options = apply_defaults({} if call.kind == "wait" else defaults, request.options)
        needs = [*iter_leaves(options.pop("needs", None))]
        if not all(isinstance(need, Future) for need in needs):
            raise TypeError("needs= takes futures, as in needs=setup.submit(); a plain call has ended when it returns")
        values = given = request.kwargs
        if call.kind == "shell":
            self._state.add_to_command(call, options)
        if call.kind == "task":
            given, values = bind_arguments(request.subject.function, request.args, request.kwargs)
            self._check_generators(given)
            self._keep_originals(call, given, is_private=bool(options.get("private_arguments")))
        self._originals.check(given, f"passes the unchanged original to {call.name}")
        futures = list[Future[Any]]()
        call.arguments = self._values.encode_arguments(
            to_plain_values(given) if options.get("worker") else given,
            futures.append,
            is_stored=call.kind == "task",
            is_call=True,
        )
        if call.kind == "task":
            self._state.add_to_task(call, options, values, [future.call for future in futures])
        replace_futures(options, futures.append)
        call.after = [need.call for need in needs]
        call.needs = [*dict.fromkeys([*(future.call for future in futures), *call.after])]
        call.sources = [*call.needs]
        subject = request.subject.__qualname__ if call.kind == "task" else request.subject
        subject = options["name"] if call.kind == "wait" else subject
        call.summary = f"{subject}({self._values.describe(call.arguments)})"[:200]
        earlier = call.owner.awaited + sum(map(hash_call, call.after))
        identity = [call.kind, subject, self._values.identify(call.arguments)]
        if call.needs:  # Its placeholders are filled in later.
            used = {name: one for name, one in values.items() if call.kind == "shell" or f"{{{name}" in repr(options)}
            options, values = deepcopy((options, used))
        call.builder = FieldBuilder(options, values, self._resolve)
        call.request = request._replace(options=options, args=(), kwargs={})  # type: ignore[arg-type]
        with suppress(NotReadyError):
            self._files.register_outputs(call)
        if call.kind == "shell":
            files = {name: options.get(name) for name in ("inputs", "outputs")}
            identity.append(self._values.identify(self._values.encode_arguments(files, id, is_stored=False)))
        alone = hashlib.sha256(json.dumps(identity).encode()).hexdigest()[:24]
        identity.insert(3, earlier)  # The histories of unfinished runs have signatures in this form.
        digest = hashlib.sha256(json.dumps(identity).encode()).hexdigest()[:24]
        self._signature_counts[digest] += 1
        call.signature = self._host.choose_signature(f"{digest}-{self._signature_counts[digest]}", alone)

    def _keep_originals(self, call: Call, arguments: Mapping[str, Any], *, is_private: bool) -> None:
        """Remember a task's arguments until it has ended, unless nothing else refers to them soon after the call."""
        for earlier in (earlier for earlier in self._recent_tasks if not earlier.changes):
            kept = earlier.originals
            earlier.originals = {name: kept[name] for name in [name for name in kept if is_referenced(kept, name)]}
        call.originals = {} if is_private else {**arguments}
        self._recent_tasks.append(call)

    def _check_generators(self, arguments: Mapping[str, Any]) -> None:
        for name in (name for name, value in arguments.items() if is_generator(value)):
            if id(arguments[name]) in self._generators:
                raise ValueError(
                    f"an earlier call has got a copy of the random number generator {name}, so this one would draw the "
                    "same numbers; give each call a seed or a generator of its own, for example from rng.spawn(n)"
                )
            self._generators[id(arguments[name])] = arguments[name]

    def build_fields(self, call: Call) -> None:
        """Complete a call's fields, and add the calls that write the files which it names."""
        assert call.builder is not None
        self._files.register_outputs(call)
        builder, request, call.builder = call.builder, call.request, None
        if call.kind == "wait":
            call.fields = {**to_json(request.subject), **builder.build_task_fields()}
            return
        if call.kind == "task" and request.options.get("worker"):
            call.fields = _build_worker_fields(builder, call)
        elif call.kind == "shell":
            secrets = call.arguments["secrets"]
            call.fields |= builder.build_job_fields(self._software)
            call.fields |= {"shell": builder.build_script(request.subject, secrets), **secrets.build_command_fields()}
        else:  # A function is cached only on request.
            fields = builder.build_job_fields(self._software)
            fields = drop_empty({"description": describe(request.subject), "cache": False, **fields})
            call.fields = {**fields, **call.fields, "gets_upstream": True}
        declared = [*iter_leaves(builder.get_files("inputs"))]
        words = [*builder.words, *self._values.list_words(call.arguments)]
        self._files.add_sources(call, words, declared)

    def describe(self, call: Call, get_argument: Callable[[str], tuple[bool, Any]]) -> dict[str, Any]:
        """Return the `NewCall` for a call, with the `sources` and `values` from which its worker makes a manifest.

        `get_argument` returns whether the result of the call with a name is encoded, and that result.
        """
        described: dict[str, Any] = {"name": call.name, "signature": call.signature, "summary": call.summary}
        if variables := get_changed_variables(call):
            described["variables"] = variables
        if call.iteration:
            described["iteration"] = call.iteration
        if call.is_cleanup:
            described["is_cleanup"] = True
        if call.is_cancelled or not call.fields:  # The scheduler ends it at once.
            return described
        if call.is_hidden:
            return described | {"task": call.fields, "is_hidden": True}
        task = dict(call.fields)
        values = list[str]()
        try:
            if call.kind == "task":
                self._state.add_named_files(call)
                arguments, values = self._values.complete_arguments(call.arguments, get_argument)
                task |= {"call": {**task["call"], "args": arguments}} if "call" in task else {"kwargs": arguments}
        except SerializationError as error:
            return described | {"problem": str(error)}
        if (size_bytes := len(json.dumps(task))) > MAX_CALL_BYTES:
            problem = f"the call has {size_bytes:,} bytes (limit: {MAX_CALL_BYTES:,}); pass a path or a pattern instead"
            return described | {"problem": problem}
        sources = [one for need in call.sources for one in (need.coroutine.awaited_files if need.coroutine else [need])]
        if patterns := list_patterns(sources)[:MAX_EDGES] if task.keys() & {"shell", "function"} else ():
            task["upstream_outputs"] = patterns
        if "call" in task and any(one.kind == "shell" or one.outputs for one in sources):
            task["call"]["upstream_outputs"] = list_patterns(sources)[:MAX_EDGES]
        after = dict.fromkeys([*call.after, *(() if "cache" in task else call.effects)])
        predecessors = (need.coroutine.last if need.coroutine else need for need in (*call.needs, *call.sources))
        return described | {
            "task": task,
            "needs": [*{need.n for need in (*predecessors, call.previous) if need and need.n is not None}][:MAX_EDGES],
            "after": [need.name for need in after if need.kind != "workflow" and need.outputs is None][:MAX_EDGES],
            "may_reuse": not call.follows_new_work,
            "lost_file": self._host.find_lost_file(call),
            "changed_input": self._host.find_changed_input(call),
            "sources": [one.source for one in sorted({*sources}, key=lambda one: one.number) if one.source],
            "values": values,
        }


def _build_worker_fields(builder: FieldBuilder, call: Call) -> dict[str, Any]:
    """Return the fields of a call to a worker. So far, the call has those from `Host.locate_function`."""
    task = call.request.subject
    changed = call.arguments["nodes"].get(STATE_ARGUMENT, {}).get("values", ())
    fields = builder.build_call_fields(task.__name__)
    fields["call"] |= drop_empty({
        "reference": call.fields["function"],
        "fingerprint": call.fields.get("fingerprint"),
        "changed_variables": format_variables(changed) or None,
        "is_async": inspect.iscoroutinefunction(inspect.unwrap(task.function)) or None,
        "isolate": task.settings.get("isolate") or None,
    })  # fmt: skip
    return drop_empty({"description": describe(task), **fields, "cache": False})
