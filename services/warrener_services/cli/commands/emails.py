"""`warrener notify`."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.options import JsonOption

_EPILOG = r"""
[bold]At the top of a workflow[/bold]
  notify: {on: \[ended, failed, late], to: owner}

[bold]Once for each owner[/bold]
  warrener notify set ada@example.org --owner ada   # an admin; mails a code
  warrener notify confirm CODE                      # the reader of that mail
"""

notify = typer.Typer(help="The addresses at which owners hear of their runs.", epilog=_EPILOG, no_args_is_help=True)


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(notify, name="notify", rich_help_panel="Programs")


@notify.command("set")
def set_address(
    address: Annotated[str, typer.Argument(metavar="ADDRESS", help="As ada@example.org.")],
    *,
    owner: Annotated[str | None, typer.Option(help="The owner whose mails go there.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Mail a code to the new address of an owner; an earlier address holds until it is confirmed. For admins."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        view = client.set_email_address(address, owner=owner)
    message = f"A code for `warrener notify confirm` goes to {address}; `warrener notify list` says how the mail went."
    print_json(view) if as_json else print_line(message)


@notify.command()
def confirm(
    code: Annotated[str, typer.Argument(metavar="CODE", help="The code in the mail.")], *, as_json: JsonOption = False
) -> None:
    """Agree to mails at the address that got this code."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        view = client.confirm_email_address(code)
    print_json(view) if as_json else print_line(f"Mails about the runs of {view.owner} go to {view.address} now.")


@notify.command("list")
def list_addresses(*, as_json: JsonOption = False) -> None:
    """List the addresses of owners, and those that wait for their code."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_table

    with Client() as client:
        found = client.list_email_addresses()
        while found and (more := client.list_email_addresses(after=found[-1].owner)):
            found += more
    if as_json:
        print_json(found)
    elif found:
        rows = [(mailbox.owner, mailbox.address or "", mailbox.wanted or "", mailbox.outcome) for mailbox in found]
        print_table(("OWNER", "ADDRESS", "TO CONFIRM", "ITS CODE"), rows)
    else:
        print_line("No owner has an address. An admin sets one: warrener notify set ADDRESS --owner NAME")


@notify.command()
def remove(
    owner: Annotated[str, typer.Argument(metavar="OWNER", help="The owner's name.")], *, as_json: JsonOption = False
) -> None:
    """Forget the addresses of an owner. For admins."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        view = client.remove_email_address(owner)
    print_json(view) if as_json else print_line(f"{owner} has no address any more.")
