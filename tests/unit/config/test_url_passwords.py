"""A password that lacks percent-encoding is reported as such, before anything is concluded from the URL's host."""

from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.config.transport_security import check_url
from warrener.core.errors import InvalidSettingsError

PARTS = st.text("a1/@:?#", max_size=3)


@given(st.sampled_from(["amqp", "postgresql", "http"]), st.tuples(PARTS, st.sampled_from("/?#"), PARTS).map("".join))
def test_password_with_a_delimiter_needs_encoding(scheme, password):
    with pytest.raises(InvalidSettingsError, match="percent-encoding"):
        check_url(f"{scheme}://user:{password}@127.0.0.1/x", "URL", trust_network=False)
    assert check_url(f"{scheme}://user:{quote(password, safe='')}@127.0.0.1/x?a=b@c", "URL", trust_network=False)
