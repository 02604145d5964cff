"""Writes the AMQP contract as AsyncAPI 3.0, in docs/asyncapi.yaml, from the message types and the topology."""

from __future__ import annotations

import inspect
import sys
from dataclasses import dataclass
from importlib.metadata import version
from typing import Any, Literal

import yaml
from pydantic.json_schema import models_json_schema

from generators.base import generate_files
from warrener.broker import topology as messages_topology
from warrener.broker.base import QueueDeclaration
from warrener.broker.rabbitmq import topology
from warrener.messages.base import MessageBody
from warrener.messages.control import (
    AutoscalerStatus,
    MembershipUpdate,
    RunCompletionRequest,
    RunCompletionResponse,
    SchedulerDemand,
    WakeupMessage,
)
from warrener.messages.dispatches import DispatchBatch, DuplicateWorkerNotice, SchedulerReply
from warrener.messages.events import AlertMessage, EventBatch
from warrener.messages.heartbeats import Heartbeat, HeartbeatRequest
from warrener.messages.registry import MESSAGE_TYPES
from warrener.messages.reports import ClaimBatch, FullLogPage, FullLogRequest, LogBatch, ReportBatch
from warrener.messages.sensors import SensorCheckRequest, SensorCheckResponse
from warrener.messages.submissions import CancelRunsMessage, SubmitMessage

FILE = "asyncapi.yaml"
_HEAD = "# Drawn by scripts/draw-messages from warrener.messages and warrener.broker.topology; do not edit.\n"
_ABOUT = """\
The AMQP contract of Warrener, for clients and workers in any language. docs/amqp.md explains it. `send` and `receive`
are said from the side of Warrener's scheduler, gateway and workers: a client sends what Warrener receives.
"""


@dataclass(frozen=True, slots=True)
class _Route:
    """Bodies that travel over one exchange by one key, who sends them, and the queue that they reach."""

    name: str
    exchange: str
    key: str
    queue: QueueDeclaration
    sender: str
    bodies: tuple[type[MessageBody], ...]
    description: str


