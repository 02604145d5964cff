"""Builds the items of a task, each with the upstream items that it reads. Schedulers, dry runs and clients share this.

A task runs once for each value of the variables in its outputs, its *keys*, and gathers over the variables that appear
only in its inputs. Think of each map as a table with a row for each item. An input that has the form of a map's output
makes that map a *source* of rows. The items of a task are then built in four steps:

1. Start with the rows of the task's own `for_each`, or with those of the map that it follows, or with one empty row.
2. Join the sources that have the missing keys, and group the rows by the keys. Each group is an item.
3. An input with a variable that the item lacks becomes a list, with a path for each row that agrees with the item.
4. The item needs the upstream items whose declared outputs overlap with its inputs.

A *split* is an output with a new wildcard, and gives a row for each file that its task has written. If there is none,
it gives a *placeholder* row, in which the wildcard is `UNKNOWN`. The items for that row never run. They pass a failure
on to the gathers, and keep a sample without files in the list.

A large list takes seconds to build, so the work is a generator that a scheduler advances over several ticks.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Generator, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice, product
from typing import Final, NamedTuple, TypeVar

from jinja2 import nodes

from warrener.files.manifest import is_inner_path, is_user_table
from warrener.files.patterns import iter_parents
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import format_name, suggest_name
from warrener.model.task_states import TaskState
from warrener.scheduling.maps import DEFAULT_MAX_ITEMS
from warrener.workflows.planning.item_paths import UNKNOWN, ItemPath, ItemSelector, OutputIndex, PatternIndex
from warrener.workflows.planning.item_tables import ItemTableReader, list_attributes
from warrener.workflows.planning.map_items import (
    MAX_ITEMS_CHARS,
    InputFile,
    MapItem,
    check_item_count,
    get_item_fields,
    is_table,
    iter_custom_keys,
    iter_items,
    list_links,
    parse_alternatives,
    resolve_values,
)
from warrener.workflows.planning.row_names import RowNamer
from warrener.workflows.planning.tables import (
    ItemTable,
    format_values,
    iter_lines,
)
from warrener.workflows.planning.value_checks import find_decimal_commas, find_unmatched_outputs
from warrener.workflows.spec.control_flow import is_variable_name
from warrener.workflows.spec.globs import bind_wildcards, list_wildcards, to_star_pattern
from warrener.workflows.templates.compiler import compile_expression, evaluate_condition
from warrener.workflows.templates.filters import (
    TemplateError,
    TemplateOutputBudget,
    check_cpu_limit,
)

T = TypeVar("T")
Steps = Generator[None, None, T]
"""A computation that yields after each small piece of work, and returns its result."""
MAX_ITEM_EDGES: Final = 2_000_000
"""The maximum number of joined rows, and of dependencies on upstream items, for all items of one task together."""


class ItemResult(NamedTuple):
    """How an upstream item has ended. `found` has those of its optional outputs and splits that exist."""

    state: TaskState | None
    found: Sequence[str] = ()


class LinkedItems(NamedTuple):
    """The items of a linked task, of which a task without `for_each` has one. A split also needs their results."""

    items: Iterable[MapItem] = (MapItem("", {}),)
    results: Sequence[ItemResult] = ()
    is_partial: bool = False


def finish(steps: Steps[T]) -> T:
    """Do all steps of a computation, and return its result."""
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        result: T = stop.value
        return result


def build_items(
    spec: Mapping[str, Json], context: Mapping[str, Json], linked: Sequence[LinkedItems | None], *,
    listed: Iterable[Json] | None = None, is_partial: bool = False, notes: list[str] | None = None,
    has_old_names: bool = False,
) -> Steps[list[MapItem]]:  # fmt: skip
    """Build the items of a map, or the only item of a task that gathers.

    Args:
        spec: The task's unresolved spec.
        context: The values for its templates.
        linked: For each of its links, the upstream items, or None if that task has no list.
        listed: The `MapItem`s of the plan if it has them, or else the matches of the glob, or the name and text of
            each file that the `for_each` names.
        is_partial: Whether some lists or files are not known yet, as before the run. A variable that would come from
            those is `UNKNOWN`, so that one item stands for all the real ones.
        notes: Gets a line for each table of which something was skipped.
        has_old_names: See `RunRow.has_old_names`.

    Raises:
        TemplateError: If the items are invalid. The message starts with the table's line, if there is one.
    """
    on_note = ([] if notes is None else notes).append
    builder = _ItemBuilder(spec, context, is_partial=is_partial, on_note=on_note, has_old_names=has_old_names)
    return builder.build(linked, listed)


def iter_input_paths(item: MapItem, path: ItemPath) -> Iterator[tuple[str, str]]:
    """Yield the paths that an entry of `inputs` gives for an item that may run, each with the line that names it."""
    if not item.is_skipped and path.text in item.files:
        yield from ((name, origin or item.origin) for name, _, _, origin in item.files[path.text])
    elif not item.is_skipped:
        yield from ((name, item.origin) for name in path.render(item.variables))


class _Row(NamedTuple):
    """Values of variables. `writers` has the position of a link and the index of an item for each item behind them."""

    variables: Mapping[str, Json]
    origin: str = ""
    is_skipped: bool = False
    writers: tuple[tuple[int, int], ...] = ()


@dataclass(slots=True)
class _Source:
    """The rows of the tasks that write one input. `names` has the variables in their outputs."""

    task: str
    names: set[str] = field(default_factory=set)
    columns: set[str] = field(default_factory=set)
    rows: list[_Row] = field(default_factory=list)
    is_joined: bool = False
    _indexes: dict[Hashable, dict[tuple[str, ...], dict[Hashable, list[int]]]] = field(default_factory=dict)

    def find(self, rows: Sequence[_Row], on: Collection[str]) -> list[_Row]:
        """Return the own rows that agree with one of some rows on these variables. `UNKNOWN` agrees with anything."""
        found: set[int] = set()
        for row in {_get_key(row.variables, on): row for row in rows}.values():
            index = self._get_index(_list_known(row, sorted(on)))
            found.update(n for names, by_key in index.items() for n in by_key.get(_get_key(row.variables, names), ()))
        return [self.rows[n] for n in sorted(found)]

    def _get_index(self, on: tuple[str, ...]) -> dict[tuple[str, ...], dict[Hashable, list[int]]]:
        if on not in self._indexes:
            index = self._indexes[on] = {}
            for n, row in enumerate(self.rows):
                names = _list_known(row, on)
                index.setdefault(names, {}).setdefault(_get_key(row.variables, names), []).append(n)
        return self._indexes[on]


def _list_known(row: _Row, names: Iterable[str]) -> tuple[str, ...]:
    return tuple(name for name in names if row.variables.get(name, UNKNOWN) != UNKNOWN)


def _get_key(variables: Mapping[str, Json], names: Iterable[str]) -> tuple[str, ...]:
    values = map(variables.get, names)
    return tuple(str(value) if type(value) in (str, int, float) else dump_json(value) for value in values)


def _build_error(row: _Row | MapItem, message: str) -> TemplateError:
    return TemplateError(f"{row.origin}: {message}" if row.origin else message)


class _Group(NamedTuple):
    """An item that is being built, and the rows that it stands for."""

    item: MapItem
    rows: list[_Row]


class _ItemBuilder:
    def __init__(
        self, spec: Mapping[str, Json], context: Mapping[str, Json], *,
        is_partial: bool, on_note: Callable[[str], object], has_old_names: bool,
    ) -> None:  # fmt: skip
        self._has_old_names = has_old_names
        self._spec = spec
        self._on_note = on_note
        self._table: ItemTable | None = None
        self._fields = get_item_fields(spec)
        self._runs_once = "for_each" not in spec or self._fields.get("group_by") == []
        self._context = {**spec["known"], **context}
        self._is_partial = is_partial
        self._links = list_links(self._fields)
        self._keys: list[str] = [*dict.fromkeys((*self._fields.get("group_by", ()), *self._fields.get("keys", ())))]
        self._inputs = [ItemPath(text, spec["known"]) for text in self._fields.get("inputs", ())]
        self._outputs = [ItemPath(text, spec["known"]) for text in self._fields.get("outputs", ())]
        self._alternatives = parse_alternatives(self._fields)
        self._upstream: dict[int, list[MapItem]] = {}
        self._indexes: dict[int, OutputIndex] = {}
        self._sources: dict[str, _Source] = {}
        self._compared = _list_compared(self._fields.get("when") or spec.get("when"))
        self._own_columns: set[str] = set()
        self._edges = 0
        self._mistakes: dict[str, None] = {}
        self._has_unknown_items = False
        self._selector = ItemSelector(**self._fields["selection"]) if "selection" in self._fields else None

    def build(self, linked: Sequence[LinkedItems | None], listed: Iterable[Json] | None) -> Steps[list[MapItem]]:
        for position, upstream in enumerate(linked if "table" in self._fields else self._match_names(linked)):
            if upstream is not None:
                yield from self._load_link(position, upstream)
            elif not self._is_partial:
                for text in self._links[position].sources:
                    self._sources.setdefault(text, _Source(self._links[position].task))
        yield from self._keep_rows_with_alternatives()
        groups: list[_Group] = []
        for item, writers in self._iter_first_items(listed):
            groups.append(_Group(item, [_Row(item.variables, item.origin, item.is_skipped, writers)]))
            yield
        if not groups:
            return []
        self._own_columns = {*groups[0].item.variables}
        self._check_columns(groups[0].item)
        if "group_by" in self._fields or not self._own_columns.issuperset(self._keys):
            groups = yield from self._regroup(groups)
        for text in self._fields.get("patterns", ()):
            yield from self._check_own_files(groups, ItemPath(text, self._context))
        items = []
        for group in groups:
            if self._may_be_selected(group.item):
                items.append(self._complete(group))
            yield
        yield from self._check_outputs(items)
        self._check_values(items)
        if self._mistakes:
            raise TemplateError("; ".join(self._mistakes))
        return self._select_named((yield from self._name_items(items)) if items and not items[0].key else items)

    def _may_be_selected(self, item: MapItem) -> bool:
        if self._selector is None or (self._selector.names and (self._is_partial or not item.key)):
            return True
        outputs = (name for path in self._outputs for name in path.render(item.variables))
        return self._selector.matches(item.variables, outputs, item.key)

    def _select_named(self, items: list[MapItem]) -> list[MapItem]:
        """Apply a selection by keys, now that all items have one."""
        if self._selector is None or not self._selector.names or self._is_partial:
            return items
        keys = [item.key for item in items]
        for name in sorted(self._selector.names.difference(keys)):
            raise TemplateError(f"there is no item {format_name(name)}{suggest_name(name, keys)}")
        return [item for item in items if self._selector.matches(item.variables, item.outputs, item.key)]

    def _report(self, item: MapItem, error: TemplateError) -> None:
        """Raise an error, or collect it if it is in the sheet of an application's user, who should learn of all."""
        if not is_user_table(item.origin):
            raise error
        self._mistakes[str(error)] = None
        if len(self._mistakes) >= _MAX_MISTAKES:
            raise TemplateError("; ".join([*self._mistakes, "later rows were not checked"]))

    # ── The rows ────────────────────────────────────────────────────────────────────────────────────────────

    def _match_names(self, linked: Sequence[LinkedItems | None]) -> list[LinkedItems | None]:
        """Let the rows of upstream tables also have the names that this task writes in another case."""
        firsts: list[MapItem | None] = []
        whole: list[LinkedItems | None] = []
        for upstream in linked:
            items = iter(upstream.items if upstream else ())
            firsts.append(first := next(items, None))
            whole.append(upstream and upstream._replace(items=chain([first] if first else [], items)))
        missing = {*self._keys, *self._fields.get("uses", ())}.difference(*(one.variables for one in firsts if one))
        for n, (upstream, first) in enumerate(zip(whole, firsts, strict=True)):
            if upstream and first and first.origin and (aliases := _find_aliases(missing, first.variables)):
                whole[n] = upstream._replace(items=map(partial(_add_aliases, aliases), upstream.items))
        return whole

    def _load_link(self, position: int, upstream: LinkedItems) -> Steps[None]:
        link = self._links[position]
        items = list[MapItem]()
        index = OutputIndex()
        self._upstream[position] = items
        self._indexes[position] = index
        splits = {text: ItemPath(to_star_pattern(output), self._context) for text, output in link.splits.items()}
        self._has_unknown_items |= upstream.is_partial
        owners: dict[str, MapItem] = {}
        for text, names in link.sources.items():
            self._sources.setdefault(text, _Source(link.task)).names.update(names)
        for n, item in enumerate(upstream.items):
            items.append(item)
            result = upstream.results[n] if n < len(upstream.results) else ItemResult(None)
            index.add(n, item.outputs if link.inputs or link.sources else ())
            is_skipped = item.is_skipped or (
                result.state is TaskState.SKIPPED and UNKNOWN not in item.variables.values()
            )
            row = _Row(item.variables, item.origin, is_skipped, ((position, n),))
            for path in result.found:
                if (other := owners.setdefault(path, item)) is not item:
                    message = f"{link.task}[{other.key}] and {link.task}[{item.key}] have both written {path}"
                    raise _build_error(item, f"{message}; give each item its own directory")
            for text in link.sources:
                rows = _split_row(row, splits[text], link.splits[text], result.found) if text in splits else [row]
                self._sources[text].rows += rows
            yield
        for source in map(self._sources.__getitem__, link.sources):
            # Several tasks can write one input.
            ends = [{*row.variables} for row in (*source.rows[:1], *source.rows[-1:])]
            source.columns = ends[0] & ends[1] if ends else source.names

    def _iter_first_items(self, listed: Iterable[Json] | None) -> Iterator[tuple[MapItem, tuple[tuple[int, int], ...]]]:
        """Yield the items of step 1, each with the items that it follows."""
        followed = [n for n in self._upstream if self._links[n].is_followed]
        # If the map to follow was skipped as a whole, step 2 takes the items from the writers of an alternative input.
        if not followed and (self._alternatives or not any(link.is_followed for link in self._links)):
            yield from ((item, ()) for item in self._iter_own_items(listed))
            return
        indexes = {n: {item.key: index for index, item in enumerate(self._upstream[n])} for n in followed}
        lists = [self._upstream[n] for n in followed]
        for item in max(lists, key=len, default=()):
            writers = tuple((n, indexes[n][item.key]) for n in followed if item.key in indexes[n])
            same = [self._upstream[n][index] for n, index in writers]
            if len(same) < len(followed) and self._selector:
                continue
            if len(same) < len(followed) or any(
                one.variables.get(name, value) != value for one in same[1:] for name, value in item.variables.items()
            ):
                names = " and ".join(self._links[n].task for n in followed)
                raise TemplateError(f"it follows {names} item by item, but they have different items")
            texts = (text for n in followed for text in self._links[n].followed_inputs)
            is_skipped = all(one.is_skipped for one in same) and not any(
                self._has_alternative(text, item.variables) for text in texts
            )
            yield MapItem(item.key, item.variables, origin=item.origin, is_skipped=is_skipped), writers

    def _keep_rows_with_alternatives(self) -> Steps[None]:
        """Let a row of a source count as skipped only if no other file stands in for its own."""
        for text in self._alternatives.keys() & self._sources.keys():
            rows = self._sources[text].rows
            for n, row in enumerate(rows):
                rows[n] = row._replace(is_skipped=row.is_skipped and not self._has_alternative(text, row.variables))
                yield

    def _list_writer_links(self, path: ItemPath) -> list[int]:
        """Return the positions of the links that write an input."""
        return [n for n, link in enumerate(self._links) if path.text in (*link.inputs, *link.followed_inputs)]

    def _has_alternative(self, text: str, variables: Mapping[str, Json]) -> bool:
        """Return whether a file may be written that stands in for an input."""
        for path in (path for path in self._inputs if path.text in self._alternatives.get(text, ())):
            positions = self._list_writer_links(path)
            if not positions or not all(self._links[n].is_map for n in positions):
                return True
            for position, name in product(self._indexes.keys() & positions, path.render(variables)):
                if not all(self._upstream[position][n].is_skipped for n in self._indexes[position].find(name)):
                    return True
        return False

    def _iter_own_items(self, listed: Iterable[Json] | None) -> Iterator[MapItem]:
        fields = self._fields
        if "size" in fields:
            yield from (MapItem(item.key, item.variables) for item in listed or ())
        elif is_table(fields):
            yield from self._iter_table_items([*(listed or ())])
        elif "source" in fields and listed is None:
            yield MapItem("", {})
        elif fields.keys() & {"source", "over", "matrix"}:
            if fields.keys() & {"lines", "json_lines"}:
                [(name, text)] = listed or ()
                limit = fields.get("max_items", DEFAULT_MAX_ITEMS) * fields.get("batch", 1)
                listed = [*islice(iter_lines(name, text, is_json="json_lines" in fields), limit + 1)]
                if len(listed) > limit:
                    raise TemplateError(f"{name} has more than {limit:,} lines; raise max_items if this is intended")
            given = fields if listed is None else {**fields, "over": listed}
            try:
                values = resolve_values(given, self._context, TemplateOutputBudget(MAX_ITEMS_CHARS))
            except TemplateError:
                if not self._is_partial:
                    raise
                yield MapItem("", {})
                return
            yield from iter_items(fields, values, self._context, has_old_names=self._has_old_names)
        else:
            yield MapItem("", {})

    def _iter_table_items(self, files: Sequence[tuple[str, str]]) -> Iterator[MapItem]:
        fields = self._fields
        reader = ItemTableReader(self._spec, self._inputs, self._outputs, self._keys, self._on_note)
        if (table := reader.read(files, self._context, is_partial=self._is_partial)) is None:
            yield MapItem("", {})
            return
        self._table = table
        name = fields["as"]
        has_open_columns = "table" in fields or "group_by" in fields
        names = [*filter(is_variable_name, table.columns)] if has_open_columns else fields.get("columns", ())
        self._check_columns(MapItem("", dict.fromkeys((name, *names)), origin=table.origin))
        limit = MAX_ITEM_EDGES if "group_by" in fields else fields.get("max_items", DEFAULT_MAX_ITEMS)
        for count, (cells, origin) in enumerate(table.rows, 1):
            item = MapItem("", {name: cells, **{column: cells.get(column) for column in names}}, origin=origin)
            if count > limit:
                raise _build_error(item, f"there are more than {limit:,} rows; raise max_items if this is intended")
            yield item

    def _check_columns(self, first: MapItem) -> None:
        sources = self._sources.values()
        columns = {*first.variables}.union(*(source.columns for source in sources))
        origin = first.origin or next((source.rows[0].origin for source in sources if source.rows), "")
        header = _Row({}, self._table.origin if self._table else re.sub(r":\d+(?=, |$)", ":1", origin))
        for name in columns.intersection(self._fields.get("wildcards", ())) & first.variables.keys():
            raise _build_error(header, f"{name} is a column, so write {{{{ {name} }}}} in outputs, and not {{{name}}}")
        for name, message in self._fields.get("unrendered", {}).items():
            if name.casefold() in map(str.casefold, columns):
                raise _build_error(header, message)
        has_all_sources = all(source.rows for source in sources)  # Otherwise, not all columns are known.
        needed = (*self._keys, *self._fields.get("uses", ()))
        for name in needed if has_all_sources and not self._is_partial else ():
            if name not in columns:
                known = ", ".join(
                    map(format_name, (self._table.columns if self._table else sorted(columns - {"item"}))[:30])
                )
                found = (
                    f"the header has {known}; if that line is a title, start it with #"
                    if "table" in self._fields
                    else f"it can use {known}"
                )
                if is_user_table(origin):
                    advice = found if self._table else "the first line must name the columns"
                    missing = [*dict.fromkeys(one for one in needed if one not in columns)]
                    subject = f"columns {' and '.join(missing)} are" if missing[1:] else f"column {name} is"
                    raise _build_error(header, f"the {subject} missing; {advice}")
                hint = suggest_name(name, columns) or f"; {found}"
                if self._upstream:
                    hint += (
                        "" if hint.endswith("?") else "."
                    ) + " A column that differs between the rows of one gather is not passed on"
                raise _build_error(header, f"the task uses {name}, but has no such column{hint}")

    def _regroup(self, own: Sequence[_Group]) -> Steps[list[_Group]]:
        """Do step 2."""
        is_grouped = "group_by" in self._fields
        keys = {*self._keys}
        columns = {*self._own_columns}
        rows = [(0 if is_grouped else n, group.rows[0]) for n, group in enumerate(own)]
        if (
            is_grouped
            and self._compared.isdisjoint(name for path in self._inputs for name in path.names)
            and self._compared
        ):
            rows = [(n, row._replace(is_skipped=self._is_skipped(row))) for n, row in rows]
        gathered: set[str] = set()
        for path in sorted(self._inputs, key=lambda path: keys.isdisjoint(path.names)):
            if (source := self._sources.get(path.text)) is not None and source.columns & (keys - columns):
                rows = yield from self._join(rows, source, source.columns & columns & (keys - {"item"} | {*path.names}))
                source.is_joined = True
                columns |= source.columns
                gathered |= source.names - keys - self._own_columns
        if keys - columns and not self._is_partial:  # The source that would have the key has no items.
            return []
        members: defaultdict[tuple[int, tuple[str, ...]], list[_Row]] = defaultdict(list)
        firsts: dict[Hashable, _Row] = {}
        varying: set[str] = set()
        for n, row in rows:
            key = (n, _get_key(row.variables, self._keys))
            members[key].append(row)
            first = row if row.is_skipped else firsts.setdefault(key, row)
            varying.update(name for name, value in first.variables.items() if row.variables.get(name) != value)
            yield
        check_item_count(self._fields, len(members))
        if gathered or is_grouped:  # Such a variable is a list even if each item happens to have only one value.
            gathered.update(name for path in self._inputs for name in path.names)
        if self._runs_once:
            gathered.update(columns)
        kept = columns - varying - gathered | keys | (set() if is_grouped else self._own_columns)
        groups = []
        for key, group in members.items():
            first = firsts.get(key, group[0])
            values = dict.fromkeys(self._keys, UNKNOWN) | {k: v for k, v in first.variables.items() if k in kept}
            groups.append(_Group(MapItem("", values, origin=first.origin, is_skipped=first.is_skipped), group))
            yield
        return groups

    def _join(self, rows: Sequence[tuple[int, _Row]], source: _Source, on: set[str]) -> Steps[list[tuple[int, _Row]]]:
        joined = []
        for n, row in rows:
            for other in self._find_rows(source, [row], on, is_required=not (self._selector or self._is_skipped(row))):
                origin = ", ".join(filter(None, (row.origin, other.origin)))
                variables = {**other.variables, **row.variables}
                is_skipped = row.is_skipped or other.is_skipped
                joined.append((n, _Row(variables, origin, is_skipped, row.writers + other.writers)))
                yield
        return joined

    def _find_rows(self, source: _Source, rows: Sequence[_Row], on: set[str], *, is_required: bool) -> list[_Row]:
        for row in rows if on and is_required and not (source.is_joined or self._has_unknown_items) else ():
            if not row.is_skipped and not source.find([row], on):
                values = format_values((name, row.variables[name]) for name in sorted(on))
                raise _build_error(row, f"no item of {source.task} has {values}; check the spelling in both places")
        found = source.find(rows, on)
        self._count_edges(len(found))
        return found

    def _count_edges(self, count: int) -> None:
        self._edges += count
        if self._edges > MAX_ITEM_EDGES:
            raise TemplateError("the items read too many files of other items in total; gather them in several steps")

    def _is_skipped(self, row: _Row | MapItem) -> bool:
        """Return whether an item is known not to run, so that its files need not be valid."""
        when = self._fields.get("when")
        if row.is_skipped or when is None:
            return row.is_skipped
        if any(row.variables.get(name) == UNKNOWN for name in compile_expression(when).references.names):
            return False
        try:
            budget = TemplateOutputBudget()
            return not evaluate_condition(when, {**self._context, "tasks": {}, **row.variables}, budget)
        except TemplateError:
            check_cpu_limit()
            return False

    # ── The files of one item ───────────────────────────────────────────────────────────────────────────────

    def _complete(self, group: _Group) -> MapItem:
        """Do steps 3 and 4."""
        item = group.item
        writers = [writer for row in group.rows for writer in row.writers]
        if self._inputs or self._outputs or "group_by" in self._fields:
            item = self._add_source_columns(_Group(item._replace(is_skipped=self._is_skipped(item)), group.rows))
            if "when" in self._fields and item.variables is not group.item.variables:
                item = item._replace(is_skipped=self._is_skipped(item))
        files: dict[str, list[InputFile]] = {}
        for path in self._inputs:
            if unbound := [name for name in path.names if name not in item.variables]:
                files[path.text] = _align_files(
                    self._gather(_Group(item, group.rows), path, unbound, writers), files.values()
                )
                continue
            found = [
                InputFile(name, {}, self._find_writers(item, path, name, group.rows[0].writers))
                for name in self._render(path, item, item.variables, is_input=True)
            ]
            writers += (writer for file in found for writer in file.writers)
            if self._alternatives and not (found and self._has_writer_list(path)):
                files[path.text] = []
            elif found and path.text in self._fields.get("checked", ()):
                files[path.text] = found
        needs: list[list[int]] = [[] for _ in self._links]
        for position, index in dict.fromkeys(writers):
            needs[position].append(index)
        outputs = [name for path in self._outputs for name in self._render(path, item, item.variables, is_input=False)]
        if self._runs_once and self._table:
            item = item._replace(variables={**self._list_columns(group, files.values()), **item.variables})
        return MapItem(item.key, item.variables, needs, outputs, item.origin, files, item.is_skipped)

    def _list_columns(self, group: _Group, gathered: Iterable[Sequence[InputFile]]) -> dict[str, Json]:
        """Return the columns that a task with `group_by: []` uses as lists, unless its gathered files bring them."""
        names = self._own_columns.intersection(self._fields.get("uses", ())).difference(
            *(path.names for path in self._inputs), *(files[0].values for files in gathered if files)
        )
        self._check_compared(names)
        rows = [row for row in group.rows if not row.is_skipped]
        return {name: [row.variables[name] for row in rows] for name in sorted(names)}

    def _check_compared(self, lists: set[str]) -> None:
        for name in () if self._is_partial else self._compared & lists:
            advice = "to leave some out, put the condition on the task that writes them"
            raise TemplateError(f"`when` compares {name}, which is the list of all gathered values; {advice}")

    def _has_writer_list(self, path: ItemPath) -> bool:
        """Return False for an input that may drop out of its list, if all maps that write it have no items."""
        positions = self._list_writer_links(path)
        is_listed = any(n in self._indexes for n in positions)
        return is_listed or self._is_partial or not positions or path.text not in self._alternatives

    def _add_source_columns(self, group: _Group) -> MapItem:
        """Return an item with the variables that it lacks and does not gather over. Each must have one value."""
        item = group.item
        for name in () if self._runs_once else self._fields.get("uses", ()):
            if name in item.variables or any(name in path.names for path in self._inputs):
                continue
            rows = self._list_rows(group, None, [name])
            values = {_get_key(row.variables, [name]): row for row in reversed(rows)}
            if len(values) > 1 and not item.is_skipped:
                *_, other, first = values.values()
                raise _build_error(
                    other,
                    f"the task uses one {name} for all the rows that it gathers, but finds both "
                    f"{format_values((name, row.variables.get(name)) for row in (first, other))}; correct the row, or "
                    f"put {{{{ {name} }}}} into the outputs",
                )
            if rows:
                item = item._replace(variables={**item.variables, name: rows[0].variables.get(name, UNKNOWN)})
        return item

    def _list_rows(self, group: _Group, path: ItemPath | None, unbound: Sequence[str]) -> list[_Row]:
        """Return the rows from which an item gets the values of some variables that it lacks."""
        item = group.item
        columns = group.rows[0].variables.keys()
        is_own = path is not None and path.text in self._sources and not self._own_columns.issuperset(unbound)
        if not is_own and columns >= {*unbound}:
            return [row._replace(writers=()) for row in group.rows]
        for other in [path] if path and is_own else self._inputs:
            source = self._sources.get(other.text)
            if source is None or not (is_own or source.columns.issuperset(unbound)):
                continue
            keys = {*self._keys} if source.is_joined else {*self._keys} - {"item"}
            # A source that lacks a key is related to the item through its rows, as a genome is to a sample's lanes.
            bound = item.variables.keys() if source.is_joined or keys <= source.columns else columns
            on = source.columns & columns & (keys | (bound & other.names))
            rows = self._find_rows(source, group.rows, on, is_required=not item.is_skipped)
            return rows if is_own else [row._replace(writers=()) for row in rows]
        return [_Row({})] if self._is_partial else []

    def _select_rows(self, group: _Group, path: ItemPath, unbound: Sequence[str]) -> list[_Row]:
        """Return the rows for a gathered input. One like `{{ tumour }}_{{ lane }}` has only the rows that write it."""
        rows = self._list_rows(group, path, unbound)
        source = self._sources.get(path.text)
        item = group.item
        if source is None or source.names <= {*path.names} or not (rows and rows[0].writers):
            return rows
        selected = [
            row
            for row in rows
            for name in path.render({**row.variables, **item.variables})[:1]
            if any(n in self._indexes[of].find(name) or not self._links[of].is_map for of, n in row.writers)
        ]
        if not (selected or item.is_skipped or self._is_partial):
            name = path.render(item.variables)[0]
            raise _build_error(item, f"no item of {source.task} writes {name[:200]}; check the spelling in both places")
        return selected

    def _gather(
        self, group: _Group, path: ItemPath, unbound: Sequence[str], all_writers: list[tuple[int, int]]
    ) -> list[InputFile]:
        """Return the files of a gathered input, and add the items that the gather waits for to `all_writers`."""
        files: dict[Hashable, InputFile] = {}
        in_inputs = {name for other in self._inputs for name in other.names}
        columns = {*self._fields.get("uses", ())} - in_inputs if self._runs_once else set()
        rows = self._select_rows(group, path, unbound)
        if self._inputs[1:] and not any(path.render({**row.variables, **group.item.variables}) for row in rows):
            return []  # The cell is empty in all rows, as the second read is for a single-end sample.
        self._check_compared({*unbound, *columns})
        for row in rows:
            all_writers += row.writers
            if UNKNOWN in row.variables.values() and not (row.is_skipped or self._is_partial):
                continue
            if not self._is_partial and not row.variables.keys() >= {*unbound}:
                message = f"{path.text} gathers over {' and '.join(unbound)}, but no single task has all of these"
                raise _build_error(row, message)
            values = {name: row.variables.get(name, UNKNOWN) for name in (*unbound, *(row.variables.keys() & columns))}
            if row.is_skipped and not row.writers:
                continue
            is_skipped = row.is_skipped or group.item.is_skipped
            one = MapItem("", {**group.item.variables, **values}, origin=row.origin, is_skipped=is_skipped)
            for name in self._render(path, one, one.variables, is_input=True)[:1]:
                file = files.setdefault(
                    _get_key(values, unbound) if "*" in name else name,
                    InputFile(name, values, [], "" if row.writers else row.origin),
                )
                file.writers.extend(row.writers or self._find_writers(one, path, name, ()))
                if row.writers and len(self._links) > 1:  # Another task may update the file, or write it instead.
                    file.writers.extend(w for w in self._find_writers(one, path, name, ()) if w[0] != row.writers[0][0])
        all_writers += (writer for file in files.values() for writer in file.writers)
        return [*files.values()]

    def _render(self, path: ItemPath, item: MapItem, variables: Mapping[str, Json], *, is_input: bool) -> list[str]:
        """Return the paths of an entry, and check the cells that are a part of them."""
        names = path.render(variables)
        if not item.origin or item.is_skipped:
            return names
        for column in path.names:
            cell = variables.get(column)
            if isinstance(cell, str) and cell != UNKNOWN and (problem := _check_cell(cell, is_input=is_input)):
                use = "" if is_user_table(item.origin) else f", and {path.text} uses it"
                self._report(item, _build_error(item, f"the cell {column}, {cell[:100]!r}, {problem}{use}"))
                return []
        for name in () if is_input else names:
            if not is_inner_path(name):
                message = f"the output {name[:200]} would be outside the run; correct the row"
                self._report(item, _build_error(item, message))
                return []
        if not names and is_input and not self._has_other_file(path, variables):
            message = f"the cell {path.names[-1]} is empty, but the task needs it as an input"
            self._report(item, _build_error(item, message))
        return names

    def _has_other_file(self, path: ItemPath, variables: Mapping[str, Json]) -> bool:
        """Return whether an input is in a list in which another entry gives a file."""
        texts = {text for group in self._fields.get("lists", ()) if path.text in group for text in group}
        return bool(
            texts - {other.text for other in self._inputs if other.text in texts and not other.render(variables)}
        )

    def _find_writers(
        self, item: MapItem, path: ItemPath, name: str, own: Sequence[tuple[int, int]]
    ) -> list[tuple[int, int]]:
        """Return the upstream items that write an input. `own` has those from which the item has its variables."""
        found = []
        for position, index in self._indexes.items():
            link = self._links[position]
            known = [n for of, n in own if of == position][:1]
            if path.text in link.followed_inputs or (path.text in link.splits and len(link.sources) == 1 and known):
                found += [(position, n) for n in known]
            elif path.text in link.inputs:
                indexes = index.find(name) if link.is_map else [0]
                self._count_edges(len(indexes))
                if "*" in path.text and not item.is_skipped:
                    self._check_pattern(item, path, name, position, indexes)
                found += [(position, n) for n in indexes]
        if not found and path.text in self._fields.get("checked", ()) and self._indexes and not item.is_skipped:
            tasks = " or ".join(link.task for link in self._links if path.text in link.inputs)
            if UNKNOWN not in item.variables.values() and not self._has_unknown_items and self._has_writer_list(path):
                raise _build_error(item, f"no item of {tasks} writes {name[:200]}; check the spelling in both places")
        return found

    def _check_pattern(self, item: MapItem, path: ItemPath, name: str, position: int, indexes: Sequence[int]) -> None:
        """Reject a pattern such as `wt_*` that takes the files of the sample `wt_heat` together with those of `wt`."""
        writers = [self._upstream[position][n] for n in indexes]
        for variable in path.names:
            own = item.variables.get(variable, UNKNOWN)
            others = [one for one in writers if one.variables.get(variable, own) not in (own, UNKNOWN)]
            if own != UNKNOWN and others and any(one.variables.get(variable) == own for one in writers):
                task = self._links[position].task
                raise _build_error(
                    item,
                    f"{name[:200]} also matches the output of {task}[{others[0].key}], which has another {variable}; "
                    f"to gather by {variable}, write the input exactly as in the outputs of {task}, without *",
                )

    # ── All items together ──────────────────────────────────────────────────────────────────────────────────

    def _check_own_files(self, groups: Sequence[_Group], path: ItemPath) -> Steps[None]:
        """Reject an input such as `WT_R*` if it matches all that the same entry gives for another item, `WT_Rescue_R*`.

        This needs no listing, so it holds for files on any host. An item that is skipped still owns its files.
        """
        owners: dict[str, _Group] = {}
        for group in groups:
            for row in group.rows:
                if len(_list_known(row, path.names)) == len(path.names):
                    owners.update(dict.fromkeys(path.render(row.variables), group))
                yield
        index = PatternIndex(owners)
        for other, owner in owners.items():
            for name in index.find(other):
                item = owners[name].item
                if owners[name] is not owner and not self._is_skipped(item):
                    values = format_values((one, owner.rows[0].variables[one]) for one in path.names)
                    raise _build_error(
                        item,
                        f"the input {name[:200]} also matches {other[:200]}, the files of the item with {values}; "
                        f"list the files without *, as in inputs: [{_suggest_files(path.text)}], or rename them",
                    )
            yield

    def _check_outputs(self, items: Sequence[MapItem]) -> Steps[None]:
        """Reject two items that write one path. Equal items of a list do the same work, and so do not conflict."""
        owners: dict[str, MapItem] = {}
        directories: dict[str, MapItem] = {}
        shared = {name for path in self._outputs if not path.names for name in path.render({})}
        for item in items if self._outputs else ():
            is_checked = not item.is_skipped and UNKNOWN not in item.variables.values()
            for path in item.outputs if is_checked else ():
                if path in shared or ("*" in path and not (item.origin and "wildcards" in self._fields)):
                    continue
                others = [owners.setdefault(path, item), directories.get(path, item)]
                for parent in iter_parents(path):
                    directories.setdefault(parent, item)
                    others.append(owners.get(parent, item))
                for other in others:
                    if other is not item and (item.origin or other.variables != item.variables):
                        self._report(item, self._build_conflict_error(item, other, path))
            yield

    def _check_values(self, items: Sequence[MapItem]) -> None:
        commas = find_decimal_commas(items, self._fields.get("inserted", ()))
        slashes = find_unmatched_outputs(items, self._fields.get("wildcard_readers", ()), self._spec["known"])
        for item, message in chain(commas, slashes):
            self._report(item, _build_error(item, message))

    def _build_conflict_error(self, item: MapItem, other: MapItem, path: str) -> TemplateError:
        varying = [
            name for name in self._fields.get("matrix", ()) if item.variables.get(name) != other.variables.get(name)
        ]
        if varying and varying[0] not in self._keys and self._fields["as"] not in self._keys:
            advice = f"add {{{{ {varying[0]} }}}} to the outputs, or gather with group_by: [{', '.join(self._keys)}]"
            return _build_error(item, f"the items for each {varying[0]} would all write {path[:200]}; {advice}")
        keys = [name for name in self._keys if not (item.origin and name == "item")]
        own, first = (
            format_values((name, one.variables[name]) for name in keys) or "these values" for one in (item, other)
        )
        if self._upstream and (attribute := self._find_output_attribute(item)):
            row, name = attribute
            return _build_error(
                item,
                f"several items would write {path[:200]}; to gather them by {name}, write {{{{ {name} }}}} instead of "
                f"{{{{ {row}.{name} }}}}, and so on, in the paths of this task and in the outputs that it reads",
            )
        if own == first and item.origin:
            if is_user_table(item.origin):
                return _build_error(item, f"{other.origin} also has {own}; rename or remove one of the two rows")
            message = f"duplicate key: {other.origin} also has {own}, so both would write {path[:200]}"
            grouping = f", or gather such rows with group_by: [{', '.join(self._keys)}]" * is_table(self._fields)
            return _build_error(item, f"{message}; correct a row, or add a column to the outputs{grouping}")
        where = f" ({other.origin})" if other.origin else ""
        message = f"the items with {own} and with {first}{where} would both write {path[:200]}"
        return _build_error(item, f"{message}; give each item its own outputs")

    def _find_output_attribute(self, item: MapItem) -> tuple[str, str] | None:
        """Return the names in a template of the outputs such as `item.rate`, if that column is also a variable."""
        for row in self._keys:
            for name in sorted(list_attributes(row, self._fields["outputs"]) & item.variables.keys()):
                return row, name
        return None

    def _name_items(self, items: list[MapItem]) -> Steps[list[MapItem]]:
        """Name items by their `key` expression, or else by their values."""
        if "key" in self._fields and not self._is_partial:
            keyed = []
            for item, key in zip(items, iter_custom_keys(self._fields["key"], items, self._context), strict=True):
                keyed.append(item._replace(key=key))
                yield
            return keyed
        namer = RowNamer(self._fields, self._outputs, self._keys, has_old_names=self._has_old_names)
        return (yield from namer.name_items(items))


