"""Gives each call of a workflow function a name that is unique in its run."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import suppress
from typing import Any

from warrener.sdk.futures import Future, Request
from warrener.sdk.introspection.signatures import bind_arguments
from warrener.sdk.values.secret_arguments import find_secrets, is_secret_name
from warrener.sdk.workflow_function.call_values import to_relative
from warrener.sdk.workflow_function.calls import NotReadyError
from warrener.sdk.workflow_function.task_fields import FieldBuilder, get_program_name, iter_leaves

DRIVER_TASK = "workflow"
"""The name of the task that executes the function of a Python workflow."""
_MAX_NAME_LENGTH = 120
_INVALID_NAME_PATTERN = re.compile(r"[^A-Za-z0-9._-]+")
_MAX_OUTPUT_KEY_LENGTH = 70
_INVALID_OUTPUT_KEY_PATTERN = re.compile(r"[^A-Za-z0-9._/*-]+")
_ITEM_KEY_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,39}")


class CallNames:
    """The names of the calls of one run. A replay chooses the same ones.

    Args:
        calls: The names of the calls that have been made.
        get_prefix: Returns how the names of the executing workflow's calls start.
        resolve: Returns the value of a future for a placeholder, or raises `NotReadyError`.
        is_recorded: Returns whether the history that is being replayed has a call with a name.
    """

    def __init__(
        self,
        calls: Container[str],
        get_prefix: Callable[[], str],
        resolve: Callable[[Future[Any]], Any],
        is_recorded: Callable[[str], bool],
    ) -> None:
        self._is_recorded = is_recorded
        self._calls = calls
        self._get_prefix = get_prefix
        self._resolve = resolve
        self._name_counts = {DRIVER_TASK: 1}
        self._item_counts = Counter[tuple[str, str]]()

    def name_call(self, request: Request) -> str:
        """Return the name of a call that is not part of a map."""
        base = self._get_base_name(request)
        options: Mapping[str, Any] = request.options  # Only the jobs of a Snakefile have an `item`.
        key = options.get("item", "") if options.get("name") else self._get_output_key(request)
        return self.make_item_name(self._qualify(base), key) if key else self.make_name(base)

    def name_map(self, first: Request) -> str:
        """Return the name of a map, given the request for its first item."""
        return self.make_name(self._get_base_name(first))

    def list_keys(self, name: str, requests: Sequence[Request], items: Sequence[Any]) -> list[str]:
        """Return the key of each item of the map with a name, for `make_item_name`."""
        keys = _list_item_keys(items)
        # A replay keeps the names of the first execution, which may have known of no secret.
        if keys and _has_secret(requests[0], items) and not any(self._is_recorded(f"{name}[{key}]") for key in keys):
            keys = []
        return keys or [self._get_output_key(request) or str(n) for n, request in enumerate(requests)]

    def make_name(self, preferred: str) -> str:
        """Return `preferred` for its first use, and then add `-2`, `-3` and so on."""
        base = name = self._qualify(preferred)
        while name in self._name_counts:
            self._name_counts[base] += 1
            name = f"{base}-{self._name_counts[base]}"
        self._name_counts[name] = 1
        return name

    def make_item_name(self, base: str, key: str) -> str:
        """Return `base[key]` for its first use, and then `base-2[key]` and so on."""
        name = f"{base}[{key}]"
        while name in self._calls:
            self._item_counts[base, key] += 1
            name = f"{base}-{self._item_counts[base, key] + 1}[{key}]"
        return name

    def _get_base_name(self, request: Request) -> str:
        subject = request.subject
        if name := request.options.get("name"):
            return str(name)
        return str(get_program_name(subject) if request.kind == "shell" else getattr(subject, "name", subject.__name__))

    def _get_output_key(self, request: Request) -> str:
        """Return the first output of a command as a part of its name, or nothing if it is not known yet."""
        if request.kind == "shell":
            with suppress(NotReadyError):
                for path in iter_leaves(
                    FieldBuilder(request.options, request.kwargs, self._resolve).get_files("outputs")
                ):
                    return _INVALID_OUTPUT_KEY_PATTERN.sub("-", to_relative(path))[-_MAX_OUTPUT_KEY_LENGTH:]
        return ""

    def _qualify(self, name: str) -> str:
        own = _INVALID_NAME_PATTERN.sub("-", name).strip("._-") or "task"
        return (self._get_prefix() + own)[-_MAX_NAME_LENGTH:]


def _has_secret(first: Request, items: Sequence[Any]) -> bool:
    """Return whether an item of a map is a secret text."""
    arguments: Mapping[str, Any] = first.kwargs
    if first.kind != "shell":
        with suppress(TypeError):  # The call reports that itself.
            arguments = bind_arguments(first.subject.function, first.args, first.kwargs)[0]
    if isinstance(items[0], str) and any(is_secret_name(name) for name, one in arguments.items() if one is items[0]):
        return True
    return bool(find_secrets("\n".join(item for item in items if isinstance(item, str))))


def _list_item_keys(items: Sequence[Any]) -> list[str]:
    """Return the text of each item of a map if all are short and distinct, and otherwise nothing."""
    names = (
        item.call.name.rpartition("[")[2][:-1] if isinstance(item, Future) and item.call.group else item
        for item in items
    )
    keys = [name if isinstance(name, str) and _ITEM_KEY_PATTERN.fullmatch(name) else "" for name in names]
    return keys if all(keys) and len({*keys}) == len(keys) else []
