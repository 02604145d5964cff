"""Settings: read once, in main(), from the environment; frozen, and passed down.

Every field is the variable `WARRENER_<FIELD>`, or the content of the file that `WARRENER_<FIELD>_FILE` names. Nothing
else in the library reads the environment. The settings stand in groups, a file each.
"""

from __future__ import annotations

import difflib
import os
from collections.abc import Mapping
from typing import Any, Self

from pydantic import ValidationError

from warrener.errors import InvalidSettings
from warrener.settings.agent import AgentSettings
from warrener.settings.alerts import AlertSettings
from warrener.settings.files import SUFFIX, read_setting_files
from warrener.settings.gateway import GatewaySettings
from warrener.settings.presets import PRESETS
from warrener.settings.scheduler import SchedulerSettings
from warrener.settings.site import SiteSettings
from warrener.settings.worker import WorkerSettings
from warrener.values.problems import in_words

_PREFIX = "WARRENER_"
_OTHER_VARIABLES = frozenset(
    f"{_PREFIX}{name}"
    for name in (
        "CRASH_AT",
        "RUN",
        "TASK",
        "ATTEMPT",
        "OUTPUT",
        "FUNCTION",
        "SIMULATIONS",
        "DEFER_TOKEN",
        "CACHED",
        "PROGRESS",
        "LAST_PROGRESS",
        "CHECKPOINT",
        "RESUME",
    )
)
"""Our variables that are no settings: for tests, for logs, and for jobs and isolated functions."""


def _told(says: str) -> str:
    return f" {says}" if says.startswith("must ") else f": {says}"


class Settings(AlertSettings, SiteSettings, WorkerSettings, SchedulerSettings, GatewaySettings, AgentSettings):
    """The settings of a program. A part that needs one group of settings takes that group."""

    @classmethod
    def read(cls, **given: Any) -> Self:
        """Read the environment and the files that it names; `given` values win.

        Raises InvalidSettings, which names each wrong variable.
        """
        cls._refuse_unknown(os.environ)
        variables = {f"{_PREFIX}{name.upper()}": name for name in cls.model_fields if name not in given}
        files = {variables[name]: text for name, text in read_setting_files(os.environ, variables).items()}
        said = {name: os.environ[variable] for variable, name in variables.items() if variable in os.environ}
        told = said | files | given
        try:
            return cls.model_validate({**PRESETS.get(told.get("preset", "laptop"), {}), **told})
        except ValidationError as error:
            problems = [
                f"WARRENER_{field.upper()}{SUFFIX if field in files else ''}{_told(in_words(problem))}"
                for problem in error.errors(include_url=False)
                for field in [str(problem["loc"][0]) if problem["loc"] else ""]
            ]
            raise InvalidSettings("\n".join(problems)) from error

    @classmethod
    def _refuse_unknown(cls, environ: Mapping[str, str]) -> None:
        """Raise InvalidSettings for unknown variables of our prefix: a misspelt one must not be ignored."""
        settings = {f"{_PREFIX}{name.upper()}" for name in cls.model_fields}
        known = settings | {name + SUFFIX for name in settings} | _OTHER_VARIABLES
        unknown = sorted(name for name in environ if name.startswith(_PREFIX) and name not in known)
        if unknown:
            near = [difflib.get_close_matches(name, known, n=1) for name in unknown]
            raise InvalidSettings(
                "\n".join(
                    f"{name}: there is no such setting" + (f"; did you mean {match[0]}?" if match else "")
                    for name, match in zip(unknown, near, strict=True)
                )
            )
