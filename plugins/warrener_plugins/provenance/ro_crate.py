"""Export a run as the metadata of a Provenance Run Crate (https://w3id.org/ro/wfrun/provenance/0.6)."""

from __future__ import annotations

import json
from collections import defaultdict
from datetime import datetime
from importlib.metadata import version
from urllib.parse import quote

from warrener.formats.json_utils import Json, dump_json
from warrener_plugins.provenance.collector import ProvenanceActivity, RunProvenance, get_producer_id
from warrener_services.control_plane.db.rows.events import DatasetVersionRow
from warrener_services.control_plane.events.datasets import get_version_path

_RO_CRATE = "https://w3id.org/ro/crate/1.3"
_PROFILES = {
    "https://w3id.org/ro/wfrun/process/0.6": "Process Run Crate",
    "https://w3id.org/ro/wfrun/workflow/0.6": "Workflow Run Crate",
    "https://w3id.org/ro/wfrun/provenance/0.6": "Provenance Run Crate",
    "https://w3id.org/workflowhub/workflow-ro-crate/1.1": "Workflow RO-Crate",
}
_WORKFLOW_FILE = "workflow.json"
_TYPES = {bool: "Boolean", int: "Integer", float: "Float"}


def build_ro_crate(facts: RunProvenance, now: datetime) -> dict[str, Json]:
    """Build `ro-crate-metadata.json`. The crate's only other file is the workflow, embedded in its `text` property."""
    crate = _RoCrateBuilder(facts)
    crate.add("ro-crate-metadata.json", "CreativeWork", about={"@id": "./"}, conformsTo={"@id": _RO_CRATE})
    profiles = [
        crate.add(url, ["CreativeWork", "Profile"], name=name, version=url.rpartition("/")[2])
        for url, name in _PROFILES.items()
    ]
    crate.add(
        "./",
        "Dataset",
        name=facts.run_activity.name,
        conformsTo=profiles,
        datePublished=_format_time(now),
        license="not specified",
        description=f"The provenance of run {facts.run.id} ({facts.run.state}). {facts.omission_note}".strip(),
        creativeWorkStatus=facts.omission_note,
        mainEntity={"@id": _WORKFLOW_FILE},
        hasPart={"@id": _WORKFLOW_FILE},
        mentions=crate.add_actions(),
    )
    return {"@context": f"{_RO_CRATE}/context", "@graph": [*crate.entities.values()]}


