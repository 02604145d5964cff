"""`warrener settings`: the settings of this host's programs, and the presets.

`warrener config`: the settings that can change while programs run.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.config.settings import Settings


_SETTINGS_EPILOG = """\
[bold]Examples[/bold]
  warrener settings                    # every setting, its value, and who says so
  warrener settings lease              # what it means, and what more of it costs
  warrener settings --preset fleet     # what a preset changes, as lines for a file of the environment
"""


def show_settings(
    name: Annotated[str, typer.Argument(metavar="[NAME]", help="One setting, such as lease.")] = "",
    *,
    preset: Annotated[str, typer.Option(metavar="NAME", help="Show a preset: laptop, lab or fleet.")] = "",
    as_json: JsonOption = False,
) -> None:
    """Show the settings that programs started here would have."""
    from warrener.config.settings import Settings

    if preset:
        _print_preset(preset, as_json=as_json)
        return
    settings = Settings.read()
    if name:
        _explain_setting(settings, name.lower().removeprefix("warrener_"), as_json=as_json)
    else:
        _print_settings(settings, as_json=as_json)


def _print_preset(name: str, *, as_json: bool) -> None:
    from warrener.config.base import PRESETS
    from warrener.core.errors import InvalidRequestError
    from warrener_services.cli.formatting.terminal import print_json, print_line

    changes = next((values for known, values in PRESETS.items() if known == name), None)
    if changes is None:
        raise InvalidRequestError(f"there is no preset {name!r}; the presets are {', '.join(PRESETS)}")
    if as_json:
        print_json(changes)
        return
    print_line(f"# WARRENER_PRESET={name} is short for" if changes else f"# {name} has the defaults")
    for setting, value in changes.items():
        print_line(f"WARRENER_{setting.upper()}={value}")


def _print_settings(settings: Settings, *, as_json: bool) -> None:
    from warrener.config.reference import SETTING_GROUPS, format_value, list_setting_names
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_table

    sources = {name: _get_setting_source(settings, name) for name in type(settings).model_fields}
    values = {name: format_value(name, getattr(settings, name)) for name in sources}
    if as_json:
        print_json({name: {"value": values[name], "from": sources[name]} for name in values})
        return
    for group in SETTING_GROUPS.values():
        print_line((group.__doc__ or "").strip())
        rows = [(name, values[name], sources[name]) for name in list_setting_names(group)]
        print_table(("SETTING", "VALUE", "FROM"), rows)
        print_line()
    print_line(
        "`warrener settings NAME` explains one. Each is the variable WARRENER_<NAME> of the programs that you start."
    )
    print_line("The values of `warrener config list` go before these.")


def _explain_setting(settings: Settings, name: str, *, as_json: bool) -> None:
    from warrener.config.base import PRESETS
    from warrener.config.dynamic import DYNAMIC_SETTINGS
    from warrener.config.reference import format_default, format_value, get_descriptions
    from warrener.core.errors import InvalidRequestError
    from warrener.core.validation import suggest_name
    from warrener_services.cli.formatting.terminal import print_json, print_line

    if name not in get_descriptions():
        raise InvalidRequestError(f"there is no setting {name!r}{suggest_name(name, get_descriptions())}")
    value, default = format_value(name, getattr(settings, name)), format_default(name)
    presets = {preset: changes[name] for preset, changes in PRESETS.items() if name in changes}
    if as_json:
        details: Mapping[str, object] = {
            "name": name,
            "value": value,
            "from": _get_setting_source(settings, name),
            "default": default,
            "presets": presets,
            "live": name in DYNAMIC_SETTINGS,
            "configured": _fetch_dynamic_value(name),
            "meaning": get_descriptions()[name],
        }
        print_json(details)
        return
    print_line(f"WARRENER_{name.upper()} is {value or 'not set'}, from {_get_setting_source(settings, name)}.")
    print_line(get_descriptions()[name])
    print_line(f"Default: {default or 'not set'}." + "".join(f" {preset}: {text}." for preset, text in presets.items()))
    if name in DYNAMIC_SETTINGS:
        print_line(f"It can change while programs run: warrener config set {name} VALUE")
        if (configured := _fetch_dynamic_value(name)) is None:
            print_line("The values of `warrener config list` go before it.")
        else:
            print_line(f"Running programs have {configured} instead: that is configured for all of them.")


def _fetch_dynamic_value(name: str) -> str | None:
    """Return the value that is configured for all programs; None if there is none, or no gateway tells it."""
    from warrener.client.sync_client import Client
    from warrener.config.dynamic import DYNAMIC_SETTINGS
    from warrener.core.errors import WarrenerError

    if name not in DYNAMIC_SETTINGS:
        return None
    try:
        with Client(overload_timeout_s=0) as client:
            return next((item.value for item in client.list_config() if item.name == name), None)
    except WarrenerError:
        return None


def _get_setting_source(settings: Settings, name: str) -> str:
    """Name the source of a setting's value."""
    from warrener.config.base import PRESETS
    from warrener.config.secret_files import FILE_SUFFIX

    variable = f"WARRENER_{name.upper()}"
    if os.environ.get(variable + FILE_SUFFIX):
        return f"the file of {variable}{FILE_SUFFIX}"
    if variable in os.environ:
        return "the environment"
    return f"preset {settings.preset}" if name in PRESETS[settings.preset] else "default"


_EPILOG = """\
[bold]Examples[/bold]
  warrener config set log debug     # every program with an agent, within seconds
  warrener config list
  warrener config unset log         # as each program's own WARRENER_LOG says

  warrener config set keep_runs 90d

Most settings are read once, when a program starts: [bold]warrener settings NAME[/bold] says which can change.
"""

config = typer.Typer(
    help="Change settings of all programs while they run.",
    epilog=_EPILOG,
    no_args_is_help=True,
    rich_markup_mode="rich",
)

SettingArgument = Annotated[str, typer.Argument(metavar="NAME", help="A setting, such as log.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.command("settings", epilog=_SETTINGS_EPILOG, rich_help_panel="Programs")(show_settings)
    app.add_typer(config, name="config", rich_help_panel="Programs")


@config.command("list")
def list_configured(*, as_json: JsonOption = False) -> None:
    """List the configured settings."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import format_age, print_json, print_line, print_table

    with Client() as client:
        found = client.list_config()
    if as_json:
        print_json(found)
    elif not found:
        print_line("Nothing is configured: every program lives by its own settings.")
    else:
        print_table(
            ("NAME", "VALUE", "VERSION", "CHANGED"),
            [(item.name, item.value, str(item.version), format_age(item.at)) for item in found],
            right=("VERSION",),
        )


@config.command("set")
def set_value(
    name: SettingArgument, value: Annotated[str, typer.Argument(metavar="VALUE")], *, as_json: JsonOption = False
) -> None:
    """Configure a setting for all programs."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        done = client.set_config(name.lower(), value)
    if as_json:
        print_json(done)
        return
    print_line(
        f"{done.name} is {done.value}, version {done.version}."
        " `warrener up` and programs with an agent take it over in seconds."
    )


@config.command("unset")
def unset(name: SettingArgument, *, as_json: JsonOption = False) -> None:
    """Let each program's own setting hold again."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        done = client.unset_config(name.lower())
    if as_json:
        print_json(done)
        return
    print_line(f"{done.name} is as each program's own settings say, version {done.version}.")
