"""Serialization of NumPy, pandas and Polars values, without pickle.

NumPy arrays use the `.npy` format, and Polars frames use Arrow IPC. pandas objects are taken apart into NumPy arrays,
so they do not need pyarrow. Each library is imported only when one of its values occurs.
"""

from __future__ import annotations

import importlib
from typing import IO, Any

from warrener.sdk.encoding import SerializationError
from warrener.sdk.storage import Writer

Parts = tuple[str, Any, dict[str, Any]]
"""A tag, a simpler value from which the original can be rebuilt, and details in plain JSON."""

_MAX_FLOAT_BYTES = 8


def _load(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        raise SerializationError(f"the value needs {name}, which is not installed in this environment") from None


def get_writer(value: Any, package: str) -> tuple[str, Writer, int] | None:
    """Return the format, the writer and the approximate size in bytes of a value that has a binary format."""
    name = type(value).__name__
    if package == "numpy" and name in ("ndarray", "memmap") and not value.dtype.hasobject:
        return "npy", lambda file: _load("numpy").save(file, value, allow_pickle=False), value.nbytes
    if package == "polars" and name == "DataFrame":
        if any(dtype == _load("polars").Object for dtype in value.dtypes):
            raise SerializationError("a Polars column of the type Object has no file format; cast the column")
        return "arrow", value.write_ipc, value.estimated_size()
    return None


def read(value_format: str, file: IO[bytes]) -> Any:
    """Read a value that a writer from `get_writer` has written."""
    if value_format == "npy":
        return _load("numpy").load(file, allow_pickle=False)
    if value_format == "arrow":
        return _load("polars").read_ipc(file)
    raise SerializationError(f"a stored value has the unknown format {value_format!r:.40}")


def split(value: Any, package: str) -> Parts | None:
    """Take a value apart, or return `None` if it is not a supported value of these libraries."""
    if package == "numpy":
        return _split_numpy(value, _load("numpy"))
    if package == "pandas":
        return _split_pandas(value, _load("pandas")) or _split_pandas_scalar(value, _load("pandas"))
    if package == "polars" and type(value).__name__ == "Series":
        return "polars.Series", value.to_frame(), {}
    if package == "polars" and type(value).__name__ == "LazyFrame":
        raise SerializationError("a LazyFrame is a query and not data; call .collect() on it")
    return None


def _split_numpy(value: Any, np: Any) -> Parts | None:
    if isinstance(value, np.generic):
        is_simple = value.dtype.kind in "biuf" and value.dtype.itemsize <= _MAX_FLOAT_BYTES
        if is_simple or value.dtype.kind == "U":
            return "numpy.scalar", value.item(), {"dtype": value.dtype.str}
        return "numpy.item", np.asarray(value), {}
    if type(value) is np.ndarray and value.dtype.kind in "OT":
        dtype = "T" if value.dtype.kind == "T" else None
        return "numpy.objects", value.ravel().tolist(), {"shape": list(value.shape), "dtype": dtype}
    return None


def _split_pandas(value: Any, pd: Any) -> Parts | None:  # noqa: PLR0911 - one case for each type
    if type(value) is pd.DataFrame:
        data = [_get_array(value.iloc[:, n]) for n in range(value.shape[1])]
        return "pandas.DataFrame", [data, value.index, value.columns, value.attrs], {}
    if type(value) is pd.Series:
        return "pandas.Series", [_get_array(value), value.index, value.name, value.attrs], {}
    if isinstance(value, pd.RangeIndex):
        return "pandas.RangeIndex", [value.start, value.stop, value.step, value.name], {}
    if isinstance(value, pd.MultiIndex):
        return "pandas.MultiIndex", [list(value.levels), [code.copy() for code in value.codes], list(value.names)], {}
    if isinstance(value, pd.Index):
        frequency = value.freqstr if isinstance(value, (pd.DatetimeIndex, pd.TimedeltaIndex)) else None
        return "pandas.Index", [_get_array(value), value.name, frequency], {}
    if isinstance(value, pd.Categorical):
        return "pandas.Categorical", [value.codes, value.categories, bool(value.ordered)], {}
    if isinstance(value, pd.arrays.DatetimeArray) and value.tz is not None:
        return "pandas.zoned", [value.tz_convert(None).to_numpy(), str(value.tz)], {}
    if isinstance(value, pd.api.extensions.ExtensionArray):
        return "pandas.array", [value.astype(object).tolist(), str(value.dtype)], {}
    return None


def _get_array(column: Any) -> Any:
    return column.to_numpy() if isinstance(column.dtype, _load("numpy").dtype) else column.array


def _split_pandas_scalar(value: Any, pd: Any) -> Parts | None:
    if value is pd.NA or value is pd.NaT:
        return "pandas.NA" if value is pd.NA else "pandas.NaT", None, {}
    if isinstance(value, pd.Timestamp):
        return "pandas.Timestamp", [value.to_datetime64(), None if value.tz is None else str(value.tz)], {}
    if isinstance(value, pd.Timedelta):
        return "pandas.Timedelta", value.to_timedelta64(), {}
    if isinstance(value, pd.Period):
        return "pandas.Period", [value.ordinal, value.freqstr], {}
    if isinstance(value, pd.Interval):
        return "pandas.Interval", [value.left, value.right, value.closed], {}
    return None


def build(tag: str, value: Any, node: dict[str, Any]) -> Any:
    """Rebuild a value from the result of `split`."""
    if tag == "numpy.scalar":
        return _load("numpy").dtype(node["dtype"]).type(value)
    if tag == "numpy.item":
        return value[()]
    if tag == "numpy.objects":
        array = _load("numpy").fromiter(value, object, len(value)).reshape(node["shape"])
        return array.astype("T") if node.get("dtype") else array
    if tag == "polars.Series":
        return value.to_series()
    if tag.startswith("pandas."):
        return _build_pandas(tag.removeprefix("pandas."), value, _load("pandas"))
    raise SerializationError(f"a value has the unknown type {tag!r:.40}")


def _build_pandas(name: str, value: Any, pd: Any) -> Any:
    if name == "DataFrame":
        # The dtype is given so that pandas does not infer another one for a column of objects.
        columns = {n: pd.Series(array, dtype=array.dtype, copy=False) for n, array in enumerate(value[0])}
        frame = pd.DataFrame(columns, index=pd.RangeIndex(len(value[1])), copy=False)
        frame.index, frame.columns, frame.attrs = value[1:]
        return frame
    if name == "Series":
        series = pd.Series(value[0], dtype=value[0].dtype, name=value[2], copy=False)
        series.index, series.attrs = value[1], value[3]
        return series
    if name == "Index":
        index = pd.Index(value[0], dtype=value[0].dtype, name=value[1], tupleize_cols=False)
        return index if value[2] is None else type(index)(index, freq=value[2])
    if name == "Timestamp":
        moment = pd.Timestamp(value[0])
        return moment if value[1] is None else moment.tz_localize("UTC").tz_convert(value[1])
    builders = {
        "RangeIndex": lambda: pd.RangeIndex(*value[:3], name=value[3]),
        "MultiIndex": lambda: pd.MultiIndex(levels=value[0], codes=value[1], names=value[2]),
        "Categorical": lambda: pd.Categorical.from_codes(value[0], categories=value[1], ordered=value[2]),
        "zoned": lambda: pd.DatetimeIndex(value[0]).tz_localize("UTC").tz_convert(value[1]).array,
        "array": lambda: pd.array(value[0], dtype=value[1]),
        "NA": lambda: pd.NA,
        "NaT": lambda: pd.NaT,
        "Timedelta": lambda: pd.Timedelta(value),
        "Period": lambda: pd.Period(ordinal=value[0], freq=value[1]),
        "Interval": lambda: pd.Interval(*value),
    }
    if name not in builders:
        raise SerializationError(f"a value has the unknown type pandas.{name:.40}")
    return builders[name]()
