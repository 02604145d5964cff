"""Asks for the fields of an approval on the terminal."""

from __future__ import annotations

import sys
from collections.abc import Mapping

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json, dump_json
from warrener.workflows.param_values import ValueReader
from warrener.workflows.spec.params import ParamSpec, resolve_params


def ask_for_values(specs: Mapping[str, ParamSpec]) -> dict[str, Json]:
    """Ask for each value until it is valid. An empty line selects the default, if the value is not required."""
    return {name: _ask(name, spec) for name, spec in specs.items()}


def _ask(name: str, spec: ParamSpec) -> Json:
    kind = " or ".join(map(str, spec.choices)) if spec.choices else spec.type or "any value"
    default = "" if spec.required else f" [{dump_json(spec.default)}]"
    while True:
        sys.stderr.write(f"{name} ({kind}){default}: ")
        sys.stderr.flush()
        text = input()
        try:
            given = ValueReader({name: spec}).read_text(name, text, name) if text else {}
            return resolve_params({name: spec}, given, (), "field")[name]
        except InvalidWorkflowError as error:
            sys.stderr.write(f"{error.problems[0]}\n")
