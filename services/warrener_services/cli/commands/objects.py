"""`warrener admin get`, `apply`, `set` and `delete`, which work on the kinds in `warrener.api.kinds`."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from getpass import getpass
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from warrener.api.kinds import Verb, list_kinds, parse_reference
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import (
    print_json,
    print_line,
    print_stderr,
)
from warrener_services.cli.local_settings import may_set_up_host
from warrener_services.cli.options import (
    JsonOption,
    PreviewChangesOption,
    ProjectOption,
    fetch_all_pages,
    open_client,
)

if TYPE_CHECKING:
    from warrener.api.admin import ApplyResponse, ObjectChange
    from warrener.formats.json_utils import Json


def _format_kinds(*verbs: Verb) -> str:
    return f"The kinds are {', '.join(kind.name for kind in list_kinds(*verbs))}."


_GET_EPILOG = f"""
[bold]Examples[/bold]
  warrener admin get limits
  warrener admin get limit/gpu      # the tasks that use it, and the next ones
  warrener admin get suspensions    # the paused workers and groups of tasks
  warrener admin get policy --yaml > policy.yaml

{_format_kinds("list", "get")}
"""
_APPLY_EPILOG = r"""
[bold]A file, site.yaml. Each section is optional.[/bold]
  projects:
    genomics: {members: {bob: submitter}}
  targets:
    hpc: {max: {cpus: 64}}
  limits:
    gpu: 4
    api: {rate: 100/1m}
  policy:
    shares: {by: owner, weights: {ada: 3}}
  settings:
    run_retention: 30d
  sources:
    granules: {key: event.id, map: {announce: "sst/{{ event.day }}"}}
  subscriptions:
    portal: {topics: \[runs], states: \[failed]}

[bold]Examples[/bold]
  warrener admin apply site.yaml --dry-run
  warrener admin apply site.yaml

""" + _format_kinds("apply")
_SET_EPILOG = f"""
[bold]Examples[/bold]
  warrener admin set limit/gpu 4              # at most 4 tasks at a time
  warrener admin set "limit/writer:*" 1       # 1 for each matching name
  warrener admin set limit/api rate=100/1m    # at most 100 starts per minute
  warrener admin set setting/log debug        # in all running services
  warrener admin set secret/db                # asks for it, or reads stdin
  warrener admin set subscription/ops topics=runs states=failed

{_format_kinds("apply")}
"""
_DELETE_EPILOG = f"""
[bold]Examples[/bold]
  warrener admin delete limit/gpu      # its tasks wait until it is set again
  warrener admin delete setting/log    # each service uses its own value again
  warrener admin delete dead-letter/7

{_format_kinds("delete")}
"""

_ObjectArgument = Annotated[str, typer.Argument(metavar="KIND/NAME", help="The object, e.g. limit/gpu.")]


@command(_GET_EPILOG)
def get(
    text: Annotated[str, typer.Argument(metavar="KIND[/NAME]", help="A kind to list, or an object to show.")],
    *,
    limit: Annotated[int | None, typer.Option(min=1, max=1000, help="How many alerts or dead letters to list.")] = None,
    as_yaml: Annotated[bool, typer.Option("--yaml", help="Print the targets or the policy as a file.")] = False,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """List or show targets, limits, event sources and other objects."""
    from warrener_services.cli.formatting.objects import print_objects, print_yaml

    reference = parse_reference("get", text)
    if as_yaml and (as_json or str(reference) not in ("target", "policy")):
        raise InvalidRequestError("--yaml works only for targets and policy, and not together with --json")
    found: Any
    with open_client() as client:
        if "after" in reference.request_fields:
            found = fetch_all_pages(
                lambda after: client.get(text, project=project, limit=limit, after=after),
                attrgetter(reference.kind.name_field),
            )
        else:
            found = client.get(text, project=project, limit=limit)
    if as_json:
        print_json(found)
    elif as_yaml:
        print_yaml({reference.kind.plural: found.file} if reference.kind.is_singleton else found.file)
    else:
        print_objects(reference, found)


@command(_APPLY_EPILOG)
def apply(
    file: Annotated[str, typer.Argument(metavar="FILE", help="A YAML file, or - for stdin.")],
    *,
    dry_run: PreviewChangesOption = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Delete and shorten without asking.")] = False,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Make the installation match a file.

    A file replaces only the sections that it has: limits, settings, targets and programs that such a section omits
    are deleted. A file with `server` describes everything, so a missing section counts as empty, and root also sets
    up this host. Deleting anything, or shortening a retention, needs a confirmation or --yes. If anything in the
    file is invalid, nothing changes.
    """
    from warrener.formats.validation_messages import find_non_json, format_path, format_problems
    from warrener.workflows.yaml_reader import build_locator, parse_yaml, read_source_file
    from warrener_services.cli.input_parsing import read_stdin

    name = "stdin" if file == "-" else file
    text = read_stdin() if file == "-" else read_source_file(Path(file), name)
    content, lines = parse_yaml(text, name)
    if not isinstance(content, dict):
        raise InvalidWorkflowError([f"{name}: expected a mapping with sections such as targets: or limits:"])
    if "secrets" in content:
        advice = "a file must not hold secrets; use `warrener admin set secret/NAME`"
        raise InvalidWorkflowError([f"{name}:{lines['secrets',]}: {advice}"])
    if problems := format_problems(find_non_json(content), build_locator(name, lines)):
        raise InvalidWorkflowError(problems)
    try:
        if "join" in content or ("server" in content and may_set_up_host()):
            from warrener_services.cli.installation.server import apply_to_host

            apply_to_host(text, content, project, partial(_approve, dry_run=dry_run, yes=yes, as_json=as_json))
            return
        with open_client() as client:
            if not (dry_run or yes):
                planned = client.apply(content, project=project, prune=True, dry_run=True)
                _confirm_losses(planned.changes, as_json=as_json)
            applied = client.apply(content, project=project, prune=True, dry_run=dry_run)
    except InvalidWorkflowError as error:
        by_path = {format_path(path): line for path, line in lines.items()}
        located = sorted((_find_line(problem, by_path), problem) for problem in error.problems)
        raise InvalidWorkflowError(
            [f"{name}:{line}: {problem}" if line else problem for line, problem in located]
        ) from error
    _print_applied(applied, as_json=as_json)
    for text in applied.omitted:
        print_stderr(f"warning: {text}")
    if "server" in content:
        print_stderr("note: no host was changed. Only root on the server can do that, without WARRENER_GATEWAY.")


