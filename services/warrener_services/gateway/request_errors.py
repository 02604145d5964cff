"""Convert pydantic validation errors in requests into messages that name the field and say how to fix it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from warrener.core.errors import InvalidRequestError
from warrener.core.validation_messages import MAX_PROBLEMS, format_error_detail, format_path, suggest_name


class MalformedRequestError(InvalidRequestError):
    """A request has fields that do not match the API schema."""

    status = 422

    def __init__(self, problems: Sequence[str]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(self.problems))


class InvalidJsonError(MalformedRequestError):
    """A request body is not valid JSON."""

    status = 400


def build_request_error(
    errors: Sequence[Mapping[str, Any]], source: str, known: Sequence[str]
) -> MalformedRequestError:
    """Build one error from the first few pydantic errors.

    `source` is `body` or `query`. `known` lists the valid field names, which are used to suggest corrections.
    """
    is_invalid_json = any(
        error["type"] == "json_invalid" or (error["type"] == "missing" and not error["loc"]) for error in errors
    )
    return (InvalidJsonError if is_invalid_json else MalformedRequestError)(
        list(dict.fromkeys(_format_problem(error, source, known) for error in errors[:MAX_PROBLEMS]))
    )


def _format_problem(error: Mapping[str, Any], source: str, known: Sequence[str]) -> str:
    steps = [step for step in error["loc"] if step not in ("str", "dict[str,any]", "constrained-str")]
    location = format_path(steps)
    match error["type"]:
        case "json_invalid":
            return f"the body is not valid JSON: {error.get('ctx', {}).get('error', error['msg'])}"
        case "extra_forbidden":
            return f"{location}: there is no such field{suggest_name(steps[-1], known)}"
        case "missing":
            return f"{location}: this field is missing" if location else "the body is missing; send JSON"
        case "model_type" | "model_attributes_type" | "dict_type" if not location:
            return "the body: expected a JSON object"
        case _:
            return f"{location or source}: {format_error_detail(error)}"
