"""A secret is stored alike from the form, the command line and the API."""

import pytest

from warrener_services.gateway.kinds.secrets import trim_secret


@pytest.mark.parametrize(
    ("typed", "stored"),
    [("pw\n", "pw"), ("pw\r\n", "pw"), (" pw ", " pw "), ("BEGIN\nkey\nEND\n", "BEGIN\nkey\nEND\n")],
)
def test_only_a_single_line_loses_its_line_break(typed, stored):
    assert trim_secret(typed) == stored
