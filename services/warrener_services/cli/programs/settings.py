"""`warrener settings`: the settings of this host's programs, and the presets."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from warrener.settings import Settings

_EPILOG = """\
[bold]Examples[/bold]
  warrener settings                    # every setting, its value, and who says so
  warrener settings lease              # what it means, and what more of it costs
  warrener settings --preset fleet     # what a preset changes, as lines for a file of the environment
"""


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command("settings", epilog=_EPILOG, rich_help_panel="Programs")(show_settings)


def show_settings(
    name: Annotated[str, typer.Argument(metavar="[NAME]", help="One setting, such as lease.")] = "",
    *,
    preset: Annotated[str, typer.Option(metavar="NAME", help="Show a preset: laptop, lab or fleet.")] = "",
    as_json: AsJson = False,
) -> None:
    """Show the settings that programs started here would have."""
    from warrener.settings import Settings

    if preset:
        _show_preset(preset, as_json=as_json)
        return
    settings = Settings.read()
    if name:
        _explain(settings, name.lower().removeprefix("warrener_"), as_json=as_json)
    else:
        _show_all(settings, as_json=as_json)


def _show_preset(name: str, *, as_json: bool) -> None:
    from warrener.errors import Refused
    from warrener.settings.presets import PRESETS
    from warrener_services.cli.screen import say, say_json

    changes = next((values for known, values in PRESETS.items() if known == name), None)
    if changes is None:
        raise Refused(f"there is no preset {name!r}; the presets are {', '.join(PRESETS)}")
    if as_json:
        say_json(changes)
        return
    say(f"# WARRENER_PRESET={name} is short for" if changes else f"# {name} has the defaults")
    for setting, value in changes.items():
        say(f"WARRENER_{setting.upper()}={value}")


def _show_all(settings: Settings, *, as_json: bool) -> None:
    from warrener.settings.shown import GROUPS, names_of, value_text
    from warrener_services.cli.screen import say, say_json, show_table

    said_by = {name: _said_by(settings, name) for name in type(settings).model_fields}
    values = {name: value_text(name, getattr(settings, name)) for name in said_by}
    if as_json:
        say_json({name: {"value": values[name], "from": said_by[name]} for name in values})
        return
    for group in GROUPS.values():
        say((group.__doc__ or "").strip())
        rows = [(name, values[name], said_by[name]) for name in names_of(group)]
        show_table(("SETTING", "VALUE", "FROM"), rows)
        say()
    say("`warrener settings NAME` explains one. Each is the variable WARRENER_<NAME> of the programs that you start.")
    say("The values of `warrener config list` go before these.")


def _explain(settings: Settings, name: str, *, as_json: bool) -> None:
    from warrener.errors import Refused
    from warrener.settings.live import LIVE
    from warrener.settings.presets import PRESETS
    from warrener.settings.shown import default_of, meanings, value_text
    from warrener.values.problems import meant
    from warrener_services.cli.screen import say, say_json

    if name not in meanings():
        raise Refused(f"there is no setting {name!r}{meant(name, meanings())}")
    value, default = value_text(name, getattr(settings, name)), default_of(name)
    presets = {preset: changes[name] for preset, changes in PRESETS.items() if name in changes}
    if as_json:
        says: Mapping[str, object] = {
            "name": name, "value": value, "from": _said_by(settings, name), "default": default, "presets": presets,
            "live": name in LIVE, "configured": _configured(name), "meaning": meanings()[name],
        }  # fmt: skip
        say_json(says)
        return
    say(f"WARRENER_{name.upper()} is {value or 'not set'}, from {_said_by(settings, name)}.")
    say(meanings()[name])
    say(f"Default: {default or 'not set'}." + "".join(f" {preset}: {text}." for preset, text in presets.items()))
    if name in LIVE:
        say(f"It can change while programs run: warrener config set {name} VALUE")
        if (configured := _configured(name)) is None:
            say("The values of `warrener config list` go before it.")
        else:
            say(f"Running programs have {configured} instead: that is configured for all of them.")


def _configured(name: str) -> str | None:
    """Return the value that is configured for all programs; None if there is none, or no gateway tells it."""
    from warrener.client.blocking import Client
    from warrener.errors import WarrenerError
    from warrener.settings.live import LIVE

    if name not in LIVE:
        return None
    try:
        with Client(patience_s=0) as client:
            return next((one.value for one in client.configuration() if one.name == name), None)
    except WarrenerError:
        return None


def _said_by(settings: Settings, name: str) -> str:
    """Name the source of a setting's value."""
    from warrener.settings.files import SUFFIX
    from warrener.settings.presets import PRESETS

    variable = f"WARRENER_{name.upper()}"
    if os.environ.get(variable + SUFFIX):
        return f"the file of {variable}{SUFFIX}"
    if variable in os.environ:
        return "the environment"
    return f"preset {settings.preset}" if name in PRESETS[settings.preset] else "default"
