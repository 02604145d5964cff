"""Writes the AMQP contract as AsyncAPI 3.0, in docs/asyncapi.yaml, from the message types and the topology."""

from __future__ import annotations

import inspect
import sys
from dataclasses import dataclass
from importlib.metadata import version
from typing import Any, Literal

import yaml
from pydantic.json_schema import models_json_schema

from generators.base import draw
from warrener.broker.base import Queue
from warrener.broker.rabbitmq import topology
from warrener.messages import topology as messages_topology
from warrener.messages.base import Body
from warrener.messages.control import AskEnds, Demand, Elastic, Ends, Members, Wake
from warrener.messages.dispatches import Answers, NameTaken, Orders
from warrener.messages.events import AlertNote, Events
from warrener.messages.heartbeats import Heartbeat, RollCall
from warrener.messages.registry import KINDS
from warrener.messages.reports import AskWholeLog, Claims, Logs, Reports, WholeLog
from warrener.messages.sensors import AskLooks, Sightings
from warrener.messages.submissions import CancelRuns, Submit

FILE = "asyncapi.yaml"
_HEAD = "# Drawn by scripts/draw-messages from warrener.messages and warrener.messages.topology; do not edit.\n"
_ABOUT = """\
The AMQP contract of Warrener, for clients and workers in any language. docs/amqp.md explains it. `send` and `receive`
are said from the side of Warrener's scheduler, gateway and workers: a client sends what Warrener receives.
"""


@dataclass(frozen=True, slots=True)
class _Way:
    """Bodies that travel over one exchange by one key, who sends them, and the queue that they reach."""

    name: str
    exchange: str
    key: str
    queue: Queue
    sender: str
    bodies: tuple[type[Body], ...]
    says: str


_WAYS = (
    _Way("submissions", messages_topology.REPORTS, "submissions", messages_topology.SUBMISSIONS, "client",
         (Submit, CancelRuns), "Runs asked for, or wanted gone; signed with submit.key."),
    _Way("orders", messages_topology.ORDERS, "{lane}", messages_topology.orders("{lane}"), "scheduler", (Orders,),
         "Work to do, signed with orders.key. Lanes: `env`, `stage`, `job`, `call.<app>`, `worker.<worker>`."),
    _Way("reports", messages_topology.REPORTS, "{shard}", messages_topology.reports(0), "worker",
         (Claims, Reports, Logs), "What workers say to the owner of a shard."),
    _Way("answers", messages_topology.REPORTS, "answers.{worker}", messages_topology.answers("{worker}"), "scheduler",
         (Answers,), "What owners tell one worker."),
    _Way("alerts", messages_topology.REPORTS, "alerts", messages_topology.ALERTS, "worker", (AlertNote,),
         "What admins should know, from programs without a store."),
    _Way("heartbeats", messages_topology.CONTROL, "heartbeat", messages_topology.control("{who}", "heartbeat"), "worker",
         (Heartbeat,), "Who is alive, with what room, holding which attempts."),
    _Way("rollcalls", messages_topology.CONTROL, "rollcall", messages_topology.control("{who}", "rollcall"), "scheduler",
         (RollCall, NameTaken),
         "A scheduler asks workers for a heartbeat now, or ends one whose name is taken."),
    _Way("wakes", messages_topology.CONTROL, "wake", messages_topology.control("{who}", "wake"), "gateway", (Wake,),
         "Something was written for the owners of these shards."),
    _Way("whole logs", messages_topology.CONTROL, "whole", messages_topology.control("{who}", "whole"), "gateway",
         (AskWholeLog,), "A gateway asks a worker for everything that a job printed."),
    _Way("pages of whole logs", messages_topology.CONTROL, "whole.{token}", messages_topology.control("{who}", "whole.{token}"), "worker",
         (WholeLog,), "A page of it, for whoever asked."),
    _Way("questions for ends", messages_topology.CONTROL, "ends", messages_topology.control("{who}", "ends"), "worker",
         (AskEnds,), "A worker that cleans its site asks schedulers which runs are over."),
    _Way("ends", messages_topology.CONTROL, "ends.{token}", messages_topology.control("{who}", "ends.{token}"), "scheduler",
         (Ends,), "Which of them are, for whoever asked; signed with orders.key."),
    _Way("looks", "", "control.{worker}.{boot}", messages_topology.control_of_worker("{worker}", "{boot}"), "scheduler",
         (AskLooks,), "The dispatcher asks one worker for files, URLs or jobs; signed with orders.key."),
    _Way("sightings", messages_topology.CONTROL, "look.{worker}.{token}", messages_topology.control("{who}", "look.{worker}.{token}"),
         "worker", (Sightings,), "The answer, for whoever asked."),
    _Way("demands", messages_topology.CONTROL, "demand", messages_topology.control("{who}", "demand"), "scheduler", (Demand,),
         "What a scheduler wants of each lane: for other schedulers, workers of several kinds, and elastic."),
    _Way("pools", messages_topology.CONTROL, "elastic", messages_topology.control("{who}", "elastic"), "elastic", (Elastic,),
         "What is done about one pool of workers, and why."),
    _Way("members", messages_topology.CONTROL, "member", messages_topology.control("{who}", "member"), "gossip", (Members,),
         "What gossip says about the members of the pool."),
    _Way("run-events", messages_topology.EVENTS, "runs", messages_topology.events("{who}", "runs"), "scheduler", (Events,),
         "A run changed its state. Kept in the outbox until confirmed: at least once."),
    _Way("task-events", messages_topology.EVENTS, "tasks", messages_topology.events("{who}", "tasks"), "scheduler", (Events,),
         "A task changed its state. Sent once: one may be missing."),
)  # fmt: skip


