"""Tests that every message round-trips through the wire format, and that malformed messages give clear errors."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from generators.message_types import MESSAGE_TYPES
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.core.errors import FailureCause, InvalidMessageError
from warrener.formats.timezones import MAX_DATETIME, MIN_DATETIME
from warrener.messages.base import MessageBody, decode, encode, split_into_batches
from warrener.messages.dispatches import Dispatch, DispatchBatch
from warrener.messages.file_requests import FilesRequest
from warrener.messages.reports import ClaimBatch, LogBatch, LogChunk
from warrener.messages.submissions import SubmitMessage
from warrener.model import task_queues
from warrener.model.call_tokens import sign_run
from warrener.model.task_kinds import TaskKind
from warrener_services.scheduler.dispatch.batches import _serialize_each, _serialize_message
from warrener_services.scheduler.tick.tick import Tick

RUN_IDS = st.text("0123456789abcdefghjkmnpqrstvwxyz", min_size=16, max_size=16)
NAMES = st.from_regex(r"[a-z0-9]([a-z0-9-]{0,10}[a-z0-9])?", fullmatch=True)
TEXTS = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=20)
TIMESTAMPS = st.datetimes(MIN_DATETIME.replace(tzinfo=None), MAX_DATETIME.replace(tzinfo=None), timezones=st.just(UTC))
JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**60), 2**60) | st.floats(allow_nan=False, allow_infinity=False) | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=6,
)
BODIES = st.dictionaries(TEXTS, JSON, max_size=3)


def part(**more: st.SearchStrategy[Any]) -> st.SearchStrategy[dict[str, Any]]:
    attempt = {"run": RUN_IDS, "n": st.integers(0, 2**31 - 1), "attempt": st.integers(1, 2**31 - 1)}
    return st.fixed_dictionaries({**attempt, **more})


TOKENS = st.from_regex(r"[0-9a-f]{32}", fullmatch=True)
NUMBERS = st.integers(0, 2**40)
SENDER = {"worker": NAMES, "instance_id": st.from_regex(r"[0-9a-z]{1,32}", fullmatch=True)}
KEYS = st.from_regex(r"[^\x00-\x1f\x7f\ud800-\udfff]{1,20}", fullmatch=True)
REQUESTS = st.fixed_dictionaries(
    {"key": KEYS, "params": BODIES, "priority": st.none() | st.integers(0, 9), "logical_time": st.none() | TIMESTAMPS}
)
DISPATCHES = part(
    task_name=TEXTS, workflow=TEXTS, task_kind=st.sampled_from(["env", "stage", "job", "call"]), body=BODIES,
    priority=st.integers(0, 9), timeout_s=st.none() | st.floats(0, 1e6), slots=st.integers(1, 9),
    on_lost=st.sampled_from(["retry", "hold", "fail"]), token=st.none() | TOKENS,
)  # fmt: skip
REPORTS = part(
    token=TOKENS, outcome=st.sampled_from(["succeeded", "failed", "cancelled"]), message=TEXTS, output=JSON,
    cause=st.none() | st.sampled_from(["exit", "lost"]), exit_code=st.none() | st.integers(-9, 255),
    seconds=st.floats(0, 1e9),
)  # fmt: skip


def small_lists(item: st.SearchStrategy[Any], least: int = 1) -> st.SearchStrategy[list[Any]]:
    return st.lists(item, min_size=least, max_size=3)


def small_dicts(keys: st.SearchStrategy[str], values: st.SearchStrategy[Any]) -> st.SearchStrategy[dict[str, Any]]:
    """Return a strategy for mappings that are small enough for every message field."""
    return st.dictionaries(keys, values, max_size=10)


COUNTS = st.integers(0, 2**31 - 1)
FIELDS: dict[str, dict[str, st.SearchStrategy[Any]]] = {
    "submit/1": {"owner": NAMES, "workflow": BODIES, "runs": small_lists(REQUESTS)},
    "accepted/1": {
        "results": small_lists(
            st.fixed_dictionaries({"key": TEXTS, "run": st.none() | RUN_IDS, "new": st.booleans()}), 0
        )
    },
    "cancel/1": {"owner": NAMES, "runs": small_lists(RUN_IDS)},
    "dispatches/1": {
        "issued_at": TIMESTAMPS,
        "dispatches": small_lists(DISPATCHES),
        "claim": st.booleans(),
        "report_shard": st.none() | st.integers(0, 1023),
    },
    "scheduler-reply/1": {
        "instance_id": SENDER["instance_id"],
        "grants": small_lists(part(token=TOKENS, seq=NUMBERS), 0),
        "rejections": small_lists(part(reason=TEXTS, seq=NUMBERS), 0),
        "receipts": small_lists(part(applied=st.booleans()), 0),
        "stops": small_lists(part(reason=st.sampled_from(["cancelled", "revoked"])), 0),
        "extensions": small_lists(st.fixed_dictionaries({"seq": NUMBERS, "attempts": small_lists(part(), 0)}), 0),
    },
    "heartbeat-request/1": {},
    "queue-request/1": {**SENDER, "task_kind": st.just("call"), "apps": small_lists(NAMES, 0)},
    "queues-declared/1": {"instance_id": SENDER["instance_id"]},
    "claims/1": {**SENDER, "site": NAMES, "seq": NUMBERS, "claims": small_lists(part(token=st.none() | TOKENS))},
    "reports/1": {**SENDER, "reports": small_lists(REPORTS)},
    "logs/1": {
        **SENDER,
        "chunks": small_lists(
            part(
                token=TOKENS,
                stream=st.sampled_from(["stdout", "stderr"]),
                offset=st.integers(0, 9),
                text=TEXTS,
                at=st.none() | st.integers(0, 9),
            )
        ),
    },
    "full-log-request/1": {
        "run": RUN_IDS,
        "n": st.integers(0, 9),
        "attempt": st.integers(1, 9),
        "worker": SENDER["worker"],
        "start": COUNTS,
        "token": TOKENS,
    },
    "restart-request/1": {"worker": SENDER["worker"], "token": TOKENS},
    "restart/1": {"functions": COUNTS, "error": TEXTS},
    "full-log/1": {
        "available": st.booleans(),
        "next": st.none() | COUNTS,
        "chunks": small_lists(
            st.fixed_dictionaries({"stream": st.sampled_from(["stdout", "stderr"]), "text": TEXTS}), 0
        ),
    },
    "run-file-request/2": {
        "project": st.just("default"),
        "action": st.fixed_dictionaries({"kind": st.just("find"), "path": TEXTS, "start": COUNTS}),
        "token": TOKENS,
    },
    "run-file/1": {"error": TEXTS, "size_bytes": COUNTS, "next": st.none() | COUNTS},
    "duplicate-worker/1": {**SENDER, "host": TEXTS},
    "sensor-checks/1": {
        "instance_id": TOKENS,
        "token": TOKENS,
        "checks": small_lists(st.fixed_dictionaries({"type": st.just("job"), "location": TEXTS, "job": JSON})),
    },
    "sensor-results/1": {"results": small_lists(st.fixed_dictionaries({"state": st.just("present"), "output": JSON}))},
    "heartbeat/1": {
        **SENDER,
        "seq": NUMBERS,
        "task_kind": st.just("call"),
        "apps": small_lists(NAMES, 0),
        "site": NAMES,
        "host": TEXTS,
        "member": st.none() | TEXTS,
        "slots": st.integers(0, 99),
        "free": st.integers(0, 99),
        "load": st.floats(0, 99),
        "state": st.sampled_from(["up", "draining"]),
        "attempts": small_lists(part(token=TOKENS), 0),
    },
    "wake/1": {"shards": small_lists(st.integers(0, 1023), 0)},
    "demand/1": {
        "scheduler": NAMES,
        "used": small_dicts(NAMES, COUNTS),
        "task_queues": small_dicts(
            TEXTS,
            st.fixed_dictionaries(
                {"in_flight": COUNTS, "ready": COUNTS, "queued": COUNTS, "sites": small_dicts(NAMES, COUNTS)}
            ),
        ),
        "slots": small_dicts(TEXTS, COUNTS),
    },
    "autoscaler/1": {
        "autoscaler_id": TEXTS,
        "host": TEXTS,
        "group": NAMES,
        "leader_lock": TEXTS,
        "is_leader": st.booleans(),
        "task_queues": small_lists(TEXTS, 0),
        "minimum": COUNTS,
        "maximum": COUNTS,
        "desired": COUNTS,
        "running": COUNTS,
        "reason": TEXTS,
        "action_at": st.none() | TIMESTAMPS,
    },
    "members/1": {
        "members": small_lists(
            st.fixed_dictionaries(
                {"name": TEXTS, "status": st.sampled_from(["alive", "failed"]), "tags": small_dicts(TEXTS, TEXTS)}
            ),
            0,
        ),
        "is_snapshot": st.booleans(),
    },
    "events/1": {
        "events": small_lists(
            st.fixed_dictionaries(
                {"run": RUN_IDS, "owner": TEXTS, "state": TEXTS, "at": TIMESTAMPS, "n": st.none() | COUNTS}
            )
        )
    },
    "alert/1": {
        "alert_kind": NAMES,
        "subject": TEXTS.filter(bool),
        "text": TEXTS,
        "site": TEXTS,
        "owner": TEXTS,
        "severity": st.none() | st.sampled_from(["critical", "info"]),
        "resolved": st.booleans(),
        "at": TIMESTAMPS,
    },
}


def bodies(kind: str) -> st.SearchStrategy[MessageBody]:
    return st.fixed_dictionaries(FIELDS[kind]).map(MESSAGE_TYPES[kind].model_validate)


def test_every_message_kind_has_strategy() -> None:
    assert FIELDS.keys() == MESSAGE_TYPES.keys()


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize("kind", sorted(FIELDS))
def test_message_round_trips_and_ignores_unknown_fields(kind: str) -> None:
    @given(bodies(kind), st.text("xyz", min_size=3, max_size=5))
    def check_round_trip(body: MessageBody, unknown: str) -> None:
        raw = encode(body)
        assert decode(kind, raw, type(body)) == body
        assert json.loads(raw)["kind"] == kind
        newer = {**json.loads(raw), unknown: {"more": 1}}
        assert decode(kind, json.dumps(newer).encode(), type(body)) == body

    check_round_trip()


@given(
    st.sampled_from(sorted(MESSAGE_TYPES)), st.binary(max_size=60) | JSON.map(lambda value: json.dumps(value).encode())
)
def test_arbitrary_bytes_are_decoded_or_rejected(kind: str, raw: bytes) -> None:
    try:
        body = decode(kind, raw, *MESSAGE_TYPES.values())
    except InvalidMessageError as error:
        assert f"a malformed {kind} message: " in str(error)  # noqa: PT017 - decoding may also succeed
    else:
        assert kind == body.KIND


@pytest.mark.parametrize(("fields", "kind"), [
    ({"trace": "x", "expected": [""]}, "trace"), ({"job": {}}, "digest"), ({"job": {}, "time_s": 1.0}, "change"),
    ({"job": {}, "time_s": 1.0, "recorded": [""], "is_linked": True}, "linked"),
    ({"job": {}, "needs_total_size": True}, "total_size"),
])  # fmt: skip
def test_queries_of_helpers_that_earlier_releases_have_stored_get_their_kind(fields, kind) -> None:
    request = FilesRequest.model_validate({"queries": [{"n": 1, **fields}]})
    assert request.queries[0].kind == kind
    assert FilesRequest.model_validate_json(request.model_dump_json(exclude_defaults=True)) == request


def test_invalid_json_body_is_reported() -> None:
    with pytest.raises(InvalidMessageError, match="the body: cannot be read as JSON: "):
        decode("submit/1", b'{"owner": ada}', SubmitMessage)


@pytest.mark.parametrize("raw", [b"[" * 100_000, b'{"owner":' * 50_000, b'"\\ud800"', b'{"owner":"\\ud800"}', b"1e999"])
def test_malicious_json_is_rejected(raw: bytes) -> None:
    with pytest.raises(InvalidMessageError):
        decode("submit/1", raw, SubmitMessage)


@pytest.mark.parametrize(("kind", "maximum"), [("alert/1", "262,144"), ("heartbeat/1", "524,288")])
def test_message_over_size_limit_of_its_kind_is_rejected(kind: str, maximum: str) -> None:
    raw = b"{}".ljust(int(maximum.replace(",", "")) + 1)
    with pytest.raises(InvalidMessageError, match=rf"too large: .* \(limit: {maximum}\)"):
        decode(kind, raw, MESSAGE_TYPES[kind])
    with pytest.raises(InvalidMessageError, match="is missing"):
        decode(kind, raw[:-1], MESSAGE_TYPES[kind])


def test_newer_message_version_error_suggests_upgrade() -> None:
    with pytest.raises(
        InvalidMessageError, match=r"^received a submit/2 message, but this service supports submit/1; upgrade"
    ):
        decode("submit/2", b"{}", SubmitMessage, ClaimBatch)


@pytest.mark.parametrize(("kind", "named"), [("what/1", "what/1"), ("", r"\(none\)"), ("dispatches/1", "dispatches/1")])
def test_unexpected_kind_error_lists_expected_kinds(kind: str, named: str) -> None:
    with pytest.raises(InvalidMessageError, match=rf"unexpected message kind {named}; expected claims/1, submit/1"):
        decode(kind, b"{}", SubmitMessage, ClaimBatch)


def test_kind_in_body_must_match_message_kind() -> None:
    with pytest.raises(InvalidMessageError, match="kind"):
        decode("logs/1", b'{"kind":"claims/1"}', LogBatch)


@pytest.mark.parametrize("field", ["n", "attempt", "offset"])
def test_integers_too_large_for_database_are_rejected(field: str) -> None:
    chunk = {"run": "0" * 16, "n": 0, "attempt": 1, "token": "0" * 32, "stream": "stdout", "offset": 0, "text": ""}
    LogChunk.model_validate(chunk)
    raw = json.dumps(
        {"kind": "logs/1", "worker": "w", "instance_id": "b", "chunks": [{**chunk, field: 2**31}]}
    ).encode()
    with pytest.raises(InvalidMessageError, match=rf"chunks\.0\.{field}: "):
        decode("logs/1", raw, LogBatch)


@pytest.mark.parametrize("key", ["", "a\0b", "line\nbreak", "x" * 201])
def test_run_key_must_be_short_single_line(key: str) -> None:
    raw = json.dumps({"kind": "submit/1", "owner": "me", "workflow": {}, "runs": [{"key": key}]}).encode()
    with pytest.raises(InvalidMessageError, match=r"runs\.0\.key: "):
        decode("submit/1", raw, SubmitMessage)


def test_serialized_dispatches_match_model(harness: SchedulerHarness) -> None:
    harness.submit({
        "plain": call(args={"quote": '"☃\\', "list": [1, None, 2.5]}),
        "full": job(timeout="90s", lease="2m", on_lost="hold", priority=9, slots=3, retries=2),
    })  # fmt: skip
    harness.add_workers(FakeWorker("call-a"), FakeWorker("job-a", TaskKind.JOB))
    rows = list(harness.engine.state.attempts.in_flight.values())

    def write(tx: Any) -> tuple[DispatchBatch, DispatchBatch]:
        tick = Tick(harness.engine.state, harness.config, tx, harness.now)
        read = []
        for claim in (True, False):
            dispatches = _serialize_each(tick, rows, claim=claim)
            body = _serialize_message(tick, dispatches, claim=claim, task_queue="job", ttl=None)
            read.append(decode("dispatches/1", body, DispatchBatch))
        return read[0], read[1]

    rows[0].project = "flora"
    claimed, direct = harness.transact(write)
    tokens = [
        harness.config.keys.claims.direct_token(row.attempt_ref, task_queues.get_queue_app(row.task_queue) or "")
        for row in rows
    ]
    expected = [
        Dispatch(
            run=row.run, n=row.n, attempt=1, task_name=row.name, workflow="w", task_kind=row.kind,
            body=json.loads(row.spec.text), priority=row.priority, slots=row.slots,
            timeout_s=90.0 if row.name == "full" else None, lease_s=120.0 if row.name == "full" else 30.0,
            on_lost="hold" if row.name == "full" else "retry", project=row.project,
            retried_causes=[FailureCause.STAGE, FailureCause.TIMEOUT] if row.name == "full" else [],
            run_signature=None if row.name == "full" else sign_run(harness.config.keys.claims.call_token_key, row.run),
        )
        for row in rows
    ]  # fmt: skip
    home = min(harness.engine.state.epochs)
    envelope: dict[str, Any] = {
        "to": "job", "expires_at": harness.now + harness.config.dispatch_timeout, "kid": harness.config.keys.signer.kid,
        "issued_at": harness.now, "report_shard": home,
    }  # fmt: skip
    assert claimed == DispatchBatch(**envelope, dispatches=expected, claim=True)
    proved = [one.model_copy(update={"token": token}) for one, token in zip(expected, tokens, strict=True)]
    assert direct == DispatchBatch(**envelope, dispatches=proved, claim=False)
    assert decode("dispatches/1", encode(direct), DispatchBatch) == direct
    assert isinstance(claimed.issued_at, datetime)


def test_batches_respect_both_limits_and_oversized_item_is_alone() -> None:
    batches = split_into_batches([9, 1, 1, 1, 1, 4, 2], lambda size: size, max_items=3, max_size=5)
    assert list(batches) == [[9], [1, 1, 1], [1, 4], [2]]
    assert not list(split_into_batches("", len, max_items=3, max_size=5))
