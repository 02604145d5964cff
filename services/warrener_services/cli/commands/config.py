"""`warrener settings`: the settings of this host's programs, and the presets.

`warrener config`: the settings that can change while programs run.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import AsJson

if TYPE_CHECKING:
    from warrener.config.settings import Settings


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
    from warrener.config.settings import Settings

    if preset:
        _show_preset(preset, as_json=as_json)
        return
    settings = Settings.read()
    if name:
        _explain(settings, name.lower().removeprefix("warrener_"), as_json=as_json)
    else:
        _show_all(settings, as_json=as_json)


def _show_preset(name: str, *, as_json: bool) -> None:
    from warrener.config.base import PRESETS
    from warrener.core.errors import Refused
    from warrener_services.cli.formatting.terminal import say, say_json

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
    from warrener.config.reference import GROUPS, names_of, value_text
    from warrener_services.cli.formatting.terminal import say, say_json, show_table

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
    from warrener.config.base import PRESETS
    from warrener.config.dynamic import LIVE
    from warrener.config.reference import default_of, meanings, value_text
    from warrener.core.errors import Refused
    from warrener.core.validation import meant
    from warrener_services.cli.formatting.terminal import say, say_json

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
    from warrener.client.sync_client import Client
    from warrener.config.dynamic import LIVE
    from warrener.core.errors import WarrenerError

    if name not in LIVE:
        return None
    try:
        with Client(patience_s=0) as client:
            return next((one.value for one in client.configuration() if one.name == name), None)
    except WarrenerError:
        return None


def _said_by(settings: Settings, name: str) -> str:
    """Name the source of a setting's value."""
    from warrener.config.base import PRESETS
    from warrener.config.secret_files import SUFFIX

    variable = f"WARRENER_{name.upper()}"
    if os.environ.get(variable + SUFFIX):
        return f"the file of {variable}{SUFFIX}"
    if variable in os.environ:
        return "the environment"
    return f"preset {settings.preset}" if name in PRESETS[settings.preset] else "default"


_EPILOG_CONFIG = """\
[bold]Examples[/bold]
  warrener config set log debug     # every program with an agent, within seconds
  warrener config list
  warrener config unset log         # as each program's own WARRENER_LOG says

  warrener config set keep_runs 90d

Most settings are read once, when a program starts: [bold]warrener settings NAME[/bold] says which can change.
"""

config = typer.Typer(
    help="Change settings of all programs while they run.",
    epilog=_EPILOG_CONFIG,
    no_args_is_help=True,
    rich_markup_mode="rich",
)

TheName = Annotated[str, typer.Argument(metavar="NAME", help="A setting, such as log.")]


def register_config(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(config, name="config", rich_help_panel="Programs")


@config.command("list")
def list_configured(*, as_json: AsJson = False) -> None:
    """List the configured settings."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import ago, say, say_json, show_table

    with Client() as client:
        found = client.configuration()
    if as_json:
        say_json(found)
    elif not found:
        say("Nothing is configured: every program lives by its own settings.")
    else:
        show_table(
            ("NAME", "VALUE", "VERSION", "CHANGED"),
            [(one.name, one.value, str(one.version), ago(one.at)) for one in found],
            right=("VERSION",),
        )


@config.command("set")
def set_value(
    name: TheName, value: Annotated[str, typer.Argument(metavar="VALUE")], *, as_json: AsJson = False
) -> None:
    """Configure a setting for all programs."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        done = client.configure(name.lower(), value)
    if as_json:
        say_json(done)
        return
    say(
        f"{done.name} is {done.value}, version {done.version}."
        " `warrener up` and programs with an agent take it over in seconds."
    )


@config.command("unset")
def unset(name: TheName, *, as_json: AsJson = False) -> None:
    """Let each program's own setting hold again."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        done = client.configure(name.lower(), None)
    if as_json:
        say_json(done)
        return
    say(f"{done.name} is as each program's own settings say, version {done.version}.")
