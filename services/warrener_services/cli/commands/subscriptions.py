"""`warrener subscriptions`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

import typer

from warrener_services.cli.options import AsJson, InProject, add_group, tell

_EPILOG = """\
A subscription keeps its events for a day, in one order. Without one, none is stored.

[bold]Examples[/bold]
  warrener subscriptions add portal --about runs --about data
  warrener subscriptions events portal --after 1207 --follow
  warrener subscriptions add ops --state failed --webhook https://example.org/hook --secret secret://ops
"""
_Name = Annotated[str, typer.Argument(metavar="NAME", help="The subscription.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    commands: dict[str, Callable[..., None]] = {
        "list": list_subscriptions,
        "add": add,
        "remove": remove,
        "events": events,
    }
    add_group(app, "subscriptions", "Keep events for watchers, and push them.", _EPILOG, commands)


def list_subscriptions(*, project: InProject = None, as_json: AsJson = False) -> None:
    """List the subscriptions."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import one_line, say, say_json, show_table

    with Client() as client:
        found = client.subscriptions(project=project)
    if as_json or not found:
        say_json(found) if as_json else say("There is no subscription. `warrener subscriptions add NAME` makes one.")
        return
    rows = [
        (
            one.name, "; ".join(", ".join(some) for some in one.rule.values() if isinstance(some, list)) or "all",
            one_line(one.rule.get("webhook", "AMQP" * ("amqp" in one.rule))), one_line(one.trouble),
        )
        for one in found
    ]  # fmt: skip
    show_table(("SUBSCRIPTION", "EVENTS", "PUSHED TO", "TROUBLE"), rows)


def add(
    name: _Name,
    *,
    about: Annotated[list[str] | None, typer.Option(help="runs, tasks or data; default: all.")] = None,
    workflow: Annotated[list[str] | None, typer.Option(help="Only runs and tasks of this workflow.")] = None,
    owner: Annotated[list[str] | None, typer.Option(help="Only runs and tasks of this owner.")] = None,
    state: Annotated[list[str] | None, typer.Option(help="Only this state, such as failed.")] = None,
    dataset: Annotated[list[str] | None, typer.Option(help="Only versions of this data set.")] = None,
    webhook: Annotated[str | None, typer.Option(metavar="URL", help="Post the events there.")] = None,
    secret: Annotated[str | None, typer.Option(help="secret://NAME of the gateway, which signs them.")] = None,
    amqp: Annotated[bool, typer.Option("--amqp", help="Publish them to the queue watch.PROJECT.NAME.")] = False,
    project: InProject = None,
    as_json: AsJson = False,
) -> None:
    """Keep events from now on. For a subscription that is there, these options take the place of its own."""
    from warrener.client.sync_client import Client

    lists = {"about": about, "workflows": workflow, "owners": owner, "states": state, "datasets": dataset}
    with Client() as client:
        done = client.subscribe(
            name,
            project=project,
            webhook=webhook,
            secret=secret,
            amqp=amqp,
            **{at: some or [] for at, some in lists.items()},
        )
    tell(done, f"{name} keeps its events; `warrener subscriptions events {name} --follow` shows them.", as_json=as_json)


def remove(name: _Name, *, project: InProject = None, as_json: AsJson = False) -> None:
    """End a subscription."""
    from warrener.client.sync_client import Client

    with Client() as client:
        done = client.unsubscribe(name, project=project)
    tell(done, f"{name} is removed.", as_json=as_json)


def events(
    name: _Name,
    *,
    after: Annotated[int | None, typer.Option(help="The offset of the last event that you have.")] = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Wait for more.")] = False,
    project: InProject = None,
) -> None:
    """Print events in their order, each as a line of JSON."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import as_json as json_line
    from warrener_services.cli.formatting.terminal import say

    with Client() as client:
        while (page := client.events(name, after=after, wait_s=10 * follow, project=project)).events or follow:
            after = page.offset
            for event in page.events:
                say(json_line(event))
