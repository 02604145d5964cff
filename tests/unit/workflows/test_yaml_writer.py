"""The loader reads back what the importers write."""

from hypothesis import given
from hypothesis import strategies as st

from warrener.workflows.loader import load_workflow
from warrener.workflows.yaml_writer import dump_yaml

TEXT = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0{"), max_size=12) | st.sampled_from(
    ["on", "1e3", "010", "null", "~", "", "true", "2020-01-01", "a\nb\n", " a\n", "a\n\n", "- a", "#", "a: b", "\t"]
)


@given(st.dictionaries(TEXT, TEXT | st.lists(TEXT | st.integers(-9, 9) | st.floats(-9, 9)), max_size=5))
def test_any_text_round_trips_through_yaml(args):
    definition = {"workflow": "w", "tasks": {"a": {"call": {"function": "x.y", "args": {"inner": args}}}}}
    assert load_workflow(dump_yaml(definition)).definition == definition