_ROUTES = (
    _Route(
        "submissions",
        messages_topology.REPORTS_EXCHANGE,
        "submissions",
        messages_topology.SUBMISSIONS_QUEUE,
        "client",
        (SubmitMessage, CancelRunsMessage),
        "Runs asked for, or wanted gone; signed with submit.key.",
    ),
    _Route(
        "orders",
        messages_topology.DISPATCH_EXCHANGE,
        "{lane}",
        messages_topology.get_dispatch_queue("{lane}"),
        "scheduler",
        (DispatchBatch,),
        "Work to do, signed with orders.key. Lanes: `env`, `stage`, `job`, `call.<app>`, `worker.<worker>`.",
    ),
    _Route(
        "reports",
        messages_topology.REPORTS_EXCHANGE,
        "{shard}",
        messages_topology.get_report_queue(0),
        "worker",
        (ClaimBatch, ReportBatch, LogBatch),
        "What workers say to the owner of a shard.",
    ),
    _Route(
        "answers",
        messages_topology.REPORTS_EXCHANGE,
        "answers.{worker}",
        messages_topology.get_reply_queue("{worker}"),
        "scheduler",
        (SchedulerReply,),
        "What owners tell one worker.",
    ),
    _Route(
        "alerts",
        messages_topology.REPORTS_EXCHANGE,
        "alerts",
        messages_topology.ALERTS_QUEUE,
        "worker",
        (AlertMessage,),
        "What admins should know, from programs without a store.",
    ),
    _Route(
        "heartbeats",
        messages_topology.CONTROL_EXCHANGE,
        "heartbeat",
        messages_topology.get_control_queue("{who}", "heartbeat"),
        "worker",
        (Heartbeat,),
        "Who is alive, with what room, holding which attempts.",
    ),
    _Route(
        "rollcalls",
        messages_topology.CONTROL_EXCHANGE,
        "rollcall",
        messages_topology.get_control_queue("{who}", "rollcall"),
        "scheduler",
        (HeartbeatRequest, DuplicateWorkerNotice),
        "A scheduler asks workers for a heartbeat now, or ends one whose name is taken.",
    ),
    _Route(
        "wakes",
        messages_topology.CONTROL_EXCHANGE,
        "wake",
        messages_topology.get_control_queue("{who}", "wake"),
        "gateway",
        (WakeupMessage,),
        "Something was written for the owners of these shards.",
    ),
    _Route(
        "whole logs",
        messages_topology.CONTROL_EXCHANGE,
        "whole",
        messages_topology.get_control_queue("{who}", "whole"),
        "gateway",
        (FullLogRequest,),
        "A gateway asks a worker for everything that a job printed.",
    ),
    _Route(
        "pages of whole logs",
        messages_topology.CONTROL_EXCHANGE,
        "whole.{token}",
        messages_topology.get_control_queue("{who}", "whole.{token}"),
        "worker",
        (FullLogPage,),
        "A page of it, for whoever asked.",
    ),
    _Route(
        "questions for ends",
        messages_topology.CONTROL_EXCHANGE,
        "ends",
        messages_topology.get_control_queue("{who}", "ends"),
        "worker",
        (RunCompletionRequest,),
        "A worker that cleans its site asks schedulers which runs are over.",
    ),
    _Route(
        "ends",
        messages_topology.CONTROL_EXCHANGE,
        "ends.{token}",
        messages_topology.get_control_queue("{who}", "ends.{token}"),
        "scheduler",
        (RunCompletionResponse,),
        "Which of them are, for whoever asked; signed with orders.key.",
    ),
    _Route(
        "looks",
        "",
        "control.{worker}.{boot}",
        messages_topology.get_worker_control_queue("{worker}", "{boot}"),
        "scheduler",
        (SensorCheckRequest,),
        "The dispatcher asks one worker for files, URLs or jobs; signed with orders.key.",
    ),
    _Route(
        "sightings",
        messages_topology.CONTROL_EXCHANGE,
        "look.{worker}.{token}",
        messages_topology.get_control_queue("{who}", "look.{worker}.{token}"),
        "worker",
        (SensorCheckResponse,),
        "The answer, for whoever asked.",
    ),
    _Route(
        "demands",
        messages_topology.CONTROL_EXCHANGE,
        "demand",
        messages_topology.get_control_queue("{who}", "demand"),
        "scheduler",
        (SchedulerDemand,),
        "What a scheduler wants of each lane: for other schedulers, workers of several kinds, and elastic.",
    ),
    _Route(
        "pools",
        messages_topology.CONTROL_EXCHANGE,
        "elastic",
        messages_topology.get_control_queue("{who}", "elastic"),
        "elastic",
        (AutoscalerStatus,),
        "What is done about one pool of workers, and why.",
    ),
    _Route(
        "members",
        messages_topology.CONTROL_EXCHANGE,
        "member",
        messages_topology.get_control_queue("{who}", "member"),
        "gossip",
        (MembershipUpdate,),
        "What gossip says about the members of the pool.",
    ),
    _Route(
        "run-events",
        messages_topology.EVENTS_EXCHANGE,
        "runs",
        messages_topology.get_event_queue("{who}", "runs"),
        "scheduler",
        (EventBatch,),
        "A run changed its state. Kept in the outbox until confirmed: at least once.",
    ),
    _Route(
        "task-events",
        messages_topology.EVENTS_EXCHANGE,
        "tasks",
        messages_topology.get_event_queue("{who}", "tasks"),
        "scheduler",
        (EventBatch,),
        "A task changed its state. Sent once: one may be missing.",
    ),
)


def build_document() -> dict[str, Any]:
    """Return the whole document."""
    channels = {route.name: _build_channel(route) for route in _ROUTES}
    channels["replies"] = {
        "description": "The queue that a submission names in `reply_to`, reached through the default exchange.",
        "address": None,
        "messages": {"accepted": {"$ref": "#/components/messages/accepted"}},
    }
    return {
        "asyncapi": "3.0.0",
        "info": {"title": "Warrener", "version": version("warrener"), "description": _ABOUT},
        "defaultContentType": "application/json",
        "channels": channels,
        "operations": _build_operations(),
        "components": {"messages": _build_messages(), "schemas": _build_schemas()},
    }


def _get_message_name(body: type[MessageBody]) -> str:
    return body.KIND.partition("/")[0]


