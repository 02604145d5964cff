"""Finds the adapter of a target's batch system, and reads the site's templates for it."""

from __future__ import annotations

import json
from typing import Any, Final

from warrener.config.target_address import BATCH_SYSTEMS_GROUP
from warrener.core.errors import InvalidSettingsError
from warrener.formats.validation_messages import format_name, suggest_name
from warrener.plugins import PluginGroup
from warrener.workflows.spec.batch_options import BATCH_OPTIONS
from warrener_plugins.hpc.batch.system import RESOURCE_TEMPLATES, BatchSystem, TemplateFields

BATCH_SYSTEMS: Final = PluginGroup[BatchSystem](BATCH_SYSTEMS_GROUP, "batch system", BatchSystem)


def parse_templates(system: type[BatchSystem], target_config: str) -> dict[str, str]:
    """Return the templates in the setting `target_config`, or raise `InvalidSettingsError`.

    A system without default templates has the same options at every site, and ignores the setting.
    """
    templates: dict[str, Any] = json.loads(target_config) if target_config and system.default_templates else {}
    known = (*RESOURCE_TEMPLATES, *BATCH_OPTIONS)
    for name, template in templates.items():
        setting = f"target_config.{format_name(name)}"
        if name not in known:
            advice = suggest_name(name, known) or f"; use {', '.join(RESOURCE_TEMPLATES)}, or one of `target_options`"
            raise InvalidSettingsError(f"{setting}: {system.title} has no such setting{advice}")
        if not isinstance(template, str):
            example = system.default_templates.get(name) or system.default_templates.get("cpus", "")
            raise InvalidSettingsError(f'{setting}: write the options as one text, such as "{example}"')
        try:
            TemplateFields().render(template)
        except (LookupError, AttributeError, ValueError) as error:
            fields = ", ".join(f"{{{field}}}" for field in TemplateFields._fields)
            raise InvalidSettingsError(f"{setting} is invalid ({error}); it may contain {fields}") from None
    return templates
