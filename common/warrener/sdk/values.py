"""How a workflow definition refers to Python values: constants, parameters and the results of tasks.

A value that is known only when the workflow runs is a `Source`. Everything else is a constant. `build_argument` turns
any mixture of the two into one entry of a function job's `kwargs`:

    constants = ConstantStore()                      # one for each code package
    day = Source.for_parameter("day", date)
    rows = Source.for_result("extract")              # the result of a function job, or the list of a map's results

    what                         what to write
    a constant                   kwargs[name] = build_argument(3, constants)
    a parameter or a result      kwargs[name] = build_argument(day, constants)
    a part of one                kwargs[name] = build_argument(rows.select("key"), constants)
    a mixture                    kwargs[name] = build_argument({"a": [rows, day]}, constants)
    a value computed in the job  kwargs[name] = build_argument(Call(format, day, "%Y"), constants)
    a map over a source          for_each, item = build_for_each(rows, constants)
    a map over constants         for_each, item = build_for_each([1, 2, rows], constants)
    a map over another map       needs: [{task: first, each: true}], and Source.for_result("first") is the item
    a value in a shell command   "{{ " + rows.select("name").expression + " }}"
    a condition                  when: rows.select("count").expression + " > 0"
    the workflow's result        the top-level field returns: build_argument(value, constants)
    the argument of a run        params[name] = to_parameter(value)

The templates in these fields create the dependencies, so no `needs` is required. The rest of the job, and the
workflow's `code`, come from `warrener.client.function_packages.build_function_package`.

This module imports only the standard library. `warrener.sdk.encoding` describes the JSON form of values.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from warrener.sdk.conversion import describe_type, get_item_type, get_module_name, get_part_type
from warrener.sdk.encoding import TAG, VALUE, SerializationError, to_plain
from warrener.sdk.serialization import Encoder, Placeholder
from warrener.sdk.storage import ConstantStore

__all__ = ["Call", "ConstantStore", "SerializationError", "Source", "build_argument", "build_for_each", "to_parameter"]

MAX_MAP_ITEMS = 1_000_000
_INLINE_CONSTANT_BYTES = 4 * 1024
"""A larger constant is stored in the code package, because every item of a map gets a copy of the arguments."""


class Source:
    """A value that is known only when the workflow runs. Create one with a `for_…` method.

    Args:
        root: A template expression for the whole value.
        is_encoded: Whether the value comes from a function job or a constant, and can therefore have type tags. Any
            other value is plain JSON, and nothing in it is ever interpreted.
        annotation: The Python type to which plain JSON is converted. The default is the annotation of the function's
            argument.
        keys: The keys that select a part of the value.
        is_constant: Whether an encoded value is written in the definition. Only such a value may contain a `Call`.
        is_typed: Whether `annotation` alone decides the value's type. Otherwise, if it is unknown, the annotation of
            the function that receives the value does.
    """

    __slots__ = ("annotation", "is_constant", "is_encoded", "is_typed", "keys", "root")

    def __init__(
        self,
        root: str,
        *,
        is_encoded: bool = False,
        annotation: Any = None,
        keys: tuple[str | int, ...] = (),
        is_constant: bool = False,
        is_typed: bool = False,
    ) -> None:
        self.root, self.is_encoded, self.annotation, self.keys = root, is_encoded, annotation, keys
        self.is_constant, self.is_typed = is_constant, is_typed

    @classmethod
    def for_parameter(cls, name: str, annotation: Any = None) -> Source:
        """Return a parameter of the workflow. `annotation` is its type, such as `list[date]`, and not a string."""
        return cls(f"params[{_quote(name)}]", annotation=annotation, is_typed=annotation is not None)

    @classmethod
    def for_result(cls, task: str, *, is_function: bool = True) -> Source:
        """Return the result of a task or, for a map, the list of the results of its items.

        Args:
            task: The name of the task.
            is_function: Whether the task is a function job. It must be false for every other task.
        """
        return cls(f"tasks[{_quote(task)}].output", is_encoded=is_function)

    def select(self, key: str | int) -> Source:
        """Return a part of the value: an entry of a dictionary, an item of a sequence, or a field of an object.

        Raises:
            TypeError: If the key is neither a string nor an integer.
        """
        if type(key) not in (str, int):
            raise TypeError(f"a part of a pending value is selected by a string or an integer, not by {key!r}")
        annotation = get_part_type(self.annotation, key)
        return Source(
            self.root,
            is_encoded=self.is_encoded,
            annotation=annotation,
            keys=(*self.keys, key),
            is_constant=self.is_constant,
            is_typed=self.is_typed,
        )

    @property
    def expression(self) -> str:
        """A template expression, without braces, for the value as plain JSON. Use it in commands and conditions.

        Dates, paths and similar values become strings, and tuples become lists. A value that is stored in a file
        because of its size fails the task that uses the expression, with a message that says so.
        """
        return f"({self._select(self.root)} | plain)" if self.is_encoded else self._select(self.root)

    def _select(self, root: str) -> str:
        return root + "".join(f" | part({_quote(key)})" if self.is_encoded else f"[{_quote(key)}]" for key in self.keys)

    def _to_placeholder(self) -> Placeholder:
        if self.is_encoded:
            # Unlike `output`, `value` is a reference if the results of the tasks are too large for a dispatch message.
            root = self.root.removesuffix("output") + "value" if self.root.endswith("].output") else self.root
            return Placeholder(
                {TAG: "encoded" if self.is_constant else "result", VALUE: f"{{{{ {self._select(root)} }}}}"}
            )
        described = describe_type(self.annotation)
        node = {TAG: "data", VALUE: f"{{{{ {self.expression} }}}}"}
        return Placeholder(node if described is None and not self.is_typed else {**node, "as": described})


class Call:
    """A call that a job makes while it decodes its arguments, for example to format a pending value.

    Args:
        function: A function at the top level of a module that the job can import, such as one in `warrener.sdk`.
        *args: Anything that `build_argument` accepts.
    """

    __slots__ = ("args", "function")

    def __init__(self, function: Callable[..., Any], *args: Any) -> None:
        self.function, self.args = function, args


GetSource = Callable[[Any], "Source | Call | None"]
"""Returns the `Source` or `Call` that one of the caller's own objects stands for, or `None` for other objects."""


