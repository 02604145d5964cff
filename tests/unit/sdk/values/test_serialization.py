"""Python values survive the way between two tasks, and data is never taken for a tag or a reference."""

from __future__ import annotations

import collections
import datetime as dt
import enum
import json
import math
import sys
import threading
import tracemalloc
from dataclasses import dataclass, field
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple
from unittest.mock import Mock
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.support.sampling import case_count
from warrener.sdk.conversion import convert, describe_type
from warrener.sdk.encoding import SerializationError, get_digest, has_pickle, to_plain, to_readable, wrap_templates
from warrener.sdk.storage import ConstantStore, ValueStore, iter_all_references
from warrener.sdk.values.serialization import INLINE_BYTES, Decoder, Encoder, to_plain_json
from warrener.sdk.workflow_function.call_values import CallValues
from warrener.worker.results import build_success
from warrener.workflows.templates.compiler import iter_strings


class Colour(enum.Enum):
    RED = "red"
    PAIR = (1, 2)


class Permission(enum.IntFlag):
    READ = 1
    WRITE = 2


class Pair(NamedTuple):
    right: Any
    left: Any


@dataclass(frozen=True, slots=True)
class Box:
    content: Any
    label: str = "box"


@dataclass
class Order:
    day: dt.date
    prices: dict[int, Decimal] = field(default_factory=dict)
    colour: Colour | None = None


class Model(pydantic.BaseModel):
    content: Any = pydantic.Field(alias="theContent")
    count: int = 0


FORGERIES = st.sampled_from(
    [
        {"$type": "stored", "value": "0" * 64, "format": "json"},
        {"$type": "call", "function": "os:abort", "value": []},
        {"$type": "dataclass", "class": "this:x", "value": {}},
        '{"$type":"stored","value":"../../etc"}',
        "{{ params.secret }}",
    ]
)
ZONES = st.sampled_from([None, dt.UTC, ZoneInfo("Europe/Paris")])
KEYS = (
    st.none() | st.booleans() | st.integers() | st.text(st.characters(), max_size=5) | st.dates() | st.uuids()
    | st.binary(max_size=5) | st.sampled_from([*Colour, Permission(3), "$type", "value", "\0", "\ud800"])
)  # fmt: skip
LEAVES = (
    KEYS | FORGERIES | st.floats() | st.decimals(allow_nan=False) | st.datetimes(timezones=ZONES) | st.times()
    | st.timedeltas() | st.sets(KEYS, max_size=3) | st.frozensets(KEYS, max_size=3)
    | st.sampled_from([Path("a/b"), PurePosixPath("/c"), 7**900, "é" * 700, b"\xff" * 700, range(1, 9, 2), 1 - 2j])
)  # fmt: skip
VALUES = st.recursive(
    LEAVES,
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.lists(inner, max_size=4).map(tuple)
        | st.dictionaries(KEYS, inner, max_size=3)
        | st.dictionaries(st.sampled_from("zyx"), inner).map(collections.OrderedDict)
        | st.dictionaries(st.sampled_from("zyx"), inner)
        | st.builds(Pair, inner, inner)
        | st.builds(Box, inner)
        | inner.map(lambda content: Model(theContent=content))
    ),
    max_leaves=10,
)


def describe(value: Any) -> Any:
    """Return a form in which two values are equal only if their types, their order and their NaNs are too."""
    if isinstance(value, (set, frozenset)):
        return type(value), sorted(map(repr, value))
    if isinstance(value, dict):
        return type(value), [describe(pair) for pair in value.items()]
    if isinstance(value, (list, tuple)):
        return type(value), [describe(item) for item in value]
    if isinstance(value, (Box, Model)):
        return type(value), describe(value.content), getattr(value, "model_fields_set", None)
    return type(value), hex(value) if type(value) is int else repr(value)


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> ValueStore:
    return ValueStore(tmp_path_factory.mktemp("values"))


def pass_on(value: Any, store: ValueStore, limit: int = INLINE_BYTES) -> Any:
    report = build_success(Encoder(store, pickle_key="own").encode(value, limit), 0.0)
    assert report.cause is None, report.message
    return Decoder(store, pickle_key="own").decode(report.output)


@given(value=VALUES, limit=st.sampled_from([200, 1_000, INLINE_BYTES]))
@example(value=collections.defaultdict(list, a=[1]), limit=200)
@example(value=[collections.Counter("aab"), collections.deque([1], 5), bytearray(b"x"), -0.0], limit=1_000)
def test_values_round_trip_with_their_types(store: ValueStore, value: Any, limit: int) -> None:
    assert describe(pass_on(value, store, limit)) == describe(value)


