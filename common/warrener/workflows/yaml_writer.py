"""Writes a workflow definition as YAML."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import yaml

from warrener.core.json_utils import Json
from warrener.workflows.loader import parse_plain_scalar


def dump_yaml(definition: Mapping[str, Json]) -> str:
    """Serialize a workflow definition as YAML."""
    return yaml.dump(
        definition, Dumper=_WorkflowYamlDumper, sort_keys=False, allow_unicode=True, width=100, default_flow_style=False
    )


class _WorkflowYamlDumper(yaml.SafeDumper):
    """A YAML dumper whose output the workflow loader reads back unchanged.

    A string is quoted if the loader would otherwise parse it as another type.
    """

    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002 - repeat shared values instead of writing YAML aliases
        return True


def _represent_text(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    if not text.replace("\n", "").replace("\t", "").isprintable():  # YAML has further line breaks, such as U+0085.
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style='"')
    if "\n" in text and not any(line != line.rstrip() for line in text.split("\n")):
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style="|")
    style = None if isinstance(parse_plain_scalar(text), str) else '"'
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_WorkflowYamlDumper.add_representer(str, _represent_text)