def build_argument(value: Any, constants: ConstantStore, get_source: GetSource | None = None) -> Any:
    """Return the JSON form of one keyword argument of a function job, or of the workflow's `returns` field.

    Args:
        value: A constant, a `Source`, or containers and objects that hold both.
        constants: Collects the large constants, which become part of the code package.
        get_source: Recognizes the caller's pending values. It is called only for objects of unsupported types.

    Raises:
        SerializationError: If a constant has an unsupported type. The message gives its place in the value.
    """

    def get_placeholder(item: Any) -> Placeholder | None:
        source = item if isinstance(item, (Source, Call)) else get_source(item) if get_source else None
        if isinstance(source, Call):
            name = f"{get_module_name(source.function.__module__)}:{source.function.__qualname__}"
            args = [build_argument(argument, constants, get_source) for argument in source.args]
            return Placeholder({TAG: "call", VALUE: args, "function": name})
        return None if source is None else source._to_placeholder()  # noqa: SLF001

    encoder = Encoder(constants, get_placeholder=get_placeholder, for_definition=True)
    return encoder.encode(value, _INLINE_CONSTANT_BYTES)


def build_for_each(
    items: Any, constants: ConstantStore, get_source: GetSource | None = None
) -> tuple[dict[str, Any], Source]:
    """Return the `for_each` field of a map, and the source of its current item.

    Args:
        items: A `Source` for a list of any size, or an iterable of anything that `build_argument` accepts.
        constants: See `build_argument`.
        get_source: See `build_argument`.

    Raises:
        SerializationError: If a constant has an unsupported type.
    """
    source = items if isinstance(items, Source) else get_source(items) if get_source else None
    if isinstance(source, Call):
        raise SerializationError("a map cannot run over a computed value; return the list from a task")
    if source is None:
        over = [build_argument(item, constants, get_source) for item in items]
        return {"over": over, "max_items": MAX_MAP_ITEMS}, Source("item", is_encoded=True, is_constant=True)
    expression = f"{source._select(source.root)} | elements" if source.is_encoded else source.expression  # noqa: SLF001
    annotation = get_item_type(source.annotation)
    item = Source("item", is_encoded=source.is_encoded, annotation=annotation, is_typed=source.is_typed)
    return {"over": expression, "max_items": MAX_MAP_ITEMS}, item


def to_parameter(value: Any) -> Any:
    """Return a Python value as the plain JSON for a parameter of a run. Jobs convert it back to the annotated type.

    Raises:
        SerializationError: If the value has no form as plain JSON, such as a data frame. Pass it as a constant instead.
    """
    return to_plain(Encoder(ConstantStore()).encode(value, 2**62))


def _quote(key: str | int) -> str:
    """Return a key as a literal in a template expression."""
    if isinstance(key, int):
        return str(key)
    return "'" + "".join(c if c.isalnum() or c in " _-./:" else f"\\U{ord(c):08x}" for c in key) + "'"
