"""The formats of arrays and tables, which other versions and languages can read too, and which are safe to load.

NumPy arrays use `.npy`, and tables use Arrow IPC. A value that its format would not preserve exactly is left to
`warrener.sdk.pickling`. Each library is imported only when one of its values occurs.
"""

from __future__ import annotations

import importlib
import warnings
from functools import partial
from typing import IO, Any

from warrener.sdk.encoding import SerializationError
from warrener.sdk.storage import Writer

Parts = tuple[str, Any, dict[str, Any]]
"""A tag, a simpler value from which the original can be rebuilt, and details in plain JSON."""
FORMATS = ("npy", "pandas", "polars", "pyarrow")
"""The last three are Arrow IPC, and name the library of the table."""

_MAX_FLOAT_BYTES = 8


def _load(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        raise SerializationError(f"the value needs {name}, which is not installed in this environment") from None


def get_writer(value: Any, package: str) -> tuple[str, Writer, int] | None:
    """Return the format, the writer and the approximate size in bytes of a value that has one of the `FORMATS`."""
    name = type(value).__name__
    if package == "numpy" and name in ("ndarray", "memmap") and not value.dtype.hasobject:
        return "npy", lambda file: _load("numpy").save(file, value, allow_pickle=False), value.nbytes
    if (package, name) == ("polars", "DataFrame") and _load("polars").Object not in value.dtypes:
        return package, value.write_ipc, value.estimated_size()
    table = _convert_frame(value) if (package, name) == ("pandas", "DataFrame") else value
    if (type(table).__module__, type(table).__name__) == ("pyarrow.lib", "Table"):
        return package, partial(_write_table, table), table.nbytes
    return None


def _convert_frame(frame: Any) -> Any:
    """Return a pandas frame as an Arrow table, or None if pyarrow is missing or would change the frame."""
    dtypes = [*frame.dtypes, *getattr(frame.index, "dtypes", [frame.index.dtype])]
    if frame.attrs or not frame.flags.allows_duplicate_labels or any(str(dtype) == "object" for dtype in dtypes):
        return None
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("error")
            table = _load("pyarrow").Table.from_pandas(frame, nthreads=1)
            _load("pandas.testing").assert_frame_equal(
                table.to_pandas(use_threads=False),
                frame,
                check_exact=True,
                check_index_type=True,
                check_column_type=True,
            )
    except Exception:  # noqa: BLE001 - each library raises several kinds
        return None
    return table


def _write_table(table: Any, file: IO[bytes]) -> None:
    with _load("pyarrow.ipc").new_file(file, table.schema) as writer:
        writer.write_table(table)


def read(value_format: str, file: IO[bytes]) -> Any:
    """Read a value that a writer from `get_writer` has written."""
    if value_format == "npy":
        return _load("numpy").load(file, allow_pickle=False)
    if value_format == "polars":
        return _load("polars").read_ipc(file)
    if value_format not in FORMATS:
        raise SerializationError(f"a stored value has the unknown format {value_format!r:.40}")
    table = _load("pyarrow.ipc").open_file(file).read_all()
    # Without the copy, some columns would be read-only views.
    return table.to_pandas(use_threads=False).copy() if value_format == "pandas" and _load("pandas") else table


def split(value: Any, package: str) -> Parts | None:
    """Return the parts of a scalar that has a form in JSON, which commands can use, or of a Polars series."""
    if package == "numpy" and isinstance(value, _load("numpy").generic):
        is_simple = value.dtype.kind in "biuf" and value.dtype.itemsize <= _MAX_FLOAT_BYTES
        if is_simple or value.dtype.kind == "U":
            return "numpy.scalar", value.item(), {"dtype": value.dtype.str}
    if package == "pandas" and type(value).__name__ == "Timestamp" and hasattr(value, "unit"):
        zone = getattr(value.tzinfo, "key", None) or getattr(value.tzinfo, "zone", None)
        if zone or value.tzinfo is None or type(value.tzinfo).__name__ == "timezone":
            return "pandas.Timestamp", value.isoformat(), {"unit": value.unit, "zone": zone}
    if package == "polars" and type(value).__name__ == "Series":
        return "polars.Series", value.to_frame(), {}
    return None


def build(tag: str, value: Any, node: dict[str, Any]) -> Any:
    """Rebuild a value from the result of `split`."""
    if tag == "numpy.scalar":
        return _load("numpy").dtype(node["dtype"]).type(value)
    if tag == "pandas.Timestamp":
        time = _load("pandas").Timestamp(value).as_unit(node["unit"])
        return time.tz_convert(node["zone"]) if "zone" in node else time
    if tag == "polars.Series":
        return value.to_series()
    raise SerializationError(f"a value has the unknown type {tag!r:.40}")
