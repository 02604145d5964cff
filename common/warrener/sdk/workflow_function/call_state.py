"""Gives a call what it inherits from the process of its workflow function.

For a task, that is its function, its caller's variables, and the fingerprint of the code and the values that it can
reach. For a command, it is the environment.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from warrener.sdk.caller.state import format_variables
from warrener.sdk.encoding import CODE_ARGUMENT, STATE_ARGUMENT, VARIABLES_ARGUMENT
from warrener.sdk.state_encryption import hash_variable
from warrener.sdk.workflow_function.call_values import CallValues
from warrener.sdk.workflow_function.calls import Call
from warrener.sdk.workflow_function.fingerprints import Fingerprints
from warrener.sdk.workflow_function.host import Host
from warrener.sdk.workflow_function.task_fields import drop_empty, iter_leaves

_MAX_NAMED_VARIABLES = 100
_PROCESS_STATE = "the environment, the command line or the directory"


class CallState:
    """Adds the state of the function's process to the fields and the hidden arguments of calls.

    Args:
        host: Captures the state, and locates functions.
        values: Encodes arguments.
        fingerprints: Those of the code package, unless it comes from version 0.3.
        get_run_defaults: Returns the default options of the main coroutine.
        is_output: Returns whether a word names an output that a call has declared.
    """

    def __init__(
        self,
        host: Host,
        values: CallValues,
        fingerprints: Fingerprints | None,
        get_run_defaults: Callable[[], Mapping[str, Any]],
        is_output: Callable[[str], bool],
    ) -> None:
        self._host = host
        self._values = values
        self._fingerprints = fingerprints
        self._get_run_defaults = get_run_defaults
        self._is_output = is_output
        self._map_states: dict[tuple[str, bool], tuple[dict[str, Any], dict[str, Any]]] = {}
        self._task_roots: frozenset[int] | None = None
        self._task_variables: dict[str, Any] = {}
        self._named_environment: dict[str, str] = {}
        self._worker_states: dict[str, dict[str, str]] = {}

    def add_to_task(
        self, call: Call, options: Mapping[str, Any], values: Mapping[str, Any], producers: Sequence[Call]
    ) -> None:
        """Add the state to a task whose arguments have been encoded.

        Args:
            call: The task.
            options: Its options, with the defaults.
            values: The values of its function's parameters.
            producers: The calls of the futures among its arguments.
        """
        self._add_caller_state(call, options)
        self._add_fingerprint(call, options, producers)
        if self._fingerprints and call.roots is not None and not options.get("worker"):
            call.path_names = self._fingerprints.paths.list_for_call(
                call.roots, call.request.subject.function, values, group=call.group
            )
        if self._named_environment and "fingerprint" in call.fields:
            text = json.dumps([call.fields["fingerprint"], self._named_environment])
            call.fields = {**call.fields, "fingerprint": hashlib.sha256(text.encode()).hexdigest()}

    def add_to_command(self, call: Call, options: dict[str, Any]) -> None:
        """Give a command the environment variables that the function has set, or raise `RuntimeError`."""
        caller = self._host.get_caller()
        if caller.get_changed_directory():
            raise RuntimeError(
                "the workflow has changed its current directory, but the paths of a command are relative to the "
                "workflow's; change back before this call"
            )
        own = {*(options.get("env") or ()), *(options.get("secrets") or ())}
        changed = {name: value for name, value in caller.get_changed_environment().items() if name not in own}
        if removed := [name for name, value in changed.items() if value is None]:
            raise RuntimeError(
                f"the workflow has removed the environment variable {removed[0]}, which a command cannot be given; "
                "do that in the command"
            )
        # The worker must see the paths, because they are inputs or decide which programs the command finds.
        hidden = {name: value for name, value in changed.items() if value and not self._names_files(name, value)}
        if hidden:
            call.fields = {"caller_env": caller.encrypt_environment(hidden)}
        digests = {name: hash_variable(value, caller.directory) for name, value in hidden.items()}
        if changed:
            options["env"] = {**changed, **digests, **(options.get("env") or {})}

    def add_named_files(self, call: Call) -> None:
        """Give a task that can start the files that its code names. Its upstream tasks may have written them."""
        options = call.request.options
        if self._fingerprints and call.roots is not None and (call.path_names or options.get("cache")):
            declared = map(str, iter_leaves(options.get("inputs")))
            files = self._fingerprints.find_files(call.path_names, declared, is_cached=bool(options.get("cache")))
            nodes = call.arguments["nodes"]
            nodes[CODE_ARGUMENT] = {**nodes[CODE_ARGUMENT], **drop_empty({"files": files})}

    def _add_caller_state(self, call: Call, options: Mapping[str, Any]) -> None:
        """Give a task its function and its caller's state. The items of a map are made together, and share both."""
        key = (call.group, self._values.has_pickles(call.arguments))
        if not call.group or key not in self._map_states:
            task = call.request.subject
            pickled = self._host.get_caller().code
            start = len(pickled)
            fields, hidden = self._host.locate_function(task)
            roots = self._fingerprints.find_task(task.function, pickled[start:]) if self._fingerprints else None
            self._task_roots = roots
            own = {name: options.get(name) for name in ("env", "secrets")}
            self._named_environment = {}
            self._task_variables = {}
            hidden |= self._host.get_caller().capture(
                task.function,
                own_variables=[name for variables in own.values() for name in variables or ()],
                has_own_environment=any(value != self._get_run_defaults().get(name) for name, value in own.items()),
                has_callbacks=key[1],
                named_environment=self._named_environment if options.get("cache") else None,
                later_imports=self._fingerprints.list_later_imports(roots) if self._fingerprints and roots else (),
                originals=self._task_variables,
            )
            self._map_states = {key: (fields, hidden)}
        call.fields, hidden = self._map_states[key]
        if not options.get("private_arguments"):
            call.variables = self._task_variables
        self._values.add_hidden_arguments(call.arguments, hidden)
        if worker := options.get("worker"):
            self._check_worker_state(worker, hidden.get(VARIABLES_ARGUMENT, {}))

    def _add_fingerprint(self, call: Call, options: Mapping[str, Any], producers: Sequence[Call]) -> None:
        """Give a task the fingerprint of what it can reach. `producers` are the calls of the futures that it gets."""
        if (fingerprints := self._fingerprints) is None or self._task_roots is None or "fingerprint" not in call.fields:
            return
        roots = self._task_roots | fingerprints.find(call.arguments["code"])
        roots = roots.union(*map(fingerprints.list_values, {one.roots for one in producers if one.kind != "shell"}))
        if options.get("worker"):  # The other calls of its process may have left any value there.
            roots |= fingerprints.list_values()
        digests = call.arguments["nodes"].get(VARIABLES_ARGUMENT, {})
        call.roots = fingerprints.add_variables(roots, digests)
        digest, argument = fingerprints.compute(call.roots, is_cached=bool(options.get("cache")))
        details = {"earlier": call.fields["fingerprint"], "unread": fingerprints.list_unread(call.roots, digests)}
        details["parts"] = argument["parts"] | {f"${name}": one[:8] for name, one in self._named_environment.items()}
        self._values.add_hidden_arguments(call.arguments, {CODE_ARGUMENT: {**argument, **drop_empty(details)}})
        call.fields = {**call.fields, "fingerprint": digest}

    def _check_worker_state(self, worker: str, digests: Mapping[str, str]) -> None:
        """Raise `RuntimeError` if a call needs another state than the earlier calls of its worker, which share it."""
        needed = {name: digest for name, digest in digests.items() if ":" in name}
        needed[_PROCESS_STATE] = digests.get("process", "")
        taken = self._worker_states.setdefault(worker, {})
        if changed := [name for name, digest in needed.items() if taken.get(name, digest) != digest]:
            raise RuntimeError(
                f"the workflow has changed {format_variables(changed)} since an earlier call of the worker {worker}, "
                "whose process takes its caller's state only once; pass the value as an argument"
            )
        taken.update(needed)

    def _names_files(self, variable: str, value: str) -> bool:
        return variable.endswith("PATH") or os.path.lexists(value) or self._is_output(value)


def get_changed_variables(call: Call) -> dict[str, str]:
    """Return the `variables` of a `NewCall`."""
    nodes = call.arguments.get("nodes", {})
    changed = nodes.get(STATE_ARGUMENT, {}).get("values", ())
    digests = nodes.get(VARIABLES_ARGUMENT, {})
    named = {name: digests[name] for name in sorted(digests) if name in changed or ":" not in name}
    if "process" in named:
        named[_PROCESS_STATE] = named.pop("process")
    return {name: named[name][-8:] for name in [*named][:_MAX_NAMED_VARIABLES]}