@given(value=VALUES)
@settings(max_examples=case_count(40))
def test_constants_survive_a_definition_and_contain_no_templates(tmp_path_factory, value: Any) -> None:
    constants, directory = ConstantStore(), tmp_path_factory.mktemp("package")
    node = json.loads(
        json.dumps(Encoder(constants, for_definition=True).encode(value, 4_096), sort_keys=True, allow_nan=False)
    )
    assert not any("{{" in text or "\0" in text for _, text in iter_strings(node, ()))
    for name, content in constants.files.items():
        (directory / name).parent.mkdir(parents=True)
        (directory / name).write_bytes(content)
    assert describe(Decoder(ValueStore(directory / ".values")).decode_definition(node)) == describe(value)


@given(value=VALUES)
@settings(max_examples=case_count(40))
def test_references_list_exactly_the_files_that_were_written(tmp_path_factory, value: Any) -> None:
    own = ValueStore(directory := tmp_path_factory.mktemp("own"))
    node = Encoder(own).encode([value, value], 200)
    found = iter_all_references(node, lambda reference: Path(own.locate(reference)).open("rb"))  # noqa: SIM115
    assert {get_digest(reference) for reference in found} == {path.name for path in directory.iterdir()}


@given(data=FORGERIES)
def test_rendered_template_is_never_decoded(store: ValueStore, data: Any) -> None:
    (marked,) = wrap_templates(["{{ params.x }}"])
    assert Decoder(store).decode_definition([{**marked, "value": data}]) == [data]


@pytest.mark.parametrize(
    "node",
    [
        {"$type": "call", "function": "os:abort", "value": []},
        {"$type": "data", "as": "subprocess:Popen", "value": "true"},
        {"$type": "dataclass", "class": "os:abort", "value": {}},
        {"$type": "enum", "class": "this:x", "value": 1},
        {"$type": "stored", "value": "../" * 20 + "etc/", "format": "text"},
        {"$type": "file", "value": {"$type": "stored", "value": "0" * 64, "name": "../../../etc/passwd"}},
    ],
)
def test_forged_result_cannot_call_import_or_leave_the_store(store: ValueStore, node: Any) -> None:
    with pytest.raises(SerializationError):
        Decoder(store, may_import=False).decode_definition({"$type": "result", "value": node})


def test_small_parts_of_a_large_result_stay_readable(store: ValueStore) -> None:
    value = {"count": 3, "day": dt.date(2026, 1, 2), "box": Box(list(range(50_000)))}
    node = Encoder(store).encode(value)
    assert (node["count"], to_plain(node["day"])) == (3, "2026-01-02")
    assert to_readable(node["box"]) == {"content": "<a list of 50000 items>", "label": "box"}


def test_deep_and_wide_values_fit_into_a_report(store: ValueStore) -> None:
    deep: Any = 1
    for _ in range(100):
        deep = (deep,)
    for value in (deep, {str(n): "\U0001f600" * 9 for n in range(3_000)}, dict.fromkeys("abcdefghij", "x" * 9000)):
        assert pass_on(value, store) == value


@pytest.mark.slow
def test_large_values_are_written_without_a_copy_in_memory(store: ValueStore) -> None:
    value = {"bytes": bytes(20_000_000), "text": "x" * 20_000_000, "rows": ["y" * 10_000] * 2_000}
    tracemalloc.start()
    try:
        Encoder(store).encode(value)
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()


def test_any_other_value_is_pickled(store: ValueStore) -> None:
    class Local(str):
        __slots__ = ()

    cycle: list[Any] = []
    cycle.append(cycle)
    counts = collections.defaultdict(lambda: 7)
    text, function, counts = pass_on((Local("a"), lambda x: x + 1, counts), store)
    assert (type(text), text, function(1), counts["new"]) == (Local, "a", 2, 7)
    assert (found := pass_on(cycle, store))[0] is found
    assert to_readable(Encoder(store).encode([Fraction(1, 3)])) == ["<fractions.Fraction>"]


