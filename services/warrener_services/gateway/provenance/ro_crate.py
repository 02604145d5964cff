"""A run as the metadata of a Provenance Run Crate (https://w3id.org/ro/wfrun/provenance/0.6)."""

from __future__ import annotations

import json
from collections import defaultdict
from datetime import datetime
from importlib.metadata import version
from urllib.parse import quote

from warrener.core.json_utils import Json, compact
from warrener.db.rows.events import VersionRow
from warrener.events.datasets import path_of
from warrener_services.gateway.provenance.collector import Activity, ProvenanceFacts, maker_of

_RO_CRATE = "https://w3id.org/ro/crate/1.3"
_PROFILES = {
    "https://w3id.org/ro/wfrun/process/0.6": "Process Run Crate",
    "https://w3id.org/ro/wfrun/workflow/0.6": "Workflow Run Crate",
    "https://w3id.org/ro/wfrun/provenance/0.6": "Provenance Run Crate",
    "https://w3id.org/workflowhub/workflow-ro-crate/1.1": "Workflow RO-Crate",
}
_FILE = "workflow.json"
_TYPES = {bool: "Boolean", int: "Integer", float: "Float"}


def as_crate(facts: ProvenanceFacts, now: datetime) -> dict[str, Json]:
    """Return `ro-crate-metadata.json`. The only other file of the crate is the `text` of its workflow."""
    crate = _Crate(facts)
    crate.add("ro-crate-metadata.json", "CreativeWork", about={"@id": "./"}, conformsTo={"@id": _RO_CRATE})
    profiles = [
        crate.add(url, ["CreativeWork", "Profile"], name=name, version=url.rpartition("/")[2])
        for url, name in _PROFILES.items()
    ]
    crate.add(
        "./", "Dataset", name=facts.whole.name, conformsTo=profiles, datePublished=_time(now), license="not specified",
        description=f"The provenance of run {facts.run.id} ({facts.run.state}). {facts.gaps}".strip(),
        creativeWorkStatus=facts.gaps, mainEntity={"@id": _FILE}, hasPart={"@id": _FILE}, mentions=crate.actions(),
    )  # fmt: skip
    return {"@context": f"{_RO_CRATE}/context", "@graph": [*crate.entities.values()]}


class _Crate:
    def __init__(self, facts: ProvenanceFacts) -> None:
        self._facts, self._release = facts, version("warrener")
        self.entities: dict[str, Json] = {}
        self._sources: dict[int, list[Json]] = defaultdict(list)
        for made, read in facts.derivations:
            self._sources[made].append({"@id": f"#version/{read}"})

    def add(self, key: str, sort: Json, /, **fields: Json) -> Json:
        """Add an entity, without its empty fields; return a reference to it."""
        key = f"#{quote(key[1:])}" if key.startswith("#") else key
        given = {name: one for name, one in fields.items() if one not in (None, [], "") or name == "value"}
        self.entities[key] = {"@id": key, "@type": sort, **given}
        return {"@id": key}

    def actions(self) -> list[Json]:
        """Add the run with all that it names; return its actions."""
        facts, add = self._facts, self.add
        written = {"url": _FILE, "version": facts.run.digest}
        tools = {
            name: add(f"#program/{name}", "SoftwareApplication", name=name, description=says, **written)
            for name, says in facts.programs.items()
        }
        steps = {name: add(f"#step/{name}", "HowToStep", name=name, workExample=tool) for name, tool in tools.items()}
        attempts = self._attempts(tools)
        controls = [
            add(f"#control/{name}", "ControlAction", name=name, instrument=step, object=attempts[name])
            for name, step in steps.items()
        ]
        formal = {
            name: add(
                f"#parameter/{name}", "FormalParameter", name=name, additionalType=_TYPES.get(type(value), "Text")
            )
            for name, value in facts.params.items()
        }
        values = [
            add(f"#value/{name}", "PropertyValue", name=name, value=_plain(value), exampleOfWork=formal[name])
            for name, value in facts.params.items()
        ]
        workflow = self._workflow(hasPart=[*tools.values()], step=[*steps.values()], input=[*formal.values()])
        run = self._action(
            facts.whole, instrument=workflow, agent=add("#owner", "Person", name=facts.run.owner),
            object=[*values, *map(self._version, facts.read)], result=[*map(self._version, facts.made)],
            scheduledTime=_time(facts.run.logical_time),
        )  # fmt: skip
        engine = add("#warrener", "SoftwareApplication", **self._ours())
        organize = add("#engine", "OrganizeAction", name="Scheduling", instrument=engine, object=controls, result=run)
        return [run, organize, *(one for some in attempts.values() for one in some)]

    def _ours(self) -> dict[str, str]:
        return {"name": "Warrener", "version": self._release, "url": f"pkg:generic/warrener@{self._release}"}

    def _workflow(self, **parts: Json) -> Json:
        run, definition = self._facts.run, self._facts.definition
        if code := definition.get("code"):
            parts["isBasedOn"] = self.add(
                "#code", "CreativeWork", name=code.get("source") or "code", identifier=code["digest"]
            )
        return self.add(
            _FILE, ["File", "SoftwareSourceCode", "ComputationalWorkflow", "HowTo"], name=run.workflow,
            identifier=run.digest, version=definition.get("version"), encodingFormat="application/json",
            programmingLanguage=self.add("#language", "ComputerLanguage", **self._ours()),
            text=json.dumps(definition), **parts,
        )  # fmt: skip

    def _attempts(self, tools: dict[str, Json]) -> dict[str, list[Json]]:
        made, found = defaultdict(list), defaultdict(list)
        for row in self._facts.made:
            made[maker_of(row)].append(self._version(row))
        for one in self._facts.attempts:
            worker = one.worker and self.add(f"#worker/{one.worker}", "Place", name=one.worker)
            environment = one.environment and self.add(
                f"#environment/{one.environment}", "CreativeWork", name="environment", identifier=one.environment,
                description=self._facts.environments.get(one.environment),
            )  # fmt: skip
            fields = {"instrument": tools[one.step], "location": worker, "object": environment, "result": made[one.id]}
            found[one.step].append(self._action(one, **fields))
        return found

    def _action(self, one: Activity, **fields: Json) -> Json:
        status = "Failed" if one.error else "Completed" if one.ended_at else "Active"
        return self.add(
            f"#{one.id}", "CreateAction", name=one.name, description=one.says, startTime=_time(one.started_at),
            endTime=_time(one.ended_at), actionStatus=f"http://schema.org/{status}ActionStatus", error=one.error,
            **fields,
        )  # fmt: skip

    def _version(self, row: VersionRow) -> Json:
        """Add a version. It is no data entity, as Warrener has its facts and not its files."""
        return self.add(
            f"#version/{row.offset}", "CreativeWork", name=path_of(row), version=row.version, identifier=row.digest,
            url=row.uri, dateCreated=_time(row.at), creativeWorkStatus=row.state, isBasedOn=self._sources[row.offset],
        )  # fmt: skip


def _plain(value: Json) -> Json:
    return value if isinstance(value, (str, int, float)) else compact(value)


def _time(moment: datetime | None) -> str | None:
    return moment.isoformat(timespec="milliseconds") if moment else None
