"""The interface between the generic routes and the functions that implement the verbs of a kind."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, TypeVar

from pydantic import BaseModel, ValidationError

from warrener.api.admin import ObjectChange
from warrener.api.kinds import Verb
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import (
    ValidationProblem,
    convert_validation_error,
    format_problems,
)
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.config_diff import diff_configs
from warrener_services.gateway.context import PROPAGATION_DELAY_S, GatewayContext
from warrener_services.gateway.permissions import current_access

F = TypeVar("F", bound=Callable[..., Awaitable[Any]])
M = TypeVar("M", bound=BaseModel)

_MAX_DIFFERENCES = 1_000


@dataclass(frozen=True, slots=True)
class KindRequest:
    """An authorized request for one object, or for all objects of a kind.

    Attributes:
        gateway: The gateway that has received the request.
        name: The object's name. It may be any short text.
        kind: The name of the kind, for a function that serves several.
        project: The selected project, if the kind's scope is `project`.
        by: The user who applies or deletes the object.
        prune: Whether each section of the applied file lists all objects of its kind.
    """

    gateway: GatewayContext
    name: str = ""
    kind: str = ""
    project: str = ""
    by: str = ""
    prune: bool = False

    @property
    def caller(self) -> ApiCaller:
        """The client that has sent the request."""
        return current_access.get().caller

    def describe_deletion(self, *warnings: str) -> ObjectChange:
        """Return the response to a request that has deleted its object."""
        return ObjectChange(
            object=f"{self.kind}/{self.name}".rstrip("/"), outcome="deleted", warnings=[*warnings], is_loss=True
        )


class PreparedSection(NamedTuple):
    """The validated section of a file.

    Attributes:
        write: Stores the objects, or raises `InvalidWorkflowError`. The transaction is rolled back in a dry run or if
            another section is invalid, so this function must change nothing else.
        finish: Is called after the commit with the result of `write`, to which it may add warnings.
        describe_omitted: Returns a sentence for each object that pruning keeps, although the file does not name it.
    """

    write: Callable[[EventJournal], list[ObjectChange]]
    finish: Callable[[list[ObjectChange]], Awaitable[None]] | None = None
    describe_omitted: Callable[[Transaction], list[str]] | None = None


HANDLERS: dict[tuple[str, Verb], Callable[..., Awaitable[Any]]] = {}
"""The function for each kind and verb. Its docstring describes the route in the OpenAPI document.

It takes a `KindRequest` and, if the operation has one, the request model, and returns the response model. A function
for `apply` instead takes the whole file, and returns a `PreparedSection`. If kinds share it, it is called once.
"""


def handles(verb: Verb, *kinds: str) -> Callable[[F], F]:
    """Return a decorator that registers a function in `HANDLERS`."""

    def register(function: F) -> F:
        HANDLERS.update({(kind, verb): function for kind in kinds})
        return function

    return register


def parse_definitions(
    file: Mapping[str, Json], section: str, model: type[M], check: Callable[[str, M], object]
) -> dict[str, M]:
    """Return the definitions in a section by name. `check` raises `ValueError` for one that is invalid otherwise.

    Raises:
        InvalidWorkflowError: With the problems of all definitions.
    """
    found = {}
    problems = list[ValidationProblem]()
    for name, fields in file[section].items():
        try:
            found[name] = model.model_validate(fields)
            check(name, found[name])
        except ValidationError as error:
            problems += (problem for problem, _ in convert_validation_error(error, model, (section, name)))
        except ValueError as error:
            problems.append(ValidationProblem((section, name), str(error)))
    if problems:
        raise InvalidWorkflowError(format_problems(problems))
    return found


def describe_change(reference: str, old: Json, new: Json, warnings: Sequence[str] = ()) -> ObjectChange:
    """Compare two definitions of an object. `old` is `None` if the object is new, and `new` if it is deleted."""
    outcome: Literal["created", "changed", "unchanged", "deleted"]
    if old is None:
        outcome = "created"
    elif new is None:
        outcome = "deleted"
    else:
        outcome = "unchanged" if old == new else "changed"
    return ObjectChange(
        object=reference,
        outcome=outcome,
        differences=[] if old is None else diff_configs(old, new)[:_MAX_DIFFERENCES],
        warnings=[*warnings],
        is_loss=old is not None and _omits_part(old, new),
    )


def _omits_part(old: Json, new: Json) -> bool:
    """Return whether a definition lacks a field or a list's entry that an earlier one has."""
    if isinstance(old, dict) and isinstance(new, dict):
        return any(_omits_part(value, new.get(key)) for key, value in old.items())
    if isinstance(old, list) and isinstance(new, list):
        return any(item not in new for item in old)
    return old is not None and new is None


async def wait_for_schedulers() -> None:
    """Wait until the schedulers have had time to read a committed change."""
    await asyncio.sleep(PROPAGATION_DELAY_S)