@pytest.mark.parametrize("limit", [10, INLINE_BYTES])
@pytest.mark.parametrize("key", ["", "another"])
def test_pickle_of_another_origin_needs_an_opt_in(store: ValueStore, monkeypatch, limit: int, key: str) -> None:
    node = Encoder(store, pickle_key="theirs" if key else "").encode({"nested": [Fraction(1, 3)] * 3}, limit)
    with pytest.raises(SerializationError, match="WARRENER_ALLOW_PICKLE=1"):
        Decoder(store, pickle_key=key, trusted_dir=f"{store.directory}/code").decode(node)
    monkeypatch.setenv("WARRENER_ALLOW_PICKLE", "1")
    assert Decoder(store, pickle_key=key).decode(node) == {"nested": [Fraction(1, 3)] * 3}


@pytest.mark.parametrize("limit", [10, 1_000, INLINE_BYTES])
@pytest.mark.parametrize("size", [1, 300])
def test_pickle_is_found_without_reading_the_stored_values(store: ValueStore, limit: int, size: int) -> None:
    def build(item: Any) -> Any:
        return {"models": [[{"format": "pickle"}] * size + [{"model": item}]]}

    assert has_pickle(Encoder(store).encode(build(Fraction(1, 3)), limit))
    assert not has_pickle(Encoder(store).encode(build("pickle"), limit))


@pytest.mark.parametrize("zone", [None, "UTC", "Europe/Berlin"])
@pytest.mark.parametrize("text", ["2026-12-01", "2026-12-01 06:00:00.000000001"])
def test_pandas_timestamp_needs_no_pickle(store: ValueStore, text: str, zone: str | None) -> None:
    time = pytest.importorskip("pandas").Timestamp(text, tz=zone)
    node = Encoder(store).encode(time)
    decoded = Decoder(store).decode(node)
    assert (node["$type"], repr(decoded), decoded.unit) == ("pandas.Timestamp", repr(time), time.unit)


def test_workflow_state_rejects_a_pickle(tmp_path: Path) -> None:
    values = CallValues(Mock(), str(tmp_path), str(tmp_path), "key")
    with pytest.raises(SerializationError, match="the runs of other users could not load it"):
        values.encode_state({"model": Fraction(1, 3)})


def test_unsupported_value_is_reported_with_its_place(store: ValueStore) -> None:
    for value, message in (
        ({"a": [0, Box({1: threading.Lock()})]}, r"result\['a'\]\[1\]\.content\[1\] has the type _thread.lock, which"),
        ([iter([])], r"result\[0\] has the type list_iterator.*convert it with list"),
    ):
        with pytest.raises(SerializationError, match=message):
            Encoder(store).encode(value, name="result")
    assert not list(Path(store.directory).glob(".new-*"))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dt.date, dt.date(2026, 1, 2)),
        (list[dt.datetime | None], [dt.datetime(2026, 1, 2, tzinfo=dt.UTC), None]),
        (tuple[Path, UUID, dt.timedelta], (Path("a"), UUID(int=1), dt.timedelta(hours=1))),
        (set[Colour], {Colour.RED}),
        (Pair, Pair(1, 2)),
        (int | dt.date, dt.date(2026, 1, 2)),
        (Order, Order(dt.date(2026, 1, 2), {1: Decimal("0.10")}, Colour.RED)),
    ],
)
def test_parameters_are_converted_to_the_annotated_type(annotation: Any, value: Any) -> None:
    assert convert(json.loads(json.dumps(to_plain_json(value))), describe_type(annotation)) == value


def test_parameter_of_the_wrong_type_is_an_error() -> None:
    with pytest.raises(SerializationError, match="'monday' cannot be converted to date"):
        convert(["monday"], describe_type(list[dt.date]))


@pytest.mark.parametrize("limit", [200, INLINE_BYTES])
def test_numpy_values_round_trip(store: ValueStore, limit: int) -> None:
    np = pytest.importorskip("numpy")
    for value in (
        np.arange(600).reshape(20, 30).T, np.array([[(1, 2), None], ["a", {1}]], dtype=object), np.array(["a", "bc"]),
        np.zeros(2, dtype=[("a", "i2"), ("b", "f4")]), np.float32(0.1), np.float64(math.nan), np.bool_(True),
        np.uint64(2**63), np.datetime64("2026-01-02"), np.complex64(1j), np.str_("a"), np.empty((0, 3)),
    ):  # fmt: skip
        found = pass_on([value], store, limit)[0]
        assert (type(found), found.dtype, found.shape, repr(found)) == (
            type(value),
            value.dtype,
            value.shape,
            repr(value),
        )


