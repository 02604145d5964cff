"""The spec of a task as the database holds it, with the facts that the scheduler and the gateway ask about.

A resolved spec is the body that a worker gets. An unresolved spec has that body under `template`, beside what is needed
to render it (see `warrener.workflows.planning.unresolved_spec`).

A spec is parsed when a fact is first asked for. The result is several times as large as the text, and most rows in a
scheduler's memory only wait, so it is kept in one bounded cache instead of in the row. Rows with the same text share
it, as does a row that is read again in a later tick. It must therefore never be modified.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from warrener.core.caches import TextCache
from warrener.formats.json_utils import Json, dump_json, parse_json_object

_parsed_specs = TextCache[Mapping[str, Json]](2_000_000)
_MIN_ENTRY_CHARS = 500
_EMPTY: Mapping[str, Json] = {}


@dataclass(frozen=True, slots=True)
class StoredSpec:
    """A task's spec, which may be unresolved. `text` is its JSON. A spec whose text is corrupt has no fields."""

    text: str

    @classmethod
    def from_fields(cls, fields: Mapping[str, Json]) -> StoredSpec:
        """Return the spec that has these fields."""
        return cls(dump_json(dict(fields)))

    @property
    def fields(self) -> Mapping[str, Json]:
        """The whole spec. Neither it nor its values may be modified."""
        fields = _parsed_specs.get(self.text)
        if fields is None:
            fields = parse_json_object(self.text)
            _parsed_specs.put(self.text, fields, min_chars=_MIN_ENTRY_CHARS)
        return fields

    def replace(self, **changes: Json) -> StoredSpec:
        """Return a copy in which some fields are added or replaced."""
        return self.from_fields({**self.fields, **changes})

    @property
    def body(self) -> Mapping[str, Json]:
        """The fields of the task's kind, such as `argv`. In an unresolved spec, they may contain templates."""
        fields = self.fields
        body: Mapping[str, Json] = fields.get("template", fields)
        return body

    @property
    def function(self) -> str | None:
        """The Python function that the task calls."""
        return self.body.get("function")

    @property
    def workdir(self) -> str | None:
        """The kind of directory in which a job asks to run."""
        return self.body.get("workdir")

    @property
    def outputs(self) -> Sequence[str]:
        """The patterns of the files that a job declares as its outputs."""
        outputs: Sequence[str] = self.body.get("outputs", ())
        return outputs

    @property
    def resources(self) -> Mapping[str, Json]:
        """The resources that a job requests itself."""
        return self.body.get("resources") or _EMPTY

    @property
    def may_request_resources(self) -> bool:
        """Whether a job requests resources, or the settings of its target may add some when it is rendered."""
        return "resources" in self.body or "target_settings" in self.fields

    @property
    def reads_resources(self) -> bool:
        """Whether a job's commands must be rendered again once the resources of an attempt are known."""
        return "reads_resources" in self.fields

    @property
    def reads_input_size(self) -> bool:
        """Whether a worker must measure a job's inputs, because what the job requests depends on their size."""
        return "reads_input_size" in self.fields

    @property
    def reads_run_status(self) -> bool:
        """Whether a `finally` task reads its run's outcome or the results of other tasks."""
        return "run_status" in self.fields

    @property
    def has_checkpoint(self) -> bool:
        """Whether a job declares files from which a later attempt can continue."""
        return self.body.get("checkpoint") is not None

    @property
    def is_pinned(self) -> bool:
        """Whether an env task must reproduce an earlier build."""
        return "pinned_digest" in self.fields

    @property
    def builder(self) -> int | None:
        """The number of the generated task that builds a job's environment."""
        fields = self.fields
        return fields["task_numbers"][fields["builder"]] if "builder" in fields else None

    @property
    def when(self) -> str | None:
        """The expression that decides whether the task runs, unless that was decided at submission."""
        return self.fields.get("when")

    @property
    def for_each(self) -> Mapping[str, Json]:
        """The `for_each` fields of a map."""
        return self.fields.get("for_each") or _EMPTY

    @property
    def gathers_files(self) -> bool:
        """Whether the task reads files of several items of a map, which are listed when it starts."""
        return "gather" in self.fields

    @property
    def cache(self) -> Mapping[str, Json] | None:
        """The `cache` fields of a task whose result is cached. A map has none, even if its items do."""
        return self._data.get("cache")

    @property
    def has_fast_inputs(self) -> bool:
        """Whether size and time stand for the content of the large files that a job reads in place."""
        cache = self.cache
        return cache is None or cache["inputs"] == "fast"

    @property
    def awaits(self) -> Sequence[Mapping[str, Json]]:
        """The conditions for which the task waits before it starts."""
        return self._data.get("awaits") or ()

    @property
    def defer(self) -> Mapping[str, Json] | None:
        """The `defer` fields of a task whose result may come from a callback or an external job."""
        return self._data.get("defer")

    @property
    def produces(self) -> Sequence[Mapping[str, Json]]:
        """The partitions of data sets that the task or its items produce."""
        item_data = self.fields.get("item_data", _EMPTY)
        return [*self._data.get("produces", ()), *item_data.get("produces", ())]

    @property
    def _data(self) -> Mapping[str, Json]:
        return self.fields.get("data") or _EMPTY


EMPTY_SPEC = StoredSpec("{}")
