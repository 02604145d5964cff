"""The commands that take a workflow file and its parameters: their help lists those, and their errors point to `-p`."""

from __future__ import annotations

import difflib
import json
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

from typer.core import TyperCommand, TyperOption

from warrener.core.errors import WarrenerError
from warrener.fs.python_projects import is_snakefile
from warrener_services.cli.formatting.terminal import print_line, print_stderr

if TYPE_CHECKING:
    from warrener.formats.json_utils import Json
    from warrener.workflows.spec.params import ParamSpec

SNAKEMAKE_OPTIONS_KEY = "warrener.snakemake_options"
"""If `run` has got a Snakefile, this key of the context's `meta` has the options for Snakemake."""
_FILE_KEY = "warrener.workflow_file"
_PAIR_PATTERN = re.compile(r"[\w.-]+=")
_MAX_DEFAULT_LENGTH = 60


def is_pair(argument: str) -> bool:
    """Return whether an argument has the form `NAME=VALUE`."""
    return _PAIR_PATTERN.match(argument) is not None


def suggest_param_option(pair: str) -> str:
    """Return the advice for someone who has tried to set a parameter without `-p`."""
    return f"to set a parameter, write -p {shlex.quote(pair)}"


class WorkflowCommand(TyperCommand):
    """A command whose first argument is a workflow file."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if not ctx.resilient_parsing:  # Shell completion uses resilient parsing.
            own, passed = self._split_options(ctx, args)
            if self.name == "run" and any(is_snakefile(Path(file)) for file in self._list_arguments(ctx, own)[:1]):
                ctx.meta[SNAKEMAKE_OPTIONS_KEY] = passed
                return super().parse_args(ctx, own)
            arguments = self._list_arguments(ctx, args)
            ctx.meta[_FILE_KEY] = arguments[0] if arguments else None
            takes_more = any(param.nargs < 0 for param in self.params)
            for pair in () if takes_more else filter(is_pair, arguments[1:]):
                ctx.fail(f"Got an unexpected argument: {pair}\nHint: {suggest_param_option(pair)}")
        return super().parse_args(ctx, args)

    def _index_options(self, ctx: Any) -> dict[str, TyperOption]:
        declared = (param for param in self.get_params(ctx) if isinstance(param, TyperOption))
        return {name: param for param in declared for name in (*param.opts, *param.secondary_opts)}

    def _split_options(self, ctx: Any, args: Sequence[str]) -> tuple[list[str], list[str]]:
        """Separate this command's arguments from unknown options with their values, and from all that follows `--`."""
        options = self._index_options(ctx)
        own: list[str] = []
        passed: list[str] = []
        current = own
        remaining = iter(args)
        for arg in remaining:
            name = arg.partition("=")[0] if arg.startswith("--") else arg[:2]
            if arg == "--":
                passed += remaining
            elif name in options:
                current = own
                own += [arg, *islice(remaining, arg == name and not options[name].is_flag)]
            else:
                current = passed if arg.startswith("-") else current
                current.append(arg)
        return own, passed

    def _list_arguments(self, ctx: Any, args: Sequence[str]) -> list[str]:
        """Return the positional arguments. An unknown long option is a usage error."""
        options = self._index_options(ctx)
        arguments: list[str] = []
        remaining = iter(args)
        for arg in remaining:
            name, equals, value = arg.partition("=")
            if arg == "--":
                arguments += remaining
            elif not arg.startswith("-"):
                arguments.append(arg)
            elif name in options and not (equals or options[name].is_flag):
                next(remaining, None)
            elif name.startswith("--") and name not in options:
                ctx.fail(_describe_unknown_option(name, value if equals else next(remaining, "-"), options))
        return arguments

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Print the help, and then the parameters of the file, if the command names one."""
        super().format_help(ctx, formatter)
        file = ctx.meta.get(_FILE_KEY)
        if file is None:
            return
        try:
            for name, specs in _load_declarations(file).items():
                print_line(f"Parameters of {name} (-p NAME=VALUE):" if specs else f"{name} has no parameters.")
                for line in _format_params(specs):
                    print_line(line)
        except WarrenerError as error:
            print_stderr(f"warning: the parameters cannot be listed: {error}")


def _describe_unknown_option(name: str, value: str, options: Mapping[str, object]) -> str:
    word = name.removeprefix("--")
    advice = suggest_param_option(f"{word}={'VALUE' if value.startswith('-') else value}")
    known = [option.removeprefix("--") for option in options]
    similar = difflib.get_close_matches(word, known, n=1, cutoff=0.75)
    similar += (option for option in known if option.startswith(word))
    suggestion = f"; did you mean --{similar[0]}?" if similar else ""
    return f"No such option: {name}{suggestion}\nHint: {advice}"


def _load_declarations(file: str) -> dict[str, Mapping[str, ParamSpec]]:
    """Return the parameters of each workflow of a file, by its name."""
    from warrener.client.requests import is_python_workflow
    from warrener.client.workflow_files import find_python_workflows, split_workflow_name
    from warrener.packaging.python_definitions import DefinitionBuilder
    from warrener_services.cli.input_parsing import read_definition

    if not is_python_workflow(file):
        definition = read_definition(file)
        return {definition.name: definition.params}
    workflows = find_python_workflows(*split_workflow_name(file))
    return {workflow.name: DefinitionBuilder(workflow).declare_nested_params() for workflow in workflows}


def _format_params(specs: Mapping[str, ParamSpec]) -> Iterator[str]:
    from warrener.workflows.spec.params import fill_defaults

    rows = [*_iter_rows(specs, fill_defaults(specs, {}), "")]
    name_width = max((len(name) for name, _, _ in rows), default=0)
    type_width = max((len(type_name) for _, type_name, _ in rows), default=0)
    for name, type_name, details in rows:
        yield f"  {name:<{name_width}}  {type_name:<{type_width}}  {details}".rstrip()


def _iter_rows(
    specs: Mapping[str, ParamSpec], defaults: Mapping[str, Json], prefix: str
) -> Iterator[tuple[str, str, str]]:
    """Yield the dotted name, the type and the details of each declared value, and of each key of a default."""
    from warrener.workflows.spec.params import ParamSpec, fill_defaults, infer_type

    for name in dict.fromkeys([*specs, *defaults]):
        spec = specs.get(name) or ParamSpec()
        default = defaults.get(name)
        if not spec.fields and not (isinstance(default, dict) and default):
            details = _describe_param(spec, default)
            yield prefix + name, spec.type or infer_type(default) or "any", details
            continue
        if spec.description:
            yield prefix + name, "object", spec.description
        fields = spec.fields or {}
        yield from _iter_rows(fields, default or fill_defaults(fields, {}), f"{prefix}{name}.")


def _describe_param(spec: ParamSpec, default: Json) -> str:
    facts = []
    if default is not None:
        text = json.dumps(default, ensure_ascii=False)
        facts.append(f"default: {text if len(text) <= _MAX_DEFAULT_LENGTH else text[:_MAX_DEFAULT_LENGTH] + '…'}")
    elif spec.required:
        facts.append("required")
    if spec.choices:
        facts.append(f"one of: {', '.join(map(str, spec.choices))}")
    limits = {"min": spec.min, "max": spec.max, "pattern": spec.pattern}
    facts += (f"{label}: {limit}" for label, limit in limits.items() if limit is not None)
    summary = f"[{'; '.join(facts)}]" if facts else ""
    return " ".join([*spec.description.split(), summary])
