"""A run as PROV-JSON (https://www.w3.org/submissions/prov-json/)."""

from __future__ import annotations

from collections import defaultdict
from urllib.parse import quote

from warrener.core.json_utils import Json, compact
from warrener.events.datasets import path_of
from warrener_services.gateway.provenance.collector import Activity, ProvenanceFacts, maker_of

_OF_PROV = ("label", "startTime", "endTime", "location", "value")


def as_prov(facts: ProvenanceFacts) -> dict[str, Json]:
    """Return the document."""
    prov, row = _Document(), facts.run
    run = prov.activity(
        facts.whole, incomplete=facts.gaps, logicalTime=row.logical_time and row.logical_time.isoformat()
    )
    plan = prov.add("entity", f"workflow/{row.digest}", "Plan", label=row.workflow, value=compact(facts.definition))
    owner = prov.add("agent", f"owner/{row.owner}", "Person", label=row.owner)
    prov.relate("wasAssociatedWith", activity=run, agent=owner, plan=plan)
    used = [
        prov.add("entity", f"parameter/{row.id}/{name}", label=name, value=compact(value))
        for name, value in facts.params.items()
    ]
    if code := facts.definition.get("code"):
        used.append(prov.add("entity", f"code/{code['digest']}", label=code.get("source"), digest=code["digest"]))
    attempts = {one.id: _attempt(prov, facts, one, run) for one in facts.attempts}
    versions = {
        one.offset: prov.add(
            "entity", f"version/{one.offset}", label=path_of(one), version=one.version, state=one.state,
            digest=one.digest, location=one.uri,
        )
        for one in (*facts.read, *facts.made)
    }  # fmt: skip
    for entity in (*used, *(versions[one.offset] for one in facts.read)):
        prov.relate("used", activity=run, entity=entity)
    for one in facts.made:
        prov.relate("wasGeneratedBy", entity=versions[one.offset], activity=attempts.get(maker_of(one), run))
    for made, read in facts.derivations:
        prov.relate("wasDerivedFrom", generatedEntity=versions[made], usedEntity=versions[read])
    return {"prefix": {"warrener": "urn:warrener:"}, **prov.records}


def _attempt(prov: _Document, facts: ProvenanceFacts, one: Activity, run: str) -> str:
    attempt = prov.activity(one)
    step = prov.add("entity", f"step/{facts.run.id}/{one.step}", "Plan", label=one.step, value=facts.programs[one.step])
    worker = one.worker and prov.add("agent", f"worker/{one.worker}", "SoftwareAgent", label=one.worker)
    prov.relate("wasStartedBy", activity=attempt, starter=run)
    prov.relate("wasAssociatedWith", activity=attempt, agent=worker, plan=step)
    if digest := one.environment:
        environment = prov.add("entity", f"environment/{digest}", digest=digest, value=facts.environments.get(digest))
        prov.relate("used", activity=attempt, entity=environment)
    return attempt


class _Document:
    def __init__(self) -> None:
        self.records: dict[str, dict[str, Json]] = defaultdict(dict)

    def add(self, sort: str, name: str, subtype: str = "", **fields: Json) -> str:
        """Add an element, without its empty fields; return its id."""
        key = f"warrener:{quote(name)}"
        record = {f"{'prov' if field in _OF_PROV else 'warrener'}:{field}": one for field, one in fields.items() if one}
        if subtype:
            record["prov:type"] = {"$": f"prov:{subtype}", "type": "xsd:QName"}
        self.records[sort][key] = record
        return key

    def activity(self, one: Activity, **more: Json) -> str:
        start, end = (time and time.isoformat() for time in (one.started_at, one.ended_at))
        fields = {"label": one.name, "startTime": start, "endTime": end, "error": one.error, "note": one.says}
        return self.add("activity", f"run/{one.id}", "", **fields, **more)

    def relate(self, sort: str, **ends: str | None) -> None:
        records = self.records[sort]
        records[f"_:{sort}{len(records)}"] = {f"prov:{role}": key for role, key in ends.items() if key}