class _RoCrateBuilder:
    def __init__(self, facts: RunProvenance) -> None:
        self._facts = facts
        self._release = version("warrener")
        self.entities: dict[str, Json] = {}
        self._sources: dict[int, list[Json]] = defaultdict(list)
        for produced, read in facts.derivations:
            self._sources[produced].append({"@id": f"#version/{read}"})

    def add(self, key: str, entity_type: Json, /, **fields: Json) -> Json:
        """Add an entity, omitting its empty fields, and return a reference to it."""
        key = f"#{quote(key[1:])}" if key.startswith("#") else key
        given = {name: item for name, item in fields.items() if item not in (None, [], "") or name == "value"}
        self.entities[key] = {"@id": key, "@type": entity_type, **given}
        return {"@id": key}

    def add_actions(self) -> list[Json]:
        """Add the run, its steps, attempts, parameters and data to the RO-Crate.

        Return references to the entities that describe the run, its scheduling and its attempts.
        """
        facts = self._facts
        add = self.add
        source = {"url": _WORKFLOW_FILE, "version": facts.run.digest}
        tools = {
            name: add(f"#program/{name}", "SoftwareApplication", name=name, description=description, **source)
            for name, description in facts.step_specs.items()
        }
        steps = {name: add(f"#step/{name}", "HowToStep", name=name, workExample=tool) for name, tool in tools.items()}
        attempts = self._add_attempts(tools)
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
            add(f"#value/{name}", "PropertyValue", name=name, value=_to_scalar(value), exampleOfWork=formal[name])
            for name, value in facts.params.items()
        ]
        workflow = self._add_workflow(hasPart=[*tools.values()], step=[*steps.values()], input=[*formal.values()])
        run = self._add_action(
            facts.run_activity, instrument=workflow, agent=add("#owner", "Person", name=facts.run.owner),
            object=[*values, *map(self._add_version, facts.consumed)], result=[*map(self._add_version, facts.produced)],
            scheduledTime=_format_time(facts.run.logical_time),
        )  # fmt: skip
        engine = add("#warrener", "SoftwareApplication", **self._describe_engine())
        organize = add("#engine", "OrganizeAction", name="Scheduling", instrument=engine, object=controls, result=run)
        return [run, organize, *(item for group in attempts.values() for item in group)]

    def _describe_engine(self) -> dict[str, str]:
        return {"name": "Warrener", "version": self._release, "url": f"pkg:generic/warrener@{self._release}"}

    def _add_workflow(self, **parts: Json) -> Json:
        run = self._facts.run
        definition = self._facts.definition
        if code := definition.get("code"):
            parts["isBasedOn"] = self.add(
                "#code", "CreativeWork", name=code.get("source") or "code", identifier=code["digest"]
            )
        return self.add(
            _WORKFLOW_FILE, ["File", "SoftwareSourceCode", "ComputationalWorkflow", "HowTo"], name=run.workflow,
            identifier=run.digest, version=definition.get("version"), encodingFormat="application/json",
            programmingLanguage=self.add("#language", "ComputerLanguage", **self._describe_engine()),
            text=json.dumps(definition), **parts,
        )  # fmt: skip

    def _add_attempts(self, tools: dict[str, Json]) -> dict[str, list[Json]]:
        produced = defaultdict(list)
        found = defaultdict(list)
        for row in self._facts.produced:
            produced[get_producer_id(row)].append(self._add_version(row))
        for attempt in self._facts.attempts:
            worker = attempt.worker and self.add(f"#worker/{attempt.worker}", "Place", name=attempt.worker)
            environment = attempt.environment and self.add(
                f"#environment/{attempt.environment}",
                "CreativeWork",
                name="environment",
                identifier=attempt.environment,
                description=self._facts.environments.get(attempt.environment),
            )
            fields = {
                "instrument": tools[attempt.step],
                "location": worker,
                "object": [*filter(None, [environment]), *self._add_files(attempt.files.inputs)],
                "result": [*produced[attempt.id], *self._add_files(attempt.files.outputs)],
            }
            found[attempt.step].append(self._add_action(attempt, **fields))
        return found

    def _add_files(self, manifest: str) -> list[Json]:
        """Add the files of a manifest, whose contents the crate does not have, and return references to them."""
        return [
            self.add(
                f"#{file.id}", "CreativeWork", name=file.path, contentSize=str(file.size_bytes),
                identifier=file.sha256 and f"sha256:{file.sha256}",
            )
            for file in self._facts.files.get(manifest, ())
        ]  # fmt: skip

    def _add_action(self, activity: ProvenanceActivity, **fields: Json) -> Json:
        status = "Failed" if activity.error else "Completed" if activity.ended_at else "Active"
        return self.add(
            f"#{activity.id}",
            "CreateAction",
            name=activity.name,
            description=activity.description,
            startTime=_format_time(activity.started_at),
            endTime=_format_time(activity.ended_at),
            actionStatus=f"http://schema.org/{status}ActionStatus",
            error=activity.error,
            **fields,
        )

    def _add_version(self, row: DatasetVersionRow) -> Json:
        """Add a data set version to the RO-Crate, and return a reference to it.

        It is described as a `CreativeWork` and not as a file, because Warrener has only its metadata.
        """
        return self.add(
            f"#version/{row.offset}",
            "CreativeWork",
            name=get_version_path(row),
            version=row.version,
            identifier=row.digest,
            url=row.uri,
            dateCreated=_format_time(row.at),
            isBasedOn=self._sources[row.offset],
        )


def _to_scalar(value: Json) -> Json:
    return value if isinstance(value, (str, int, float)) else dump_json(value)


def _format_time(moment: datetime | None) -> str | None:
    return moment.isoformat(timespec="milliseconds") if moment else None
