"""Export the provenance of a run as PROV-JSON (https://www.w3.org/submissions/prov-json/)."""

from __future__ import annotations

from collections import defaultdict
from urllib.parse import quote

from warrener.formats.json_utils import Json, dump_json
from warrener_plugins.provenance.collector import ProvenanceActivity, RunProvenance, get_producer_id
from warrener_services.control_plane.events.datasets import get_version_path

_PROV_FIELDS = ("label", "startTime", "endTime", "location", "value")


def build_prov_json(facts: RunProvenance) -> dict[str, Json]:
    """Build the PROV-JSON document for a run."""
    prov = _ProvJsonBuilder()
    row = facts.run
    run = prov.add_activity(
        facts.run_activity,
        incomplete=facts.omission_note,
        logicalTime=row.logical_time and row.logical_time.isoformat(),
    )
    plan = prov.add("entity", f"workflow/{row.digest}", "Plan", label=row.workflow, value=dump_json(facts.definition))
    owner = prov.add("agent", f"owner/{row.owner}", "Person", label=row.owner)
    prov.relate("wasAssociatedWith", activity=run, agent=owner, plan=plan)
    used = [
        prov.add("entity", f"parameter/{row.id}/{name}", label=name, value=dump_json(value))
        for name, value in facts.params.items()
    ]
    if code := facts.definition.get("code"):
        used.append(prov.add("entity", f"code/{code['digest']}", label=code.get("source"), digest=code["digest"]))
    attempts = {item.id: _add_attempt(prov, facts, item, run) for item in facts.attempts}
    versions = {
        item.offset: prov.add(
            "entity", f"version/{item.offset}", label=get_version_path(item), version=item.version,
            digest=item.digest, location=item.uri,
        )
        for item in (*facts.consumed, *facts.produced)
    }  # fmt: skip
    for entity in (*used, *(versions[item.offset] for item in facts.consumed)):
        prov.relate("used", activity=run, entity=entity)
    for item in facts.produced:
        prov.relate("wasGeneratedBy", entity=versions[item.offset], activity=attempts.get(get_producer_id(item), run))
    for produced, read in facts.derivations:
        prov.relate("wasDerivedFrom", generatedEntity=versions[produced], usedEntity=versions[read])
    return {"prefix": {"warrener": "urn:warrener:"}, **prov.records}


def _add_attempt(prov: _ProvJsonBuilder, facts: RunProvenance, activity: ProvenanceActivity, run: str) -> str:
    attempt = prov.add_activity(activity)
    step = prov.add(
        "entity",
        f"step/{facts.run.id}/{activity.step}",
        "Plan",
        label=activity.step,
        value=facts.step_specs[activity.step],
    )
    worker = activity.worker and prov.add("agent", f"worker/{activity.worker}", "SoftwareAgent", label=activity.worker)
    prov.relate("wasStartedBy", activity=attempt, starter=run)
    prov.relate("wasAssociatedWith", activity=attempt, agent=worker, plan=step)
    if digest := activity.environment:
        environment = prov.add("entity", f"environment/{digest}", digest=digest, value=facts.environments.get(digest))
        prov.relate("used", activity=attempt, entity=environment)
    for relation, manifest in (("used", activity.files.inputs), ("wasGeneratedBy", activity.files.outputs)):
        for file in facts.files.get(manifest, ()):
            entity = prov.add("entity", file.id, label=file.path, sha256=file.sha256, size=file.size_bytes)
            prov.relate(relation, activity=attempt, entity=entity)
    return attempt


class _ProvJsonBuilder:
    def __init__(self) -> None:
        self.records: dict[str, dict[str, Json]] = defaultdict(dict)

    def add(self, record_type: str, name: str, subtype: str = "", **fields: Json) -> str:
        """Add a record, omitting its empty fields, and return its ID."""
        key = f"warrener:{quote(name)}"
        record = {
            f"{'prov' if field in _PROV_FIELDS else 'warrener'}:{field}": item for field, item in fields.items() if item
        }
        if subtype:
            record["prov:type"] = {"$": f"prov:{subtype}", "type": "xsd:QName"}
        self.records[record_type][key] = record
        return key

    def add_activity(self, activity: ProvenanceActivity, **extra: Json) -> str:
        start, end = (time and time.isoformat() for time in (activity.started_at, activity.ended_at))
        fields = {
            "label": activity.name,
            "startTime": start,
            "endTime": end,
            "error": activity.error,
            "note": activity.description,
        }
        return self.add("activity", f"run/{activity.id}", "", **fields, **extra)

    def relate(self, record_type: str, **ends: str | None) -> None:
        records = self.records[record_type]
        records[f"_:{record_type}{len(records)}"] = {f"prov:{role}": key for role, key in ends.items() if key}
