"""`warrener admin emails`: manage the addresses to which owners' notifications are sent."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import print_list, print_result
from warrener_services.cli.options import JsonOption, fetch_all_pages, open_client

_EPILOG = r"""
[bold]Request emails in a workflow[/bold]
  notify: ada@example.org    # must be registered only on a shared server
  notify: {on: \[ended, failed, late], to: owner}

[bold]Register each owner's address once[/bold]
  warrener admin emails set ada@example.org --owner ada
"""

emails = create_group("Manage the email addresses for run notifications.", _EPILOG)


@emails.command("list")
def list_addresses(*, as_json: JsonOption = False) -> None:
    """List the owners' addresses. Users see only their own.

    Example: warrener admin emails list
    """
    with open_client() as client:
        found = fetch_all_pages(lambda after: client.get("email-addresses", after=after), lambda item: item.owner)
    rows = [(item.owner, item.address) for item in found]
    empty = "No email addresses are registered. To add one: warrener admin emails set ADDRESS --owner NAME"
    print_list(found, ("OWNER", "ADDRESS"), rows, empty=empty, as_json=as_json)


@emails.command("set")
def set_address(
    address: Annotated[str, typer.Argument(metavar="ADDRESS", help="For example, ada@example.org.")],
    *,
    owner: Annotated[str, typer.Option(help="The owner whose address this is.")],
    as_json: JsonOption = False,
) -> None:
    """Set an owner's address. Only administrators can do this.

    Example: warrener admin emails set ada@example.org --owner ada
    """
    with open_client() as client:
        view = client.request("create", "email-address", address=address, owner=owner)
    print_result(view, f"Emails about the runs of {view.owner} are now sent to {view.address}.", as_json=as_json)


@emails.command()
def delete(
    owner: Annotated[str, typer.Argument(metavar="OWNER", help="The owner's name.")], *, as_json: JsonOption = False
) -> None:
    """Delete an owner's address.

    Example: warrener admin emails delete ada
    """
    with open_client() as client:
        view = client.delete(f"email-address/{owner}")
    print_result(view, f"Deleted the email address of {owner}.", as_json=as_json)
