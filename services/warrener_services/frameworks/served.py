"""The frameworks that this host serves, from the file WARRENER_FRAMEWORKS."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pydantic import Field

from warrener.errors import InvalidSettings, InvalidWorkflow, TaskFailed
from warrener.framework.registry import adapter_of, blaming
from warrener.messages.wire import NameText
from warrener.settings import Settings
from warrener.values.json_text import Json
from warrener.values.problems import Path, Problem, sentences
from warrener.workflows.data.reading import checked
from warrener.workflows.reading.admin_files import read_admin_file
from warrener.workflows.written import Written

from .performer import FrameworkPerformer


class _FrameworksFile(Written):
    frameworks: dict[NameText, dict[str, Any]] = Field(min_length=1, max_length=100)


def load_frameworks(settings: Settings) -> list[FrameworkPerformer]:
    """Make a performer for each framework; none without the file. Raises InvalidSettings with all problems."""
    found: list[FrameworkPerformer] = []
    gateway = settings.gateway_url if settings.gateway_url.startswith(("http:", "https:")) else ""

    def make(file: Json, place: Callable[[Path], str]) -> None:
        problems: list[Problem] = []
        for name, options in checked(_FrameworksFile, file, (), problems).get("frameworks", {}).items():
            try:
                with blaming("its options"):
                    found.append(FrameworkPerformer(name, adapter_of(name)(options, settings), gateway))
            except TaskFailed as error:
                problems.append(Problem(("frameworks", name), str(error)))
        if problems:
            raise InvalidWorkflow(sentences(problems, place))

    if settings.frameworks is not None:
        try:
            read_admin_file(settings.frameworks, make)
        except InvalidWorkflow as error:
            raise InvalidSettings("\n".join(f"WARRENER_FRAMEWORKS: {one}" for one in error.problems)) from error
    return found
