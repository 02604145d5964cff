"""`warrener validate`: a check with every problem at once. A gateway that answers also knows targets and limits."""

from __future__ import annotations

from typing import Annotated

import typer

from warrener_services.cli.options import AsJson, ForEnv

_EPILOG = """\
[bold]Examples[/bold]
  warrener validate plots.yaml
  warrener validate --schema > workflow.schema.json      # for an editor

The exit code is 2 when something is wrong.
"""


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EPILOG, rich_help_panel="Runs")(validate)


def validate(
    file: Annotated[str | None, typer.Argument(metavar="FILE", help="The workflow (YAML); - reads stdin.")] = None,
    *,
    schema: Annotated[bool, typer.Option("--schema", help="Print the JSON schema of workflows.")] = False,
    env: ForEnv = None,
    as_json: AsJson = False,
) -> None:
    """Check a workflow without submitting it; names every problem with its line."""
    from warrener_services.cli.screen import say, say_aside, say_json

    if schema:
        import json

        from warrener.workflows.schema import json_schema

        say(json.dumps(json_schema(), indent=2))
        return
    if file is None:
        raise typer.BadParameter("give the FILE of a workflow, or --schema")
    import gc

    from warrener.client.packs import Luggage
    from warrener.errors import InvalidWorkflow
    from warrener.workflows.time.reading import rule_text, schedule_of
    from warrener.workflows.time.traps import schedule_warnings

    from .arguments import read_definition
    from .described import wrong_names

    gc.disable()  # this process ends soon, and collecting garbage among 100,000 tasks takes long
    try:
        definition = read_definition(
            file, lambda read: [*read.problems_of_every_run(), *wrong_names(read)], Luggage(env=env)
        )
    except InvalidWorkflow as error:
        if not as_json:
            raise
        say_json({"problems": error.problems})
        raise typer.Exit(2) from None
    rule = rule_text(definition.definition)
    for warning in schedule_warnings(definition.definition, schedule_of(rule)) if rule else ():
        say_aside(f"warning: schedule: {warning}")
    tasks = definition.task_names
    required = [name for name, param in definition.params.items() if param.required]
    if as_json:
        say_json({"problems": [], "workflow": definition.name, "tasks": tasks, "required": required})
        return
    say(f"{file} is right: workflow {definition.name}, {len(tasks)} task{'' if len(tasks) == 1 else 's'}.")
    if required:
        say(f"It needs parameters: {' '.join(f'-p {name}=…' for name in required)}")
