"""Looks: the dispatcher asks a worker for a file, a URL, or the job of a framework. They take no slot."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from warrener.core.field_types import Sentence, Storable, Word
from warrener.core.json_utils import Json
from warrener.messages.base import Body, BootText, Part

MOST_LOOKS = 10
LOOK_WITHIN_S = 20.0
"""A look that takes longer counts as a fault of its target."""
_Place = Annotated[str, Field(max_length=2_000)]


class LookAt(Part):
    """One look. `at` is a place, or the id of a job, which `end` kills first; `job` is as it was launched."""

    what: Literal["file", "http", "job", "end"]
    at: _Place
    done: _Place = ""
    framework: Word = ""
    job: Json = None


class Sighting(Part):
    """The result of a look.

    A place is `there` or `absent`, and its `mark` changes when it does. A job is `running`, has `succeeded` or
    `failed`, or is `absent`. `down`: the target cannot be asked now. `refused`: this worker must not ask it.
    """

    state: Literal["there", "absent", "running", "succeeded", "failed", "down", "refused"]
    mark: Annotated[Sentence, Storable] = ""
    says: Annotated[Sentence, Storable] = ""
    output: Json = None


class AskLooks(Body):
    """Looks for one life of a worker, straight into its control queue. Signed as orders are."""

    kind: Literal["ask-looks/1"] = "ask-looks/1"
    boot: BootText
    token: BootText
    looks: list[LookAt] = Field(min_length=1, max_length=MOST_LOOKS)


class Sightings(Body):
    """The answer, in the order of the looks, under `look.<worker>.<token>`."""

    kind: Literal["sightings/1"] = "sightings/1"
    sightings: list[Sighting] = Field(max_length=MOST_LOOKS)
