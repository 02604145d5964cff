"""`warrener subscriptions`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

import typer

from warrener_services.cli.options import JsonOption, ProjectOption, add_command_group, print_result

_EPILOG = """\
A subscription keeps its events for a day, in one order. Without one, none is stored.

[bold]Examples[/bold]
  warrener subscriptions add portal --about runs --about data
  warrener subscriptions events portal --after 1207 --follow
  warrener subscriptions add ops --state failed --webhook https://example.org/hook --secret secret://ops
"""
_SubscriptionArgument = Annotated[str, typer.Argument(metavar="NAME", help="The subscription.")]


def register(app: typer.Typer) -> None:
    """Add the commands."""
    commands: dict[str, Callable[..., None]] = {
        "list": list_subscriptions,
        "add": add,
        "remove": remove,
        "events": events,
    }
    add_command_group(app, "subscriptions", "Keep events for watchers, and push them.", _EPILOG, commands)


def list_subscriptions(*, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """List the subscriptions."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import format_one_line, print_json, print_line, print_table

    with Client() as client:
        found = client.list_subscriptions(project=project)
    if as_json or not found:
        print_json(found) if as_json else print_line(
            "There is no subscription. `warrener subscriptions add NAME` makes one."
        )
        return
    rows = [
        (
            subscription.name,
            "; ".join(", ".join(values) for values in subscription.rule.values() if isinstance(values, list)) or "all",
            format_one_line(subscription.rule.get("webhook", "AMQP" * ("amqp" in subscription.rule))),
            format_one_line(subscription.trouble),
        )
        for subscription in found
    ]
    print_table(("SUBSCRIPTION", "EVENTS", "PUSHED TO", "TROUBLE"), rows)


def add(
    name: _SubscriptionArgument,
    *,
    about: Annotated[list[str] | None, typer.Option(help="runs, tasks or data; default: all.")] = None,
    workflow: Annotated[list[str] | None, typer.Option(help="Only runs and tasks of this workflow.")] = None,
    owner: Annotated[list[str] | None, typer.Option(help="Only runs and tasks of this owner.")] = None,
    state: Annotated[list[str] | None, typer.Option(help="Only this state, such as failed.")] = None,
    dataset: Annotated[list[str] | None, typer.Option(help="Only versions of this data set.")] = None,
    webhook: Annotated[str | None, typer.Option(metavar="URL", help="Post the events there.")] = None,
    secret: Annotated[str | None, typer.Option(help="secret://NAME of the gateway, which signs them.")] = None,
    amqp: Annotated[bool, typer.Option("--amqp", help="Publish them to the queue watch.PROJECT.NAME.")] = False,
    project: ProjectOption = None,
    as_json: JsonOption = False,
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
            **{field: values or [] for field, values in lists.items()},
        )
    print_result(
        done, f"{name} keeps its events; `warrener subscriptions events {name} --follow` shows them.", as_json=as_json
    )


def remove(name: _SubscriptionArgument, *, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """End a subscription."""
    from warrener.client.sync_client import Client

    with Client() as client:
        done = client.unsubscribe(name, project=project)
    print_result(done, f"{name} is removed.", as_json=as_json)


def events(
    name: _SubscriptionArgument,
    *,
    after: Annotated[int | None, typer.Option(help="The offset of the last event that you have.")] = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Wait for more.")] = False,
    project: ProjectOption = None,
) -> None:
    """Print events in their order, each as a line of JSON."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import format_json as json_line
    from warrener_services.cli.formatting.terminal import print_line

    with Client() as client:
        while (page := client.poll_events(name, after=after, wait_s=10 * follow, project=project)).events or follow:
            after = page.offset
            for event in page.events:
                print_line(json_line(event))
