"""The configuration of all programs while they run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import ValidationError

from warrener.api.admin import ConfiguredAsked, ConfiguredView
from warrener.config.dynamic import LIVE
from warrener.config.settings import Settings
from warrener.core.errors import Refused
from warrener.core.validation import in_words, meant
from warrener.db.rows.configuration import ConfiguredRow
from warrener_services.gateway.routes.dependencies import TheGateway

router = APIRouter(prefix="/configuration", tags=["deployment"])

TheName = Annotated[str, Path(description="The name of a setting, such as `log`.", max_length=100)]


@router.get("", operation_id="configuration", summary="List the configured settings")
async def listed(gateway: TheGateway) -> Sequence[ConfiguredView]:
    """List the configured settings. For any other setting, each program's own value holds."""
    return [_view(row) for row in await gateway.read(lambda tx: tx.configuration.all()) if row.value is not None]


@router.put("/{name}", summary="Configure a setting for all programs")
async def configure(name: TheName, asked: ConfiguredAsked, gateway: TheGateway) -> ConfiguredView:
    """Set a value. Programs with an agent hear of it within seconds."""
    _check(name, asked.value)
    now = gateway.clock.now()
    version = await gateway.write(lambda tx: tx.configuration.set(name, asked.value, now))
    await gateway.heed_configuration()
    return ConfiguredView(name=name, value=asked.value, version=version, at=now)


@router.delete("/{name}", operation_id="unconfigure", summary="Let each program's own setting hold again")
async def forget(name: TheName, gateway: TheGateway) -> ConfiguredView:
    """Unset a setting. The answer has the version of this change, and an empty value."""
    _check(name, None)
    now = gateway.clock.now()
    version = await gateway.write(lambda tx: tx.configuration.set(name, None, now))
    await gateway.heed_configuration()
    return ConfiguredView(name=name, value="", version=version, at=now)


def _check(name: str, value: str | None) -> None:
    if name not in LIVE:
        if name in Settings.model_fields:
            raise Refused(
                f"{name} is read once, when a program starts: set WARRENER_{name.upper()} for it and restart it;"
                f" while programs run, only these can change: {', '.join(sorted(LIVE))}"
            )
        raise Refused(f"there is no setting {name!r} that can change while programs run{meant(name, LIVE)}")
    if value is not None:
        try:
            Settings.model_validate({name: value})
        except ValidationError as error:
            raise Refused(f"{name}: {in_words(error.errors(include_url=False)[0])}") from error


def _view(row: ConfiguredRow) -> ConfiguredView:
    return ConfiguredView(name=row.name, value=row.value or "", version=row.version, at=row.at)
