"""`warrener admin emails`: manage the addresses to which owners' notifications are sent."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.groups import create_group
from warrener_services.cli.options import JsonOption

_EPILOG = r"""
[bold]Request emails in a workflow[/bold]
  notify: {on: \[ended, failed, late], to: owner}

[bold]Register each owner's address once[/bold]
  warrener admin emails set ada@example.org --owner ada   # emails a code
  warrener admin emails confirm CODE                      # by the recipient
"""

emails = create_group("Manage the email addresses for run notifications.", _EPILOG)


@emails.command("list")
def list_addresses(*, as_json: JsonOption = False) -> None:
    """List the owners' confirmed and pending addresses.

    Example: warrener admin emails list
    """
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_table

    with Client() as client:
        found = client.list_email_addresses()
        while found and (more := client.list_email_addresses(after=found[-1].owner)):
            found += more
    if as_json:
        print_json(found)
    elif found:
        rows = [
            (mailbox.owner, mailbox.address or "", mailbox.pending_address or "", mailbox.outcome) for mailbox in found
        ]
        print_table(("OWNER", "ADDRESS", "PENDING ADDRESS", "CODE DELIVERY"), rows)
    else:
        print_line("No email addresses are registered. To add one: warrener admin emails set ADDRESS --owner NAME")


@emails.command("set")
def set_address(
    address: Annotated[str, typer.Argument(metavar="ADDRESS", help="For example, ada@example.org.")],
    *,
    owner: Annotated[str | None, typer.Option(help="The owner whose address this is.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Set an owner's address, and email it a confirmation code (admins only).

    The previous address stays in use until the new one is confirmed.

    Example: warrener admin emails set ada@example.org --owner ada
    """
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        view = client.set_email_address(address, owner=owner)
    message = (
        f"Sending a code for `warrener admin emails confirm` to {address}. "
        "`warrener admin emails list` shows the delivery status."
    )
    print_json(view) if as_json else print_line(message)


@emails.command()
def confirm(
    code: Annotated[str, typer.Argument(metavar="CODE", help="The code from the email.")],
    *,
    as_json: JsonOption = False,
) -> None:
    """Confirm an address with the code that was emailed to it.

    Example: warrener admin emails confirm CODE
    """
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        view = client.confirm_email_address(code)
    print_json(view) if as_json else print_line(
        f"Emails about the runs of {view.owner} are now sent to {view.address}."
    )


@emails.command()
def delete(
    owner: Annotated[str, typer.Argument(metavar="OWNER", help="The owner's name.")], *, as_json: JsonOption = False
) -> None:
    """Delete an owner's addresses (admins only).

    Example: warrener admin emails delete ada
    """
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        view = client.remove_email_address(owner)
    print_json(view) if as_json else print_line(f"Deleted the email address of {owner}.")