def _build_channel(route: _Route) -> dict[str, Any]:
    channel: dict[str, Any] = {
        "description": route.description,
        "address": route.key,
        "messages": {
            _get_message_name(body): {"$ref": f"#/components/messages/{_get_message_name(body)}"}
            for body in route.bodies
        },
        "bindings": {
            "amqp": {
                "is": "routingKey",
                "exchange": {
                    "name": route.exchange,
                    "type": messages_topology.EXCHANGES.get(route.exchange, "default"),
                    "durable": True,
                },
                "bindingVersion": "0.3.0",
            }
        },
        "x-queue": _build_queue(route),
    }
    if named := {
        name: {"description": description} for name, description in _PARAMETERS.items() if f"{{{name}}}" in route.key
    }:
        channel["parameters"] = named
    return channel


_PARAMETERS = {
    "lane": "`env`, `stage`, `job`, `call.<app>` or `worker.<worker>`",
    "token": "1 to 32 of a-z and 0-9, new for each question",
    "shard": "a number from 0: the shard that the run's id carries",
    "worker": "the worker's name, 1 to 64 of a-z, 0-9 and -",
    "boot": "the id of the worker's present life, as in its heartbeats",
}


def _build_queue(route: _Route) -> dict[str, Any]:
    """Say how the queue is declared; AsyncAPI's binding has no place for its arguments."""
    name = "reports.{shard}" if route.name == "reports" else route.queue.name
    return {
        "name": name,
        "durable": not route.queue.exclusive,
        "exclusive": route.queue.exclusive,
        "arguments": dict(topology._build_queue_arguments(route.queue, quorum=False)),  # noqa: SLF001 - the one place that knows
    }


def _build_operations() -> dict[str, Any]:
    operations: dict[str, Any] = {}
    for route in _ROUTES:
        action: Literal["send", "receive"] = "receive" if route.sender == "client" else "send"
        operations[f"{action}-{route.name}"] = {
            "action": action,
            "channel": {"$ref": f"#/channels/{route.name}"},
            "summary": f"Sent by: {route.sender}",
            "messages": [
                {"$ref": f"#/channels/{route.name}/messages/{_get_message_name(body)}"} for body in route.bodies
            ],
        }
    operations["receive-submissions"]["reply"] = {
        "address": {"location": "$message.header#/reply_to", "description": "A queue of the client's own."},
        "channel": {"$ref": "#/channels/replies"},
        "messages": [{"$ref": "#/channels/replies/messages/accepted"}],
    }
    return operations


def _build_messages() -> dict[str, Any]:
    signed: dict[type[MessageBody], str] = {
        SubmitMessage: "hex of HMAC-SHA256(submit.key, body)",
        CancelRunsMessage: "hex of HMAC-SHA256(submit.key, body)",
        DispatchBatch: "hex of the Ed25519 signature of the body; check it with orders.pub",
    }
    return {_get_message_name(body): _build_message(body, signed.get(body)) for body in MESSAGE_TYPES.values()}


def _build_message(body: type[MessageBody], signature: str | None) -> dict[str, Any]:
    message: dict[str, Any] = {
        "name": body.KIND,
        "summary": (inspect.getdoc(body) or "").split("\n\n")[0].replace("\n", " "),
        "contentType": "application/json",
        "payload": {"$ref": f"#/components/schemas/{body.__name__}"},
        "bindings": {"amqp": {"messageType": body.KIND, "bindingVersion": "0.3.0"}},
    }
    if signature:
        headers = {"signature": {"type": "string", "description": signature}}
        message["headers"] = {"type": "object", "required": ["signature"], "properties": headers}
    return message


def _build_schemas() -> dict[str, Any]:
    wanted = [(body, "validation") for body in MESSAGE_TYPES.values()]
    _, found = models_json_schema(wanted, ref_template="#/components/schemas/{model}")  # type: ignore[arg-type]
    schemas: dict[str, Any] = found["$defs"]
    for body in MESSAGE_TYPES.values():
        schemas[body.__name__]["required"] = sorted({"kind", *schemas[body.__name__].get("required", [])})
    return schemas


class _NoAliasDumper(yaml.SafeDumper):
    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002 - the same value twice is written twice
        return True


def render_page(_current: str) -> str:
    """Return the file."""
    return _HEAD + yaml.dump(build_document(), Dumper=_NoAliasDumper, sort_keys=False, allow_unicode=True, width=118)


if __name__ == "__main__":
    sys.exit(generate_files("messages", {FILE: render_page}))