def _find_aliases(names: Iterable[str], variables: Collection[str]) -> dict[str, str]:
    """Return the variable for each name that differs from exactly one only in case."""
    similar = {name: [other for other in variables if other.casefold() == name.casefold()] for name in names}
    return {name: others[0] for name, others in sorted(similar.items()) if len(others) == 1}


def _add_aliases(aliases: Mapping[str, str], item: MapItem) -> MapItem:
    added = {name: item.variables[other] for name, other in aliases.items() if other in item.variables}
    return item._replace(variables={**item.variables, **added})


def _list_compared(condition: str | None) -> set[str]:
    """Return the variables that a `when` condition compares as single values, as in `lane != '2'`."""
    found: list[nodes.Expr] = []
    for node in nodes.Output([*compile_expression(condition or "true").pieces]).find_all(nodes.Compare):
        found += (node.expr, *(other.expr for other in node.ops if other.op not in ("in", "notin")))
    return {node.name for node in found if isinstance(node, nodes.Name)}


def _align_files(files: list[InputFile], earlier: Iterable[Sequence[InputFile]]) -> list[InputFile]:
    """Sort gathered files like an earlier input that has the same values, so that the two lists can be paired."""
    by_key = {_get_key(file.values, sorted(file.values)): file for file in files}
    for other in earlier:
        if files and len(other) == len(files) and other[0].values.keys() == files[0].values.keys():
            keys = [_get_key(file.values, sorted(file.values)) for file in other]
            if by_key.keys() == {*keys}:
                return [by_key[key] for key in keys]
    return files


