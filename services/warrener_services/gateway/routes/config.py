"""Routes for the live configuration, which changes settings of all services while they are running."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from fastapi import Path
from pydantic import ValidationError

from warrener.api.admin import ConfigValueView, SetConfigRequest
from warrener.config.dynamic import DYNAMIC_SETTINGS
from warrener.config.settings import PLUGIN_SETTINGS, Settings
from warrener.core.errors import InvalidRequestError
from warrener.core.validation_messages import format_error_detail, suggest_name
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router

router = create_router(prefix="/config", tags=["config"])

SettingNameParam = Annotated[str, Path(description="The name of a setting, such as `log`.", max_length=100)]


@router.get("", summary="List the live configuration")
async def list_config(gateway: GatewayDep) -> Sequence[ConfigValueView]:
    """List the settings in the live configuration. For any other setting, each service uses its local value."""
    rows = await gateway.read(lambda tx: tx.configuration.list_all())
    return [ConfigValueView.from_row(row) for row in rows if row.value is not None]


@router.put("/{name}", summary="Set a setting for all services")
async def set_config(name: SettingNameParam, request: SetConfigRequest, gateway: GatewayDep) -> ConfigValueView:
    """Set a value in the live configuration. Services that have a Serf agent receive it within seconds."""
    return await _store_setting(gateway, name, request.value)


@router.delete("/{name}", summary="Remove a setting from the live configuration")
async def unset_config(name: SettingNameParam, gateway: GatewayDep) -> ConfigValueView:
    """Remove a setting from the live configuration, so that each service uses its local value again.

    The response contains the version number of this change and an empty value.
    """
    return await _store_setting(gateway, name, None)


async def _store_setting(gateway: GatewayContext, name: str, value: str | None) -> ConfigValueView:
    _validate_setting(name, value)
    now = gateway.clock.now()
    version = await gateway.write(lambda tx: tx.configuration.set(name, value, now))
    await gateway.reload_config()
    return ConfigValueView(name=name, value=value or "", version=version, at=now)


def _validate_setting(name: str, value: str | None) -> None:
    if name not in DYNAMIC_SETTINGS:
        if name in Settings.model_fields or name in PLUGIN_SETTINGS.list_names():
            raise InvalidRequestError(
                f"{name} is read only when a service starts: set WARRENER_{name.upper()} for the service and "
                f"restart it; only these settings can be changed at runtime: {', '.join(sorted(DYNAMIC_SETTINGS))}"
            )
        raise InvalidRequestError(
            f"there is no setting {name!r} that can be changed at runtime{suggest_name(name, DYNAMIC_SETTINGS)}"
        )
    if value is not None:
        try:
            Settings.model_validate({name: value})
        except ValidationError as error:
            raise InvalidRequestError(f"{name}: {format_error_detail(error.errors(include_url=False)[0])}") from error
