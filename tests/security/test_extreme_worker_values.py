"""No valid worker message makes a tick fail. A failed tick reloads the scheduler's state, which pauses all pools."""

from __future__ import annotations

import json
from functools import cache
from itertools import zip_longest
from random import Random
from typing import Any

import pytest
from sqlalchemy import event

from tests.support.cluster_harness import sleep_job
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.messages.base import MessageBody
from warrener.messages.reports import LogBatch, LogChunk
from warrener.model.task_kinds import TaskKind

IDENTIFIERS = {"kind", "worker", "run", "n", "attempt", "token", "instance_id", "seq", "task_kind", "apps", "site"}
OUTPUTS = [
    *(None, 10**400, float("inf"), "\0", [], {"deferred": True}, {"tasks": {"\0": {}}}, ["\0", 10**400]),
    json.loads("[" * 190 + "]" * 190),
]
TASKS = [
    {"a": job(), "b": job(retries=2, needs=["a"])},
    {"a": sleep_job(1, resources={"memory": "auto"}, retries=2)},
    {"a": sleep_job(1, resources={"cpus": 2, "gpus": 1}, slots=2), "b": job(requires="cpus > 1")},
    {"a": job(on_lost="hold"), "b": job(on_lost="fail")},
    {"a": call(), "b": call(retries=2)},
    {"a": job(requires="rack > 3"), "b": job(for_each=[1, 2], spread={"by": "rack", "max": 1})},
    {"a": job(for_each=[1, 2], together={"by": "rack"})},
    {"a": call(), "b": call(cache=True)},
    {"a": call(), "b": call(for_each="{{ tasks.a.output }}"), "c": call(args={"x": "{{ tasks.a.output }}"})},
]
LABELS = ["true", "\0", "5", *("9" * 250 + unit for unit in ("", "d", "TiB"))]


@cache
def get_schema(model: type[MessageBody]) -> dict[str, Any]:
    return model.model_json_schema()


def distort(value: Any, schema: dict[str, Any], definitions: dict[str, Any], rng: Random) -> Any:  # noqa: PLR0911, PLR0912
    """Return a value in which some fields are at the limits of their JSON schema."""
    if "$ref" in schema:
        return distort(value, definitions[schema["$ref"].rpartition("/")[2]], definitions, rng)
    if "anyOf" in schema:
        return distort(value, schema["anyOf"][0], definitions, rng)
    if "enum" in schema:
        return rng.choice(schema["enum"])
    if "pattern" in schema or "format" in schema:
        return schema.get("default") if value is None else value
    match schema.get("type"):
        case "object" if schema.get("title") == "Labels":
            return {name: rng.choice(LABELS) for name in ("rack", "cpus", "software")}
        case "object":
            fields = dict(value or ({"n": 0} if "n" in schema.get("required", ()) else {}))
            for name, field in schema.get("properties", {}).items():
                is_needed = isinstance(fields.get(name), list) or name in {*schema.get("required", ())} - {*fields}
                if name not in IDENTIFIERS and (is_needed or rng.random() < (0.3 if value else 0.7)):
                    fields[name] = distort(fields.get(name), field, definitions, rng)
            return fields
        case "array" if "prefixItems" in schema:  # A named tuple.
            items = zip_longest(value or (), schema["prefixItems"])
            return [distort(item or part.get("default"), part, definitions, rng) for item, part in items]
        case "array":
            return [distort(item, schema["items"], definitions, rng) for item in value or ()]
        case "integer":
            return rng.choice([schema["minimum"], 1, schema["maximum"]])
        case "number":
            return rng.choice([schema["minimum"], 5e-324, schema["maximum"]])
        case "boolean":
            return rng.random() < 0.5
        case "string":
            return rng.choice(["", "\0", "\n", "@", '"', "9", "\N{RABBIT}"]) * schema["maxLength"]
    return rng.choice(OUTPUTS)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(3))
def test_ticks_accept_fields_at_their_limits(seed: int) -> None:
    rng, harness = Random(seed), SchedulerHarness()
    workers = [FakeWorker(f"{kind}{n}", kind) for kind in (TaskKind.JOB, TaskKind.CALL) for n in range(2)]

    def send(body: MessageBody) -> None:
        schema = get_schema(type(body))
        raw = json.dumps(distort(body.model_dump(mode="json"), schema, schema["$defs"], rng)).encode()
        type(body).model_validate_json(raw)
        harness.deliver(harness.make_delivery(raw, kind=body.KIND))

    @event.listens_for(harness._database, "before_cursor_execute", named=True)
    def reject_nul_like_postgresql(parameters: Any, **_: Any) -> None:
        for row in parameters if isinstance(parameters, list) else [parameters]:
            assert not any(isinstance(value, str) and "\0" in value for value in row)

    harness.add_workers(*workers)
    for _ in range(20):
        harness.submit(rng.choice(TASKS))
        dispatches, harness.dispatches = harness.dispatches, []
        for worker in rng.sample(workers, len(workers)):
            if own := [dispatch for dispatch in dispatches if harness.get_task(*dispatch.task).kind == worker.kind]:
                harness.deliver(worker.claim(*own))
            send(worker.heartbeat(*worker.grants))
            while worker.grants:
                grant = worker.grants.pop()
                chunk = LogChunk(**grant.ref._asdict(), token=grant.token, stream="stdout", offset=0, text="x")
                send(LogBatch(worker=worker.name, instance_id=worker.instance_id, chunks=[chunk]))
                send(worker.report(grant))
        harness.advance(seconds=rng.choice([1, 6, 40]))
    assert any(receipt.applied for worker in workers for receipt in worker.receipts)
    harness.check_invariants()
