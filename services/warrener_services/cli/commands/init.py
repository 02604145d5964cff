"""`warrener init`: files of a first workflow, to run and to change."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from warrener.core.errors import InvalidRequestError
from warrener_services.cli.options import JsonOption

TEMPLATES = {
    "pipeline": "steps that follow one another, some side by side, and a clean-up",
    "sweep": "the same work with many parameters: a run for each row of a table",
    "files": "the same work for each of many files",
    "calls": "functions of your own Python program",
}
"""The templates, each a folder of `templates`."""
_TEMPLATES_DIR = Path(__file__).parents[1] / "templates"
_EPILOG = """\
[bold]Examples[/bold]
  warrener init              # lists the templates
  warrener init pipeline     # writes pipeline.yaml here
  warrener init calls shop   # writes into the folder shop

Files that are there already are never changed.
"""


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EPILOG, rich_help_panel="Runs")(init)


def init(
    template: Annotated[str | None, typer.Argument(metavar="[TEMPLATE]", help="Which one; without it, a list.")] = None,
    folder: Annotated[Path, typer.Argument(metavar="[FOLDER]", help="Where the files go; default: here.")] = Path(),
    *,
    as_json: JsonOption = False,
) -> None:
    """Write the files of a first workflow."""
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_table

    if template is None:
        if as_json:
            print_json([{"template": name, "shows": shows} for name, shows in TEMPLATES.items()])
            return
        print_table(("TEMPLATE", "WHAT IT SHOWS"), list(TEMPLATES.items()))
        print_line("\nWrite one: warrener init pipeline")
        return
    if template not in TEMPLATES:
        from warrener.core.validation import suggest_name

        raise InvalidRequestError(
            f"there is no template {template!r}{suggest_name(template, TEMPLATES)}; use {', '.join(TEMPLATES)}"
        )
    written = write_template(template, folder)
    if as_json:
        print_json({"written": [str(path) for path in written]})
        return
    for path in written:
        print_line(f"{path} is written.")
    print_line(f"\nIts first lines say how to run it: {folder / template}.yaml")


def write_template(template: str, directory: Path) -> list[Path]:
    """Write the files of a template into a folder, and return them; raises Refused if one of them is there."""
    source = _TEMPLATES_DIR / template
    texts = {
        directory / path.relative_to(source): path.read_text(encoding="utf-8")
        for path in sorted(source.rglob("*"))
        if path.is_file() and "__pycache__" not in path.parts
    }
    if existing := next((path for path in texts if path.exists() or path.is_symlink()), None):
        raise InvalidRequestError(f"{existing} is there already, and nothing was written; name another folder")
    for path, text in texts.items():
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("x", encoding="utf-8") as file:
                file.write(text)
        except OSError as error:
            raise InvalidRequestError(f"{path} cannot be written: {error.strerror}") from error
    return list(texts)