def contract() -> dict[str, Any]:
    """Return the whole document."""
    channels = {way.name: _channel(way) for way in _WAYS}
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
        "operations": _operations(),
        "components": {"messages": _messages(), "schemas": _schemas()},
    }


def _name(body: type[Body]) -> str:
    return body.KIND.partition("/")[0]


def _channel(way: _Way) -> dict[str, Any]:
    channel: dict[str, Any] = {
        "description": way.says,
        "address": way.key,
        "messages": {_name(body): {"$ref": f"#/components/messages/{_name(body)}"} for body in way.bodies},
        "bindings": {
            "amqp": {
                "is": "routingKey",
                "exchange": {
                    "name": way.exchange,
                    "type": messages_topology.EXCHANGES.get(way.exchange, "default"),
                    "durable": True,
                },
                "bindingVersion": "0.3.0",
            }
        },
        "x-queue": _queue(way),
    }
    if named := {name: {"description": says} for name, says in _PARAMETERS.items() if f"{{{name}}}" in way.key}:
        channel["parameters"] = named
    return channel


_PARAMETERS = {
    "lane": "`env`, `stage`, `job`, `call.<app>` or `worker.<worker>`",
    "token": "1 to 32 of a-z and 0-9, new for each question",
    "shard": "a number from 0: the shard that the run's id carries",
    "worker": "the worker's name, 1 to 64 of a-z, 0-9 and -",
    "boot": "the id of the worker's present life, as in its heartbeats",
}


def _queue(way: _Way) -> dict[str, Any]:
    """Say how the queue is declared; AsyncAPI's binding has no place for its arguments."""
    name = "reports.{shard}" if way.name == "reports" else way.queue.name
    return {
        "name": name,
        "durable": not way.queue.exclusive,
        "exclusive": way.queue.exclusive,
        "arguments": dict(topology._arguments(way.queue, quorum=False)),  # noqa: SLF001 - the one place that knows
    }


def _operations() -> dict[str, Any]:
    operations: dict[str, Any] = {}
    for way in _WAYS:
        action: Literal["send", "receive"] = "receive" if way.sender == "client" else "send"
        operations[f"{action}-{way.name}"] = {
            "action": action,
            "channel": {"$ref": f"#/channels/{way.name}"},
            "summary": f"Sent by: {way.sender}",
            "messages": [{"$ref": f"#/channels/{way.name}/messages/{_name(body)}"} for body in way.bodies],
        }
    operations["receive-submissions"]["reply"] = {
        "address": {"location": "$message.header#/reply_to", "description": "A queue of the client's own."},
        "channel": {"$ref": "#/channels/replies"},
        "messages": [{"$ref": "#/channels/replies/messages/accepted"}],
    }
    return operations


def _messages() -> dict[str, Any]:
    signed: dict[type[Body], str] = {
        Submit: "hex of HMAC-SHA256(submit.key, body)",
        CancelRuns: "hex of HMAC-SHA256(submit.key, body)",
        Orders: "hex of the Ed25519 signature of the body; check it with orders.pub",
    }
    return {_name(body): _message(body, signed.get(body)) for body in KINDS.values()}


def _message(body: type[Body], signature: str | None) -> dict[str, Any]:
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


def _schemas() -> dict[str, Any]:
    wanted = [(body, "validation") for body in KINDS.values()]
    _, found = models_json_schema(wanted, ref_template="#/components/schemas/{model}")  # type: ignore[arg-type]
    schemas: dict[str, Any] = found["$defs"]
    for body in KINDS.values():
        schemas[body.__name__]["required"] = sorted({"kind", *schemas[body.__name__].get("required", [])})
    return schemas


class _Plain(yaml.SafeDumper):
    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002 - the same value twice is written twice
        return True


def page(_was: str) -> str:
    """Return the file."""
    return _HEAD + yaml.dump(contract(), Dumper=_Plain, sort_keys=False, allow_unicode=True, width=118)


if __name__ == "__main__":
    sys.exit(draw("messages", {FILE: page}))
