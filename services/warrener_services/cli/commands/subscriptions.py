"""`warrener events subscriptions`: store state changes for polling clients, webhooks and AMQP consumers."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import format_json, format_one_line, print_line, print_list, print_result
from warrener_services.cli.options import JsonOption, ProjectOption, open_client

_EPILOG = """\
A subscription stores matching events in order for one day. Events that match no subscription are not stored.

[bold]Examples[/bold]
  warrener events subscriptions set portal --topic runs --topic data
  warrener events subscriptions read portal --after 1207 --follow
"""
_SubscriptionArgument = Annotated[str, typer.Argument(metavar="NAME", help="The subscription's name.")]


subscriptions = create_group("Subscribe to state changes of runs, tasks and data sets.", _EPILOG)


@subscriptions.command("list")
def list_subscriptions(*, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """List the subscriptions.

    Example: warrener events subscriptions list
    """
    with open_client() as client:
        found = client.list_subscriptions(project=project)
    rows = [
        (
            subscription.name,
            "; ".join(", ".join(values) for values in subscription.rule.values() if isinstance(values, list)) or "all",
            format_one_line(subscription.rule.get("webhook", "AMQP" * ("amqp" in subscription.rule))),
            format_one_line(subscription.error),
        )
        for subscription in found
    ]
    print_list(
        found,
        ("SUBSCRIPTION", "EVENTS", "PUSHED TO", "ERROR"),
        rows,
        empty="There are no subscriptions. To create one: warrener events subscriptions set NAME",
        as_json=as_json,
    )


@subscriptions.command("set")
def set_subscription(
    name: _SubscriptionArgument,
    *,
    topic: Annotated[list[str] | None, typer.Option(help="runs, tasks or data. Repeatable. Default: all.")] = None,
    workflow: Annotated[list[str] | None, typer.Option(help="Only runs and tasks of this workflow.")] = None,
    owner: Annotated[list[str] | None, typer.Option(help="Only runs and tasks of this owner.")] = None,
    state: Annotated[list[str] | None, typer.Option(help="Only this state, such as failed.")] = None,
    dataset: Annotated[list[str] | None, typer.Option(help="Only versions of this data set.")] = None,
    webhook: Annotated[str | None, typer.Option(metavar="URL", help="POST the events to this URL.")] = None,
    secret: Annotated[str | None, typer.Option(help="The gateway's secret://NAME for signing webhooks.")] = None,
    amqp: Annotated[bool, typer.Option("--amqp", help="Publish them to the queue subscriptions.PROJECT.NAME.")] = False,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Create a subscription, or replace the options of an existing one.

    Example: warrener events subscriptions set ops --state failed --webhook URL
    """
    lists = {"topics": topic, "workflows": workflow, "owners": owner, "states": state, "datasets": dataset}
    with open_client() as client:
        done = client.subscribe(
            name,
            project=project,
            webhook=webhook,
            secret=secret,
            amqp=amqp,
            **{field: values or [] for field, values in lists.items()},
        )
    print_result(
        done,
        f"Saved subscription {name}. To read its events: warrener events subscriptions read {name} --follow",
        as_json=as_json,
    )


@subscriptions.command()
def delete(name: _SubscriptionArgument, *, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """Delete a subscription.

    Example: warrener events subscriptions delete portal
    """
    with open_client() as client:
        done = client.unsubscribe(name, project=project)
    print_result(done, f"Deleted subscription {name}.", as_json=as_json)


@subscriptions.command("read")
def read_events(
    name: _SubscriptionArgument,
    *,
    after: Annotated[int | None, typer.Option(help="Only events after this offset.")] = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Keep waiting for new events.")] = False,
    project: ProjectOption = None,
) -> None:
    """Print a subscription's events in order, as JSON Lines.

    Example: warrener events subscriptions read portal --follow
    """
    with open_client() as client:
        while (page := client.poll_events(name, after=after, wait_s=10 * follow, project=project)).events or follow:
            after = page.offset
            for event in page.events:
                print_line(format_json(event))
