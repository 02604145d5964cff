"""The layout of a dataset's lineage."""

from __future__ import annotations

from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from warrener.api.datasets_and_events import DatasetVersionView
from warrener_services.gateway.web.charts.graph import MAX_WIDTH
from warrener_services.gateway.web.charts.lineage import MAX_RELATED, build_lineage


@st.composite
def version_histories(draw: st.DrawFn) -> list[DatasetVersionView]:
    """Draw versions that few runs have made, so that a run often reads what was derived from its own output."""
    runs = st.sampled_from(["a", "b", "c"])
    return [
        DatasetVersionView(
            dataset=f"d{offset}",
            version=1,
            offset=offset,
            digest="",
            uri="",
            by="ada",
            at=datetime(2026, 1, 1, tzinfo=UTC),
            run=draw(st.none() | runs),
            consumed_by=draw(st.lists(runs, max_size=2)),
            sources=sorted(draw(st.sets(st.integers(1, offset - 1), max_size=3))) if offset > 1 else [],
        )
        for offset in range(1, draw(st.integers(2, 24)))
    ]


@given(version_histories(), st.data())
def test_lineage_is_bounded_and_connects_each_version_to_its_sources(
    versions: list[DatasetVersionView], data: st.DataObject
):
    index = data.draw(st.integers(0, len(versions) - 1))
    lineage = build_lineage(versions[index], versions[index::-1], versions[index:])
    drawn = {node.version.offset: box for box, node in enumerate(lineage.nodes) if node.version}
    assert versions[index].offset in drawn
    assert len(drawn) <= 2 * MAX_RELATED + 1
    assert lineage.is_complete == (len(drawn) == len(versions))
    assert lineage.width <= MAX_WIDTH
    assert all(edge.upstream < edge.downstream for edge in lineage.edges)

    def list_inputs(box: int) -> list[int]:
        return [edge.upstream for edge in lineage.edges if edge.downstream == box]

    for offset, box in drawn.items():
        version, inputs = versions[offset - 1], list_inputs(box)
        if version.run:
            assert [lineage.nodes[other].run for other in inputs] == [version.run]
            inputs = list_inputs(inputs[0])
        assert inputs == [drawn[source] for source in version.sources if source in drawn]
