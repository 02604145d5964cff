"""Overrides, which change a setting of all services while they are running."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import timedelta

from pydantic import ValidationError

from warrener.api.admin import ConfigValueView, ObjectChange, SettingDefinition
from warrener.config.dynamic import DYNAMIC_SETTINGS, get_retentions
from warrener.config.settings import PLUGIN_SETTINGS, Settings
from warrener.core.errors import NotFoundError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import (
    format_error_detail,
    format_name,
    suggest_name,
)
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.configuration import get_setting_values
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.gateway.kinds.base import (
    KindRequest,
    PreparedSection,
    describe_change,
    handles,
    parse_definitions,
)


@handles("list", "setting")
async def list_settings(request: KindRequest) -> Sequence[ConfigValueView]:
    """List the settings that are overridden. For any other setting, each service uses its local value."""
    rows = await request.gateway.read(lambda tx: tx.configuration.list_all())
    return [ConfigValueView.from_row(row) for row in rows if row.value is not None]


@handles("get", "setting")
async def get_setting(request: KindRequest) -> ConfigValueView:
    """Return the override of a setting."""
    for view in await list_settings(request):
        if view.name == request.name:
            return view
    raise NotFoundError(
        f"the setting {format_name(request.name)!r} is not overridden; `warrener admin get settings` lists the "
        "overrides, and `warrener config show` the values on this host"
    )


@handles("apply", "setting")
async def prepare_settings(request: KindRequest, file: Mapping[str, Json]) -> PreparedSection:
    """Override a setting. `warrener up` and the services that have a Serf agent receive it within seconds."""
    settings = parse_definitions(file, "settings", SettingDefinition, _validate_setting)

    def write(journal: EventJournal) -> list[ObjectChange]:
        old = {
            name: {"value": value} for name, value in get_setting_values(journal.tx.configuration.list_all()).items()
        }
        for name, setting in settings.items():
            if old.get(name) != dict(setting):
                journal.tx.configuration.set(name, setting.value, journal.now)
        changes = [_describe_override(request, journal.tx, name, old.get(name), settings[name]) for name in settings]
        for name, before in old.items():
            if request.prune and name not in settings:
                journal.tx.configuration.set(name, None, journal.now)
                change = describe_change(f"setting/{name}", before, None)
                change.differences.append("it returns to its default, or to the value in a service's own settings")
                changes.append(change)
        return changes

    return PreparedSection(write, lambda _: request.gateway.reload_config())


def _describe_override(
    request: KindRequest, tx: Transaction, name: str, old: Json, new: SettingDefinition
) -> ObjectChange:
    def parse(value: str) -> timedelta:
        return get_retentions(Settings.model_validate({name: value})).get(name, timedelta.max)

    change = describe_change(f"setting/{name}", old, dict(new))
    before = parse(old["value"]) if old else request.gateway.retentions.get(name, timedelta.max)
    if parse(new.value) >= before or not (old or tx.file_references.list_projects()):  # Without runs, nothing expires.
        return change
    differences = [*change.differences, f"what is older than {new.value} is deleted"]
    return change.model_copy(update={"is_loss": True, "differences": differences})


@handles("delete", "setting")
async def delete_setting(request: KindRequest) -> ObjectChange:
    """Remove an override, so that each service uses its local value again."""
    await get_setting(request)
    await request.gateway.write(lambda tx: tx.configuration.set(request.name, None, request.gateway.clock.now()))
    await request.gateway.reload_config()
    return request.describe_deletion()


def _validate_setting(name: str, setting: SettingDefinition) -> None:
    if name not in DYNAMIC_SETTINGS:
        if name in Settings.model_fields or name in PLUGIN_SETTINGS.list_names():
            raise ValueError(
                f"{name} is read only when a service starts: set WARRENER_{name.upper()} for the service and "
                f"restart it; only these settings can be changed at runtime: {', '.join(sorted(DYNAMIC_SETTINGS))}"
            )
        raise ValueError(
            f"there is no setting {format_name(name)!r} that can be changed at runtime"
            f"{suggest_name(name, DYNAMIC_SETTINGS)}"
        )
    try:
        Settings.model_validate({name: setting.value})
    except ValidationError as error:
        raise ValueError(format_error_detail(error.errors(include_url=False)[0])) from error
