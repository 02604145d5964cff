"""`warrener workflows init`: create a starter workflow from a template."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import print_json, print_line, print_table
from warrener_services.cli.options import JsonOption

TEMPLATES = {
    "pipeline": "sequential and parallel steps that pass on a file",
    "sweep": "a parameter sweep, with one run per row of a table",
    "files": "the same task for each file in a list",
    "calls": "tasks that call your own Python functions",
}
"""The description of each template. Its files are in a subdirectory of `templates`."""
_TEMPLATES_DIR = Path(__file__).parents[1] / "templates"
_EPILOG = """
[bold]Examples[/bold]
  warrener workflows init              # list the templates
  warrener workflows init pipeline     # write pipeline.yaml to this directory
  warrener workflows init calls shop   # write to the directory shop

Existing files are never overwritten.
"""


@command(_EPILOG)
def init(
    template: Annotated[str | None, typer.Argument(metavar="TEMPLATE", help="Omit it to list them.")] = None,
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="The directory to write to.")] = Path(),
    *,
    as_json: JsonOption = False,
) -> None:
    """Create a starter workflow from a template."""
    if template is None:
        if as_json:
            print_json([{"template": name, "description": description} for name, description in TEMPLATES.items()])
            return
        print_table(("TEMPLATE", "DESCRIPTION"), list(TEMPLATES.items()))
        print_line("\nTo use one: warrener workflows init pipeline")
        return
    if template not in TEMPLATES:
        from warrener.formats.validation_messages import suggest_name

        raise InvalidRequestError(
            f"there is no template {template!r}; use {', '.join(TEMPLATES)}{suggest_name(template, TEMPLATES)}"
        )
    written = write_template(template, directory)
    if as_json:
        print_json({"written": [str(path) for path in written]})
        return
    for path in written:
        print_line(f"Created {path}")
    print_line(f"\nTo run it, follow the comment at the top of {directory / template}.yaml")


def write_template(template: str, directory: Path) -> list[Path]:
    """Copy a template's files to a directory and return their paths. Raise `InvalidRequestError` if one exists."""
    source = _TEMPLATES_DIR / template
    texts = {
        directory / path.relative_to(source): path.read_text(encoding="utf-8")
        for path in sorted(source.rglob("*"))
        if path.is_file() and "__pycache__" not in path.parts
    }
    if existing := next((path for path in texts if path.exists() or path.is_symlink()), None):
        raise InvalidRequestError(f"{existing} already exists, so nothing was written; choose another directory")
    for path, text in texts.items():
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("x", encoding="utf-8") as file:
                file.write(text)
        except OSError as error:
            raise InvalidRequestError(f"{path} cannot be written: {error.strerror}") from error
    return list(texts)
