"""Unreadable input: pydantic's findings as sentences that name the field and what to do."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from pydantic import BaseModel, ValidationError

from warrener.core.errors import Refused
from warrener.core.validation import ENOUGH, in_words, join, meant


class UnreadableRequest(Refused):
    """A request with fields that break the contract."""

    status = 422

    def __init__(self, problems: Sequence[str]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(self.problems))

    @staticmethod
    def of(error: ValidationError, model: type[BaseModel]) -> UnreadableRequest:
        """Return the problems of a body that should fit a model."""
        return unreadable(error.errors(include_url=False), "body", list(model.model_fields))


class NoJson(UnreadableRequest):
    """A body that is no JSON at all."""

    status = 400


def unreadable(found: Sequence[Mapping[str, Any]], source: str, known: Sequence[str]) -> UnreadableRequest:
    """Make one refusal of pydantic's first findings in a `body` or `query`; `known` are the valid fields."""
    broken = any(one["type"] == "json_invalid" or (one["type"] == "missing" and not one["loc"]) for one in found)
    return (NoJson if broken else UnreadableRequest)(
        list(dict.fromkeys(_sentence(one, source, known) for one in found[:ENOUGH]))
    )


def _sentence(found: Mapping[str, Any], source: str, known: Sequence[str]) -> str:
    steps = [step for step in found["loc"] if step not in ("str", "dict[str,any]", "constrained-str")]
    place = join(steps)
    match found["type"]:
        case "json_invalid":
            return f"the body is no JSON: {found.get('ctx', {}).get('error', found['msg'])}"
        case "extra_forbidden":
            return f"{place}: there is no such field{meant(steps[-1], known)}"
        case "missing":
            return f"{place}: this field is missing" if place else "the body is missing; send JSON"
        case "model_type" | "model_attributes_type" | "dict_type" if not place:
            return "the body: expected a JSON object"
        case _:
            return f"{place or source}: {in_words(found)}"
