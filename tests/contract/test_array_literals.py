"""PostgreSQL parses our array literals back into the original values, whatever they contain."""

from __future__ import annotations

import math

import asyncpg
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.support.sampling import case_count
from warrener_services.control_plane.db.change_writer import format_number_array, format_text_array

pytestmark = pytest.mark.postgresql
_STORABLE_TEXT = st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]))
_ODD = st.sampled_from(["", "NULL", "null", "None", " ", "\\", '"', '","', "{}", "{a,b}", '\\"', "\\N", "\n", "a,b"])


async def read(url: str, kind: str, text: str) -> list[object]:
    connection = await asyncpg.connect(url)
    try:
        return list(await connection.fetchval(f"SELECT $1::text::{kind}[]", text))
    finally:
        await connection.close()


@settings(max_examples=case_count(60), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(values=st.lists(st.none() | _STORABLE_TEXT | _ODD, min_size=1, max_size=12))
async def test_text_array_round_trips(postgresql_url: str, values: list[str | None]) -> None:
    assert await read(postgresql_url, "text", format_text_array(values)) == values


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("bigint", [0, None, -(2**63), 2**63 - 1]),
        ("boolean", [True, None, False]),
        ("double precision", [0.1, None, 1e-300, -1.7976931348623157e308, math.inf, -0.0]),
        ("smallint", []),
    ],
)
async def test_number_array_round_trips(postgresql_url: str, kind: str, values: list[float | None]) -> None:
    assert await read(postgresql_url, kind, format_number_array(values)) == values


@pytest.mark.parametrize("values", [["a\0b", "c"], ["a\0b"], [None, "\0"]])
async def test_text_with_null_byte_is_rejected_instead_of_split(postgresql_url: str, values: list[str]) -> None:
    with pytest.raises(asyncpg.CharacterNotInRepertoireError):
        await read(postgresql_url, "text", format_text_array(values))
