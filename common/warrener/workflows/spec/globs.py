"""The globs that `for_each` accepts, such as `data/*.fastq` and `data/{sample}.fastq`.

`*` matches any text within one name, and `{sample}` matches at least one character and binds it to a variable. `**`
matches any directories. As in a shell, none matches a leading dot. If a name can be split in several ways, the earlier
wildcard takes as much as it can. Matching a name never backtracks, so no pattern or file name can make it slow.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from operator import itemgetter

from warrener.core.shell_and_paths import is_url, normalize_path
from warrener.files.patterns import ANY_DEPTH
from warrener.files.transfers.base import validate_object_url
from warrener.formats.json_utils import Json
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import TemplateError

_WILDCARD_PATTERN = re.compile(r"(\*|\{[A-Za-z_][A-Za-z0-9_]{0,63}\})")
_TEMPLATE_PATTERN = re.compile(r"(\{\{(?:(?!\}\}|\{\{).)*\}\})", re.DOTALL)
MAX_GLOB_LENGTH = 4_096
_PIECES_OF_ONE_WILDCARD = 3
_MAX_ANY_DEPTHS = 3
_ANY_DEPTH_PIECES = ["", "*", "", "*", ""]


def is_glob(text: str) -> bool:
    """Return whether a string in `for_each` is a glob. Otherwise it is an expression, which may also contain `*`."""
    if text.lstrip().startswith(("[", "(")) or not list_wildcards(text):
        return False
    try:
        return bool(compile_expression(text).references.names)
    except TemplateError:
        return True


def list_wildcards(glob: str) -> list[str]:
    """Return the wildcards of a glob as they are written, leaving out anything inside its templates."""
    return [found for text in _TEMPLATE_PATTERN.split(glob)[::2] for found in _WILDCARD_PATTERN.findall(text)]


def list_glob_variables(glob: str) -> tuple[str, ...]:
    """Return the distinct names in braces, in order."""
    return tuple(dict.fromkeys(wildcard[1:-1] for wildcard in list_wildcards(glob) if wildcard != "*"))


def to_star_pattern(glob: str) -> str:
    """Replace each `{name}` with `*`. Templates are kept."""
    return _replace_wildcards(glob, lambda _: "*")


def to_templates(glob: str) -> str:
    """Replace each `{name}` with `{{name}}`."""
    return _replace_wildcards(glob, lambda found: "*" if found[0] == "*" else f"{{{found[0]}}}")


def _replace_wildcards(glob: str, replace: Callable[[re.Match[str]], str]) -> str:
    parts = _TEMPLATE_PATTERN.split(glob)
    return "".join(part if n % 2 else _WILDCARD_PATTERN.sub(replace, part) for n, part in enumerate(parts))


def get_glob_error(glob: str) -> str | None:
    """Return why a glob is invalid, or None if it is valid."""
    text = _TEMPLATE_PATTERN.sub("_", glob)
    if len(glob) > MAX_GLOB_LENGTH or not text.isprintable():
        return f"a glob must be one line of at most {MAX_GLOB_LENGTH:,} printable characters"
    if text.count(ANY_DEPTH) > _MAX_ANY_DEPTHS:
        return f"a glob can have at most {_MAX_ANY_DEPTHS} {ANY_DEPTH}"
    if {"{", "}"} & {*_WILDCARD_PATTERN.sub("", text)}:
        return "braces in a glob must enclose the name of a variable, as in data/{sample}.fastq"
    for component in text.split("/"):
        names = [wildcard for wildcard in _WILDCARD_PATTERN.findall(component) if wildcard != "*"]
        if len(names) != len({*names}):
            return "a variable can occur only once between two slashes"
    try:
        if is_url(glob):
            validate_object_url(_TEMPLATE_PATTERN.sub("name", glob))
    except ValueError as error:
        return str(error)
    return None


def match_glob(glob: str, paths: Iterable[str], max_items: int | None = None) -> dict[str, Json]:
    """Return the items that a glob finds among some paths.

    Args:
        glob: A valid glob whose templates have been rendered.
        paths: Normalized paths, in any order. They are data, and never act as patterns.
        max_items: Stop reading `paths` as soon as there is one item more than this.

    Returns:
        The items by path, sorted by path. An item is the path itself if the glob has no variables, the matched text if
        it has one, and a mapping by variable if it has several. If several paths give the same item, as they can for
        `{sample}_R*.fastq`, only the first one is listed.
    """
    pattern = _WILDCARD_PATTERN.sub("*", normalize_path(glob))
    wildcards = _WILDCARD_PATTERN.findall(glob)
    variables = [*dict.fromkeys(wildcard[1:-1] for wildcard in wildcards if wildcard != "*")]
    first_paths: dict[tuple[str, ...], str] = {}
    for path in paths:
        if (values := bind_wildcards(pattern, wildcards, path)) is not None:
            matched = tuple(values.values()) or (path,)
            first_paths[matched] = min(path, first_paths.get(matched, path))
            if max_items is not None and len(first_paths) > max_items:
                break
    return {
        path: matched[0] if len(matched) == 1 else dict(zip(variables, matched, strict=True))
        for matched, path in sorted(first_paths.items(), key=itemgetter(1))
    }


def bind_wildcards(pattern: str, wildcards: Sequence[str], path: str) -> dict[str, str] | None:
    """Return the value of each variable if a path matches a pattern. `wildcards` names each `*` in that."""
    values = _match_names(_split_pattern(pattern, tuple(wildcards)), path.split("/"), {})
    return None if values is None else {wildcard[1:-1]: values[wildcard] for wildcard in wildcards if wildcard != "*"}


def _match_names(
    components: Sequence[list[str]], names: Sequence[str], values: dict[str, str]
) -> dict[str, str] | None:
    """Return `values` with the text of each further variable if some names match, and otherwise None."""
    for depth, (pieces, name) in enumerate(zip(components, names, strict=False)):
        if pieces == _ANY_DEPTH_PIECES:
            rest = components[depth + 1 :] or [["", "*", ""]]
            last = next((n for n in range(depth, len(names)) if names[n].startswith(".")), len(names) - 1)
            tries = (_match_names(rest, names[start:], {**values}) for start in range(last, depth - 1, -1))
            return next((found for found in tries if found is not None), None)
        if not (name == pieces[0] if len(pieces) == 1 else _match_name(pieces, name, values)):
            return None
    return values if len(components) == len(names) else None


@lru_cache(maxsize=64)
def _split_pattern(pattern: str, wildcards: tuple[str, ...]) -> list[list[str]]:
    """Return the alternating texts and wildcards of each component, or nothing if `wildcards` does not fit."""
    if pattern.count("*") != len(wildcards):
        return []
    remaining = iter(wildcards)
    components = (component.split("*") for component in pattern.split("/"))
    return [[first, *(piece for text in texts for piece in (next(remaining), text))] for first, *texts in components]


def _match_name(pieces: Sequence[str], name: str, values: dict[str, str]) -> bool:
    """Match one name against alternating texts and wildcards, and add the text of each variable to `values`."""
    if len(pieces) == _PIECES_OF_ONE_WILDCARD and pieces[1] not in values:  # This common case needs no search.
        first, wildcard, last = pieces
        text = name[len(first) : max(0, len(name) - len(last))]
        if first + text + last != name or (not first and name[:1] == "."):
            return False
        if wildcard != "*":
            values[wildcard] = text
        return wildcard == "*" or bool(text)
    texts = [pieces[0]]
    wildcards: list[str] = []
    for wildcard, text in zip(pieces[1::2], pieces[2::2], strict=True):
        if wildcard in values:  # A directory further up has already bound this variable.
            texts[-1] += values[wildcard] + text
        else:
            wildcards.append(wildcard)
            texts.append(text)
    if not wildcards:
        return name == texts[0]
    if not name.startswith(texts[0]) or not name.endswith(texts[-1]) or (name.startswith(".") and not texts[0]):
        return False
    start = len(texts[0])
    end = len(name) - len(texts[-1])
    for n, wildcard in reversed([*enumerate(wildcards)]):
        latest = end - (wildcard != "*")
        before = texts[n] if n else ""
        if latest < start or (found := name.rfind(before, start, latest) if n else start) < 0:
            return False
        if wildcard != "*":
            values[wildcard] = name[found + len(before) : end]
        end = found
    return True
