"""Pending values, which stand for results and parameters while a workflow function is traced.

A pending value can be passed to a task, returned, and indexed. Every other operation needs the real value, so each of
Python's special methods raises an error that says what to write instead.
"""

from __future__ import annotations

import dataclasses
import typing
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Any, NoReturn, Protocol

from warrener.sdk.values import Source

if TYPE_CHECKING:
    from warrener.core.errors import InvalidWorkflowError


class PendingOwner(Protocol):
    """The trace that created a pending value."""

    is_in_user_code: bool
    """Whether the workflow function is running, as opposed to Warrener's own code or code after the trace."""

    def select(self, reference: Reference, key: object) -> Pending:
        """Return a part of a pending value."""

    def reject(self, reference: Reference, use: str, advice: str, *, is_final: bool = True) -> InvalidWorkflowError:
        """Return the error for a use that needs the real value. If `is_final`, catching it does not save the trace."""


@dataclass(frozen=True)
class DeclaredFile:
    """An output file of a shell command, which becomes an input of the tasks that receive its path."""

    pattern: str
    """A template that is a glob for the file, and for the corresponding files of the other items of a map."""
    template: str | None
    """A template for the exact path, if other tasks can render it."""


@dataclass(frozen=True)
class Reference:
    """What the tracer knows about a pending value."""

    owner: PendingOwner
    source: Source
    label: str
    """How the value is named in errors."""
    hint: Any = Any
    """The annotated type."""
    task: str | None = None
    """The task that computes the value, or None for a parameter or an item."""
    waits_for: tuple[str, ...] = ()
    """The tasks of an inlined workflow that returns None, which this value stands for."""
    is_map: bool = False
    """Whether the value is the whole result of a map."""
    is_parameter: bool = False
    branches: tuple[tuple[str, str], ...] = ()
    """The switch and the case of each branch in which the value was created, outermost first."""
    files: Any = None
    """The `DeclaredFile`s that the value names, in the shape of the value, or of one item if `is_map`."""

    @property
    def may_be_none(self) -> bool:
        """Whether the value can be None according to its annotation."""
        return any(
            option in (Any, object, None, NoneType) or isinstance(option, typing.TypeVar)
            for option in list_alternatives(self.hint)
        )


def list_alternatives(hint: Any) -> list[Any]:
    """Return the members of a union, or else the type itself, without `Annotated`, `NewType` and aliases."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Annotated:
        return list_alternatives(arguments[0])
    if origin in (typing.Union, UnionType):
        return [option for argument in arguments for option in list_alternatives(argument)]
    if origin is typing.Literal and None in arguments:
        return [hint, NoneType]
    inner = getattr(hint, "__supertype__", None) or getattr(hint, "__value__", None)
    return [hint] if inner is None else list_alternatives(inner)


def get_main_type(hint: Any) -> Any:
    """Return `X` for `X` and for `X | None`, and `Any` for other unions."""
    options = [option for option in list_alternatives(hint) if option is not NoneType]
    return options[0] if len(options) == 1 else Any


def is_record_type(hint: Any) -> bool:
    """Return whether a type is a dataclass, a named tuple or a pydantic model."""
    return isinstance(hint, type) and (
        dataclasses.is_dataclass(hint) or hasattr(hint, "_fields") or hasattr(hint, "model_fields")
    )


class Pending:
    """A value that is known only when the workflow runs.

    It has no public attributes, because `result.name` selects a field of the value.
    """

    __slots__ = ("_reference",)

    def __init__(self, reference: Reference) -> None:
        object.__setattr__(self, "_reference", reference)

    def __getitem__(self, key: object) -> Pending:
        reference = get_reference(self)
        return reference.owner.select(reference, key)

    def __getattr__(self, name: str) -> Pending:
        if name.startswith("__"):  # Libraries probe for optional protocols.
            raise AttributeError(name)
        return self[name]

    def __copy__(self) -> Pending:
        return self

    def __deepcopy__(self, _: object) -> Pending:
        return self

    def __repr__(self) -> str:
        # Debuggers also call this, and recover from its error.
        reference = get_reference(self)
        if reference.owner.is_in_user_code:
            raise reference.owner.reject(reference, "formatted as text", _FORMAT_ADVICE, is_final=False)
        return f"<pending: {reference.label}>"

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        # `isinstance` reads this attribute before it answers False.
        reference = get_reference(self)
        if reference.owner.is_in_user_code:
            raise reference.owner.reject(reference, "inspected or converted", TASK_ADVICE, is_final=False)
        return Pending


def get_reference(pending: Pending) -> Reference:
    """Return what a pending value stands for."""
    reference: Reference = object.__getattribute__(pending, "_reference")
    return reference


TASK_ADVICE = "pass it to a task, and do this there"
BRANCH_ADVICE = "let a task return True or False, and write branch(condition, lambda: …, lambda: …)"
_FORMAT_ADVICE = (
    'pass it to a task and format it there, or use a placeholder without the f, as in shell("echo {x}", x=value) '
    'or outputs="{x}.csv"'
)
_BINARY_OPERATORS = "add sub mul matmul truediv floordiv mod divmod pow lshift rshift and xor or"
_REJECTED_METHODS: Mapping[tuple[str, str], str] = {
    ("used as a condition", BRANCH_ADVICE): "bool",
    ("compared", f"compare it in a task; to choose between tasks, {BRANCH_ADVICE}"): "eq ne lt le gt ge contains",
    (
        "iterated or unpacked",
        "write my_task.map(value) to run a task for each item, or value[0] and value[1] to select items",
    ): "iter next reversed aiter anext",
    ("measured with len()", TASK_ADVICE): "len length_hint sizeof",
    ("formatted as text", _FORMAT_ADVICE): "str format bytes",
    ("used as a key or in a set", "put it in a list, or use it as a value of the dictionary"): "hash",
    ("used in a calculation", TASK_ADVICE): " ".join(
        [*(prefix + name for name in _BINARY_OPERATORS.split() for prefix in ("", "r", "i")), "neg pos abs invert"]
    ),
    (
        "used as a number",
        f"{TASK_ADVICE}; for a loop, let a task return the list, and write my_task.map(…)",
    ): "int float complex index round trunc floor ceil",
    ("used as a path", "pass it to a task, and open the file there"): "fspath vfspath",
    ("called", f"{TASK_ADVICE}; only value[key] and value.field work in a workflow"): "call",
    ("changed", "pass it to a task that returns the changed value"): "setitem delitem setattr delattr",
    ("awaited", "remove await; Warrener runs async tasks itself"): "await",
    ("used in a with statement", TASK_ADVICE): "enter exit aenter aexit",
    (
        "inspected or converted",
        TASK_ADVICE,
    ): "dir reduce reduce_ex getstate buffer array replace instancecheck subclasscheck",
}
"""The special methods that need the real value, without their underscores, by the use and the advice in the error."""


def _build_rejection(use: str, advice: str) -> Callable[..., NoReturn]:
    def reject(self: Pending, /, *_args: object, **_kwargs: object) -> NoReturn:
        reference = get_reference(self)
        raise reference.owner.reject(reference, use, advice)

    return reject


for (_use, _advice), _names in _REJECTED_METHODS.items():
    for _name in _names.split():
        setattr(Pending, f"__{_name}__", _build_rejection(_use, _advice))
