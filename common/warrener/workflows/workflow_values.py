"""Finds the values in a workflow's file, and gives their scalars the types that their places call for.

Defaults, choices and layers of parameters follow `param_values`. The arguments and variables of a command are text. All
other scalars are what YAML 1.2 makes of them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath
from warrener.workflows.param_layers import merge_params
from warrener.workflows.param_values import ListFacts, ValueReader, describe_list, find_label, is_typed_key
from warrener.workflows.spec.params import OTHER_FIELDS, ParamSpec, parse_params, parse_workflow_params
from warrener.workflows.spec.value_types import ValueType, add_value_types
from warrener.workflows.yaml_reader import (
    Locator,
    Spelled,
    build_locator,
    parse_plain_scalar,
    parse_scalars,
    parse_spelled,
)

ValuesFile = tuple[Mapping[str, Json], Locator]
"""The values of a file as they are written, and what formats their paths for error messages."""
_EMPTY_WORKFLOW_FIELDS = ("description", "params", "config", "values", "include", "defaults", "finally", "calendars")
_EMPTY_JOB_FIELDS = (
    "inputs",
    "outputs",
    "temporary",
    "optional",
    "log",
    "env",
    "files",
    "templates",
    "params",
    "args",
    "kwargs",
)
_EMPTY_DEFAULT_FIELDS = ("limits", "requires", "prefer", "target_options")
"""In a task, these must have a value, because an empty one might keep or remove what `defaults` has."""


def parse_values_file(text: str, name: str) -> ValuesFile:
    """Parse a file for `config` or `--params`. Raise `InvalidWorkflowError` unless it has a mapping."""
    value, lines = parse_spelled(text, name)
    if not isinstance(value, dict) and parse_scalars(value) is not None:
        raise InvalidWorkflowError([f"{name}: expected a mapping of names to values"])
    return value if isinstance(value, dict) else {}, build_locator(name, lines)


def read_files(reader: ValueReader, files: Sequence[ValuesFile], *, is_config: bool = False) -> dict[str, Json]:
    """Return the merged values of some files, each of which replaces those before it."""
    layers = []
    for values, locate in files:
        layers.append(reader.read_layer(values, locate, is_config=is_config, is_file=True))
        reader.add_earlier(layers[-1])
    return merge_params(*layers)


def read_declarations(body: Json, locate: Locator, types: set[ValueType]) -> Json:
    """Return the content of one file with its types, and add the notes about its defaults to `types`.

    The layers stay `Spelled` for `read_layers`, because another file may declare their parameters.
    """
    return _FileReader(locate, types).read(body, ())


def read_layers(
    definition: Mapping[str, Json], config: Sequence[ValuesFile] | None, locate: Locator, types: set[ValueType]
) -> dict[str, Json]:
    """Return a definition with the types of `config`, `values` and its schedule's `params`, and with all notes.

    `config` has the files that the field of that name lists, if it does.
    """
    result = dict(definition)
    declared = result.get("params")
    params = {"params": declared if isinstance(declared, dict) else {}}
    reader = ValueReader(parse_workflow_params(params, []))
    if config is None and isinstance(result.get("config"), dict):
        config = [(result["config"], lambda path: locate(("config", *path)))]
    if config is not None:
        result["config"] = read_files(reader, config, is_config=True)
    configured = None if config is None else result["config"]

    def read(layer: Json, base: JsonPath, *, has_templates: bool = False) -> Json:
        if not isinstance(layer, dict):
            return parse_scalars(layer)
        values = reader.read_layer(layer, lambda path: locate((*base, *path)), has_templates=has_templates)
        reader.check_keys(values, lambda path: locate((*base, *path)), configured)
        return values

    if isinstance(sets := result.get("values"), dict):
        result["values"] = {name: read(layer, ("values", name)) for name, layer in sets.items()}
    if isinstance(schedule := result.get("schedule"), dict) and "params" in schedule:
        result["schedule"] = {
            **schedule,
            "params": read(schedule["params"], ("schedule", "params"), has_templates=True),
        }
    return add_value_types(result, types | reader.types)


class _FileReader:
    def __init__(self, locate: Locator, types: set[ValueType]) -> None:
        self._locate = locate
        self._types = types

    def read(self, value: Json, path: JsonPath, siblings: ListFacts | None = None) -> Json:
        if isinstance(value, Spelled):
            return self._read_scalar(value, path, siblings)
        if isinstance(value, list):
            facts = describe_list(value) if path[2:3] == ("for_each",) else None
            return [self.read(item, (*path, n), facts) for n, item in enumerate(value)]
        return self._read_mapping(value, path) if isinstance(value, dict) else value

    def _read_mapping(self, value: dict[str, Json], path: JsonPath) -> Json:
        match path:
            case ("config",) | ("values", _) | ("schedule", "params") | ("include", _, "params"):
                return value
            case ("params",):
                return self._read_fields(value, path, (), self._types)
            case ("tasks", _, "approve", "fields"):
                return self._read_fields(value, path, (), set())
        found = {str(key): self.read(item, (*path, str(key))) for key, item in value.items()}
        found = _drop_empty(found, _list_omissible_fields(path))
        if path[:1] == ("tasks",) and len(path) == len(("tasks", "name")) and "script" in value:
            return add_value_types(found, [*_iter_numbered(value.get("params"), ("params",))])
        return found

    def _read_scalar(self, text: Spelled, path: JsonPath, siblings: ListFacts | None) -> Json:
        value = parse_plain_scalar(text)
        if value is None or isinstance(value, str):
            return value
        match path:
            case ("tasks", _, "argv" | "args" | "env", _) | ("tasks", _, "before" | "after", "argv", _):
                return str(text)
        if siblings is not None and isinstance(value, float) and (message := find_label(text, siblings)):
            raise InvalidWorkflowError([f"{self._locate(path)}: {message}"])
        return value

    def _read_fields(self, fields: Mapping[str, Json], path: JsonPath, keys: JsonPath, types: set[ValueType]) -> Json:
        """Read declarations by name. `keys` leads to their values."""
        return {
            str(name): self._read_declaration(
                one, (*path, str(name)), (*keys, 0 if name == OTHER_FIELDS else str(name)), types
            )
            for name, one in fields.items()
        }

    def _read_declaration(self, written: Json, path: JsonPath, keys: JsonPath, types: set[ValueType]) -> Json:
        def read_value(value: Json, spec: ParamSpec, *inner: str) -> Json:
            reader = ValueReader({"value": spec})
            found = reader.read_layer({"value": value}, lambda rest: self._locate((*path, *inner, *rest[1:])))
            types.update(ValueType.create(kind, (*keys, *noted[1:])) for kind, noted in reader.types)
            return found["value"]

        if not isinstance(written, dict):
            return read_value(written, ParamSpec())
        found = _drop_empty(parse_scalars(written), ["description"])
        found |= {
            name: str(written[name])
            for name in ("pattern", "description")
            if isinstance(found.get(name), (int, float)) and isinstance(written[name], str)
        }
        if isinstance(written.get("fields"), dict):
            found["fields"] = self._read_fields(written["fields"], (*path, "fields"), keys, types)
        if isinstance(written.get("items"), dict):
            found["items"] = self._read_declaration(written["items"], (*path, "items"), (*keys, 0), types)
        if isinstance(written.get("choices"), list):
            # The added text says that a word such as `no` is a label here.
            item = _parse_rules(found, without=("default", "choices"))
            found["choices"] = read_value([*written["choices"], "text"], ParamSpec(items=item), "choices")[:-1]
        if "default" in written:
            found["default"] = read_value(written["default"], _parse_rules(found, without=("default",)), "default")
        return found


def _list_omissible_fields(path: JsonPath) -> Sequence[str]:
    """Return the texts, lists and mappings at a place for which an empty value can only mean that there is none."""
    match path:
        case ():
            return _EMPTY_WORKFLOW_FIELDS
        case ("defaults",):
            return _EMPTY_DEFAULT_FIELDS
        case ("tasks", _):
            return ("description", "needs", *_EMPTY_JOB_FIELDS)
    return ()


def _drop_empty(fields: dict[str, Json], names: Sequence[str]) -> dict[str, Json]:
    if not names:
        return fields
    return {name: value for name, value in fields.items() if value is not None or name not in names}


def _parse_rules(declaration: Mapping[str, Json], without: Sequence[str]) -> ParamSpec:
    """Parse a part of a declaration. Its mistakes are reported when the workflow is validated."""
    rules = {name: value for name, value in declaration.items() if name not in without}
    return parse_params({"value": {**rules, "required": False}}, [])["value"]


def _iter_numbered(value: Json, path: JsonPath) -> Iterator[ValueType]:
    """Yield a note for each mapping in a value that has numbers as keys."""
    if isinstance(value, dict) and any(isinstance(key, Spelled) and is_typed_key(key) for key in value):
        yield ValueType.create("keys", path)
    for key, item in value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ():
        yield from _iter_numbered(item, (*path, key if isinstance(key, int) else str(key)))
