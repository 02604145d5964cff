"""`warrener config`: show this host's settings."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.config.config_file import Configuration, load_configuration
from warrener.core.errors import InvalidRequestError, WarrenerError
from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    print_json,
    print_line,
    print_table,
)
from warrener_services.cli.local_settings import read_settings
from warrener_services.cli.options import JsonOption, open_client

if TYPE_CHECKING:
    from warrener.config.settings import Settings


_SETTINGS_EPILOG = """
[bold]Examples[/bold]
  warrener config show                   # all settings, with their sources
  warrener config show lease             # explain one setting
  warrener config show --preset fleet    # print a preset's variables
"""


_EPILOG = """
[bold]Examples[/bold]
  warrener config                       # the settings on this host
  warrener admin set setting/log debug  # override it in running services
  warrener admin delete setting/log

[bold]Settings are environment variables, or keys of warrener.toml. The main ones are[/bold]
  WARRENER_STATE                     the directory for all local state
  WARRENER_GATEWAY, WARRENER_TOKEN   the gateway's URL and access token
  WARRENER_BROKER, WARRENER_STORE    RabbitMQ and PostgreSQL, for a cluster
  WARRENER_GOSSIP, WARRENER_KEYS     Serf and its keys, for a cluster

Most settings are read only at startup. `warrener config show NAME` says whether a setting can be overridden.
"""

config = create_group("Show the settings on this host.", _EPILOG)


@config.command("show", epilog=_SETTINGS_EPILOG)
def show_settings(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The setting to explain, e.g. lease.")] = "",
    *,
    preset: Annotated[str, typer.Option(metavar="NAME", help="Show a preset: laptop, lab or fleet.")] = "",
    as_json: JsonOption = False,
) -> None:
    """Show the settings that apply in this directory, and where each comes from."""
    from warrener_services.cli.settings_reference import ALL_SETTINGS

    if preset:
        _print_preset(preset, as_json=as_json)
        return
    settings = read_settings(ALL_SETTINGS, opens_state=False)
    if name:
        _explain_setting(settings, name.lower().removeprefix("warrener_"), as_json=as_json)
    else:
        _print_settings(settings, as_json=as_json)


def _print_preset(name: str, *, as_json: bool) -> None:
    from warrener.config.base import PRESETS

    changes = next((values for known, values in PRESETS.items() if known == name), None)
    if changes is None:
        raise InvalidRequestError(f"there is no preset {name!r}; the presets are {', '.join(PRESETS)}")
    if as_json:
        print_json(changes)
        return
    print_line(f"# WARRENER_PRESET={name} is equivalent to" if changes else f"# {name} uses the defaults")
    for setting, value in changes.items():
        print_line(f"WARRENER_{setting.upper()}={value}")


def _print_settings(settings: Settings, *, as_json: bool) -> None:
    from warrener_services.cli.settings_reference import SETTING_GROUPS, format_value, list_setting_names

    configuration = load_configuration()
    sources = {name: _get_setting_source(settings, name, configuration) for name in type(settings).model_fields}
    values = {name: format_value(name, getattr(settings, name)) for name in sources}
    if as_json:
        print_json({name: {"value": values[name], "from": sources[name]} for name in values})
        return
    for group in SETTING_GROUPS.values():
        print_line((group.__doc__ or "").strip())
        rows = [(name, values[name], sources[name]) for name in list_setting_names(group)]
        print_table(("SETTING", "VALUE", "SOURCE"), rows)
        print_line()
    print_line("Set a value in warrener.toml, or with WARRENER_<NAME>. `warrener config show NAME` explains a setting.")
    print_line("Overrides (`warrener admin get settings`) take precedence over these values.")


def _explain_setting(settings: Settings, name: str, *, as_json: bool) -> None:
    from warrener.config.base import PRESETS
    from warrener.config.dynamic import DYNAMIC_SETTINGS
    from warrener.formats.validation_messages import suggest_name
    from warrener_services.cli.settings_reference import format_default, format_value, get_descriptions

    if name not in get_descriptions():
        raise InvalidRequestError(f"there is no setting {name!r}{suggest_name(name, get_descriptions())}")
    value = format_value(name, getattr(settings, name))
    default = format_default(name)
    source = _get_setting_source(settings, name, load_configuration())
    presets = {preset: changes[name] for preset, changes in PRESETS.items() if name in changes}
    if as_json:
        details: Mapping[str, object] = {
            "name": name,
            "value": value,
            "from": source,
            "default": default,
            "presets": presets,
            "live": name in DYNAMIC_SETTINGS,
            "configured": _fetch_dynamic_value(name),
            "meaning": get_descriptions()[name],
        }
        print_json(details)
        return
    print_line(f"WARRENER_{name.upper()} is {value or 'not set'}, from {source}.")
    print_line(get_descriptions()[name])
    print_line(f"Default: {default or 'not set'}." + "".join(f" {preset}: {text}." for preset, text in presets.items()))
    if name in DYNAMIC_SETTINGS:
        print_line(f"To change it without a restart: warrener admin set setting/{name} VALUE")
        if (configured := _fetch_dynamic_value(name)) is None:
            print_line("An override (`warrener admin get settings`) takes precedence over this value.")
        else:
            print_line(f"Running services use the override {configured} instead.")


def _fetch_dynamic_value(name: str) -> str | None:
    """Return the override of a setting, or `None` if it has none or the gateway is down."""
    from warrener.config.dynamic import DYNAMIC_SETTINGS

    if name not in DYNAMIC_SETTINGS:
        return None
    try:
        with open_client(overload_timeout_s=0) as client:
            return next((item.value for item in client.get("settings") if item.name == name), None)
    except WarrenerError:
        return None


def _get_setting_source(settings: Settings, name: str, configuration: Configuration) -> str:
    """Describe where a setting's value comes from."""
    from warrener.config.base import PRESETS
    from warrener.config.secret_files import FILE_SUFFIX

    variable = f"WARRENER_{name.upper()}"
    if os.environ.get(variable + FILE_SUFFIX):
        return f"the file in {variable}{FILE_SUFFIX}"
    if variable in os.environ:
        return "the environment"
    if (value := configuration.values.get(name)) is not None:
        return value.location + (f" (profile {value.profile})" if value.profile else "")
    if name == "state" and name in settings.model_fields_set:
        return "the project"
    return f"preset {settings.preset}" if name in PRESETS[settings.preset] else "default"