def _approve(plan: ApplyResponse, *, dry_run: bool, yes: bool, as_json: bool) -> bool:
    """Print the changes to this host and to the objects, and return whether to make them."""
    changes = [change for change in plan.changes if change.outcome != "unchanged" or change.warnings]
    if changes or as_json:
        _print_applied(plan.model_copy(update={"changes": changes, "dry_run": dry_run}), as_json=as_json)
    else:
        print_line("There are no changes.")
    for text in plan.omitted:
        print_stderr(f"warning: {text}")
    if not (dry_run or yes):
        _confirm_losses(changes, as_json=as_json)
    if changes and not dry_run:
        print_stderr("Applying these changes ...")
    return not dry_run


def _confirm_losses(changes: Sequence[ObjectChange], *, as_json: bool) -> None:
    """Ask before anything is deleted or shortened. Raise `InvalidRequestError` if nobody can be asked."""
    losses = [
        "\n    ".join([f"  {change.object} {change.outcome}", *change.differences])
        for change in changes
        if change.is_loss
    ]
    if not losses:
        return
    text = "\n".join(["the file deletes something, or keeps data for a shorter time:", *losses])
    if as_json or sys.stdin is None or not sys.stdin.isatty():
        raise InvalidRequestError(f"{text}\n  Nothing was changed. Correct the file, or confirm this with --yes.")
    print_stderr(text[0].upper() + text[1:])
    typer.confirm("Apply it?", abort=True)


def _find_line(problem: str, lines: Mapping[str, int]) -> int:
    """Return the line of the longest path with which a problem starts, or 0 if it starts with none."""
    paths = [problem[: separator.start()] for separator in re.finditer(r"[.\[]|: ", problem)]
    return next((lines[path] for path in reversed(paths) if path in lines), 0)


@command(_SET_EPILOG)
def set_object(
    text: _ObjectArgument,
    values: Annotated[
        list[str] | None,
        typer.Argument(metavar="VALUE", help="A limit's maximum, a setting's value, or FIELD=YAML as in a file."),
    ] = None,
    *,
    dry_run: PreviewChangesOption = False,
    project: ProjectOption = None,
    as_json: JsonOption = False,
) -> None:
    """Create or replace one object, without a file.

    Fields that you omit return to their defaults. The change lasts until you apply a file that covers the object.
    """
    from warrener_services.cli.input_parsing import parse_pairs

    _, kind, name = parse_reference("apply", text)
    values = values or []
    fields = dict[str, "Json"]()
    if kind.name == "secret":
        fields["value"] = _read_secret(name, has_arguments=bool(values))
    elif not values and (kind.shorthand or kind.is_singleton):
        raise InvalidRequestError("specify a VALUE or FIELD=VALUE; `warrener admin set --help` has examples")
    elif kind.shorthand and "=" not in values[0]:
        value = values.pop(0)
        fields[kind.shorthand] = int(value) if re.fullmatch(r"[0-9]{1,18}", value) else value
    fields |= parse_pairs("the field", values)
    with open_client() as client:
        file = {kind.plural: fields if kind.is_singleton else {name: fields}}
        _print_applied(client.apply(file, project=project, dry_run=dry_run), as_json=as_json)


def _read_secret(name: str, *, has_arguments: bool) -> str:
    from warrener_services.cli.input_parsing import read_stdin

    if has_arguments:
        raise InvalidRequestError(
            "other users can see a command's arguments; type the secret at the prompt, or pipe it in"
        )
    if sys.stdin is not None and sys.stdin.isatty():
        return getpass(f"Value of {name}: ")
    return read_stdin()


@command(_DELETE_EPILOG)
def delete(text: _ObjectArgument, *, project: ProjectOption = None, as_json: JsonOption = False) -> None:
    """Delete a target, a limit, an event source or another object."""
    parse_reference("delete", text)  # A mistake must not start a server.
    with open_client() as client:
        change = client.delete(text, project=project)
    print_json(change) if as_json else _print_change(change)


def _print_applied(applied: ApplyResponse, *, as_json: bool) -> None:
    if as_json:
        print_json(applied)
        return
    for change in applied.changes:
        _print_change(change, " (dry run)" if applied.dry_run else "")
    if not applied.changes:
        print_line("The file defines no objects.")


def _print_change(change: ObjectChange, suffix: str = "") -> None:
    print_line("\n  ".join([f"{change.object} {change.outcome}{suffix}", *change.differences]))
    for warning in change.warnings:
        print_stderr(f"warning: {change.object}: {warning}")