@pytest.mark.slow
@pytest.mark.parametrize("limit", [200, INLINE_BYTES])
def test_pandas_values_round_trip(store: ValueStore, limit: int) -> None:
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame(
        {
            "float": [1.5, None, 3],
            "text": ["a", None, "c"],
            "objects": pd.Series(["a", (1,), Decimal(1)], dtype=object),
            "nullable": pd.array([1, None, 3], dtype="Int64"),
            "category": pd.Categorical(["x", None, "y"], ordered=True),
            "zoned": pd.date_range("2026-10-25", periods=3, freq="h", tz="Europe/Paris"),
            "period": pd.period_range("2026-01", periods=3, freq="M"),
            "bins": pd.cut([1, 5, 9], 2),
            7: pd.to_timedelta([1, None, 3], unit="s"),
        }
    )
    daily = frame.set_axis(pd.date_range("2026-01-01", periods=3, name="day"))
    for value in (frame, frame.iloc[:0], frame[[]], daily, frame.set_index(["zoned", "text"]), frame[["text", "text"]]):
        pd.testing.assert_frame_equal(pass_on(value, store, limit), value)
    plain = pd.DataFrame({name: frame[name] for name in ("float", "nullable", "category", "zoned")})
    assert '"pandas"' in json.dumps(Encoder(store).encode(plain, limit))  # This is the format Arrow.
    pd.testing.assert_frame_equal(found := pass_on(plain, store, limit), plain, check_exact=True)
    found.iloc[0] = found.iloc[2]  # It is writable.
    pd.testing.assert_series_equal(pass_on(daily["category"], store, limit), daily["category"])
    assert repr(pass_on(frame.to_dict("records"), store, limit)) == repr(frame.to_dict("records"))


@pytest.mark.parametrize("limit", [200, INLINE_BYTES])
def test_polars_values_round_trip(store: ValueStore, limit: int) -> None:
    pl = pytest.importorskip("polars")
    frame = pl.DataFrame({"a": range(100), "b": [[dt.date(2026, 1, 2)], None] * 50})
    found, column = pass_on((frame, frame["b"]), store, limit)
    assert found.equals(frame)
    assert column.equals(frame["b"], check_dtypes=True, check_names=True)


def test_result_cannot_make_a_client_import_through_a_lazy_module(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    requested: list[str] = []
    lazy = type(sys)("lazy")
    lazy.__getattr__ = lambda name: None if name.startswith("__") else requested.append(name)
    monkeypatch.setitem(sys.modules, "lazy", lazy)
    with pytest.raises(SerializationError, match="has no submodule"):
        Decoder(ValueStore(tmp_path), may_import=False).decode({"$type": "enum", "value": 1, "class": "lazy:submodule"})
    assert requested == []


@given(value=VALUES, limit=st.sampled_from([200, INLINE_BYTES]))
def test_readable_form_has_no_tags(value: Any, limit: int, store: ValueStore) -> None:
    readable = json.dumps(to_readable(Encoder(store).encode(value, limit)))
    assert "$type" not in readable or "$type" in repr(describe(value))


def test_readable_form_describes_only_the_parts_that_json_lacks(store: ValueStore) -> None:
    value = {"day": dt.date(2026, 1, 2), "raw": b"x", "rows": [*range(50_000)], "pair": (1, math.inf)}
    assert to_readable(Encoder(store).encode(value)) == {
        "day": "2026-01-02", "raw": "<bytes>", "rows": "<a list of 50000 items>", "pair": [1, "inf"],
    }  # fmt: skip


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs `type` and `frozendict`")
def test_generic_aliases_and_frozen_dictionaries_are_converted():
    names = {"dt": dt}
    exec(
        "type Rows[K, V] = list[tuple[V, K]]\ntype Same[T] = T\n"
        "cases = [(Rows[int, dt.date], [(dt.date(2026, 1, 2), 1)]), (Same[dt.date], dt.date(2026, 1, 2)),"
        " (frozendict[str, float], frozendict(a=1.0)), (frozendict, frozendict(a=1))]",
        names,
    )
    for annotation, value in names["cases"]:
        assert repr(convert(json.loads(json.dumps(to_plain_json(value))), describe_type(annotation))) == repr(value)


@pytest.mark.skipif(sys.version_info < (3, 12), reason="needs `type`")
def test_alias_that_contains_itself_is_plain_json_or_is_refused():
    names = {}
    exec("type Tree[T] = T | list[Tree[T]]\ntype Json = int | dict[str, Json]", names)
    assert describe_type(names["Tree"][int]) is describe_type(names["Json"]) is None
    with pytest.raises(SerializationError, match="Tree contains itself"):
        describe_type(names["Tree"][dt.date])