def _suggest_files(pattern: str) -> str:
    return ", ".join(dump_json(pattern[:200].replace("*", number)) for number in "12")


_MAX_MISTAKES = 10


def _check_cell(cell: str, *, is_input: bool) -> str:
    if "*" in cell or not cell.isprintable():
        return "has * or an unprintable character"
    if cell != cell.strip():
        return "starts or ends with a space"
    return "" if is_input or cell not in ("", ".") else "is not a name" if cell else "is empty"


def _split_row(row: _Row, output: ItemPath, text: str, found: Sequence[str]) -> list[_Row]:
    """Return a row for each file of a split, or a placeholder. `text` is the output with its wildcards."""
    wildcards = list_wildcards(text)
    matches = (bind_wildcards(pattern, wildcards, path) for pattern in output.render(row.variables) for path in found)
    values = {tuple(match.values()): match for match in matches if match is not None}
    # Numbers are compared as such, unless the names have one width, as the hexadecimal ones of `split -x` do.
    is_padded = len({tuple(map(len, key)) for key in values}) == 1
    keys = sorted(values, key=lambda key: [one if is_padded else re.sub(r"\d+", _pad_number, one) for one in key])
    unknown = {wildcard[1:-1]: UNKNOWN for wildcard in wildcards if wildcard != "*"}
    return [row._replace(variables={**row.variables, **new}) for new in [values[key] for key in keys] or [unknown]]


def _pad_number(number: re.Match[str]) -> str:
    return number[0].zfill(30)
