"""A name in a URL cannot select another route, whatever a browser or a proxy does with the path."""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.api.links import is_path_segment
from warrener_services.gateway.web import rendering

NAMES = st.lists(st.sampled_from(["/", ".", "..", "/../", "?", "#", "%", "%2e", "%2F", "\\", "{a}", "\t", "a"])).map(
    "".join
)


def build(expression: str, name: str) -> str:
    return str(rendering.get_environment().compile_expression(expression)(name=name))


def list_routed_segments(url: str) -> list[str]:
    """Return the segments of a path as the gateway sees them behind a proxy that decodes and normalizes it."""
    assert not {*url} & {*"\\\t{}"}  # A browser replaces or drops the first two, and `actions.js` fills in braces.
    return posixpath.normpath(unquote(urlsplit(url).path)).split("/")[1:]


@pytest.mark.parametrize(
    ("expression", "route"),
    [
        ("api_url('hosts', name, 'pause')", "api/v1/hosts/NAME/pause"),
        ("api_url('workflows', name, 'runs')", "api/v1/workflows/NAME/runs"),
        ("task_api_url('r', name, '/output')", "api/v1/runs/r/tasks/NAME/output"),
        ("task_url('r', name)", "runs/r/tasks/NAME"),
        ("run_url(name)", "runs/NAME"),
        ("page_url('worker', name)", "workers/NAME"),
    ],
)
@given(name=NAMES)
def test_name_stays_in_its_own_segment(expression: str, route: str, name: str) -> None:
    expected, segments = route.split("/"), list_routed_segments(build(expression, name))
    position = expected.index("NAME")
    routed_name, segments[position] = segments[position], "NAME"
    assert segments == expected
    assert (routed_name == name) == is_path_segment(name)


@given(NAMES)
def test_dataset_path_stays_below_its_route(name: str) -> None:
    first, *segments = list_routed_segments(build("page_url('dataset', name)", name))
    assert (first, len(segments)) == ("datasets", len(name.split("/")))


@given(NAMES)
def test_gateway_receives_the_key_of_an_item_and_a_query_unchanged(name: str) -> None:
    url = urlsplit(build("task_url('r', 'each[' ~ name ~ ']', search=name)", name))
    assert unquote(url.path) == f"/runs/r/tasks/each[{name}]"
    assert parse_qs(url.query).get("search", [""]) == [name]


def test_templates_join_no_name_to_a_path_themselves() -> None:
    text = "".join(path.read_text() for path in Path(rendering.__file__).with_name("templates").rglob("*.html"))
    assert re.findall(r"""\bapi_url\([^()]*[~/%]""", text) == []
    # The first two are numbers, and the third is `cancel` or `rerun`.
    joined = re.findall(r"""\burl\(["'][^"']*["'] *[~%|+] *([\w.]+)""", text)
    assert {*joined} == {"alert.id", "letter.id", "action"}
