"""A worker for the app `words` that speaks AMQP directly, using only aio-pika, JSON and an Ed25519 key.

It claims every dispatch, and holds each attempt until the scheduler has acknowledged its report with a receipt. Its
functions take far less time than a lease. A worker with longer functions must also stop them when no lease `extensions`
arrive, and must obey `stops`. A robust worker also requests its queues again if they are deleted.
"""

import asyncio
import json
import os
import socket
import uuid
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

import aio_pika
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

FUNCTIONS = {"words.count": lambda text: len(text.split())}
APP, SITE, SLOTS = "words", "words", 4
USER = urlsplit(os.environ["WARRENER_BROKER"]).username or "guest"
POOL = USER.split(".")[1] if USER.startswith("pool.") else "default"
NAME, SUFFIX = ("words-1", "") if POOL == "default" else (f"{POOL}.words-1", f"@{POOL}")
TASK_QUEUES = (f"call.{APP}{SUFFIX}", f"worker.{NAME}{SUFFIX}")
ME = {"worker": NAME, "instance_id": uuid.uuid4().hex}


def get_shard(run: str) -> int:
    high, low = ("0123456789abcdefghjkmnpqrstvwxyz".index(character) for character in run[-2:])
    return 32 * high + low


def ref(attempt: dict) -> dict:
    return {name: attempt[name] for name in ("run", "n", "attempt")}


class Worker:
    def __init__(self, exchange, key: Ed25519PublicKey) -> None:
        self.exchange, self.key, self.seq = exchange, key, 0
        self.has_queues, self.heartbeat_requested = asyncio.Event(), asyncio.Event()
        self.held = {}  # The granted attempts, with their claim tokens.
        self.pending = {}  # The futures of the requests that await a reply.

    async def publish(self, routing_key: str, kind: str, **fields) -> None:
        self.seq += 1
        body = json.dumps({"kind": kind, "seq": self.seq, **ME, **fields}).encode()
        message = aio_pika.Message(body, type=kind, message_id=uuid.uuid4().hex, delivery_mode=2, user_id=USER)
        await self.exchange.publish(message, routing_key)

    async def send_heartbeat(self) -> None:
        held = list(self.held.values())
        free = max(SLOTS - len(held), 0)
        await self.publish(
            "heartbeat", "heartbeat/1", task_kind="call", apps=[APP], site=SITE,
            host=socket.gethostname(), slots=SLOTS, free=free, attempts=held,
        )  # fmt: skip

    async def request(self, attempt: dict, kind: str, **fields) -> dict:
        """Send a request to the shard of an attempt, and repeat it until the scheduler replies."""
        key = (kind, *ref(attempt).values())
        while True:
            future = self.pending[key] = asyncio.get_running_loop().create_future()
            await self.publish(str(get_shard(attempt["run"])), kind, **fields)
            try:
                return await asyncio.wait_for(future, timeout=10)  # The reply may precede the publisher confirm.
            except TimeoutError:
                continue

    async def handle_inbox(self, message) -> None:
        if message.type == "scheduler-reply/1":
            self.handle_reply(message)
        elif message.type == "queues-declared/1":
            self.has_queues.set()
        elif message.type == "heartbeat-request/1":
            self.heartbeat_requested.set()
        await message.ack()

    def handle_reply(self, message) -> None:
        """Resolve the pending requests. Ignore grants and refusals for a previous instance of this worker."""
        reply = {"grants": [], "rejections": [], "receipts": []} | json.loads(message.body)  # Empty lists are omitted.
        ours = [*reply["grants"], *reply["rejections"]] if reply["instance_id"] == ME["instance_id"] else []
        for kind, entries in (("claims/1", ours), ("reports/1", reply["receipts"])):
            for entry in entries:
                if future := self.pending.pop((kind, *ref(entry).values()), None):
                    future.set_result(entry)

    async def handle_dispatches(self, message) -> None:
        """Verify a batch of dispatches, claim each one, and execute those that are granted."""
        try:
            self.key.verify(bytes.fromhex(message.headers["signature"]), message.body)
        except (KeyError, ValueError, InvalidSignature):
            await self.dead_letter(message, "the signature is invalid")
            return
        batch = json.loads(message.body)
        if batch["to"] not in TASK_QUEUES:
            await self.dead_letter(message, "it is addressed to another queue")
            return
        dispatches = batch["dispatches"]
        granted = await asyncio.gather(*map(self.claim, dispatches))
        await message.ack()
        await asyncio.gather(
            *(self.execute(dispatch) for dispatch, is_granted in zip(dispatches, granted, strict=True) if is_granted)
        )

    async def claim(self, dispatch: dict) -> bool:
        reply = await self.request(
            dispatch, "claims/1", site=SITE, claims=[ref(dispatch) | {"token": dispatch.get("token")}]
        )
        if "token" in reply:
            self.held[tuple(ref(dispatch).values())] = ref(dispatch) | {"token": reply["token"]}
        return "token" in reply

    async def execute(self, dispatch: dict) -> None:
        held, call = self.held[tuple(ref(dispatch).values())], dispatch["body"]
        try:
            function = FUNCTIONS[call["function"]]
            result = {"outcome": "succeeded", "output": function(**call.get("args", {}))}
        except Exception as error:  # noqa: BLE001 - Any error fails the task.
            cause = "error" if call["function"] in FUNCTIONS else "rejected"  # A rejected task is not retried.
            result = {"outcome": "failed", "cause": cause, "message": f"{type(error).__name__}: {error}"}
        await self.request(dispatch, "reports/1", reports=[held | result])
        del self.held[tuple(ref(dispatch).values())]

    async def dead_letter(self, message, reason: str) -> None:
        origin = {"origin_exchange": message.exchange, "origin_routing_key": message.routing_key}
        headers = {**message.headers, **origin, "origin_kind": message.type, "reason": reason}
        copy = aio_pika.Message(message.body, type=message.type, headers=headers, delivery_mode=2, user_id=USER)
        await self.exchange.publish(copy, "rejected")
        await message.ack()


async def main(key: Ed25519PublicKey) -> None:
    async with await aio_pika.connect(os.environ["WARRENER_BROKER"]) as connection:
        channel = await connection.channel()
        await channel.set_qos(prefetch_count=SLOTS)
        worker = Worker(await channel.get_exchange(f"warrener.up.{POOL}", ensure=False), key)  # Pools declare nothing.
        inbox = None
        while not worker.has_queues.is_set():
            await worker.publish("requests", "queue-request/1", task_kind="call", apps=[APP])
            await asyncio.sleep(0.5)
            if inbox is None:
                with suppress(aio_pika.exceptions.ChannelNotFoundEntity):  # This error closes the channel.
                    name = f"inbox.{NAME}.{ME['instance_id']}{SUFFIX}"
                    queue = await (await connection.channel()).get_queue(name, ensure=False)
                    inbox = await queue.consume(worker.handle_inbox)
        for task_queue in TASK_QUEUES:
            queue = await channel.get_queue(f"dispatches.{task_queue}", ensure=False)
            await queue.consume(worker.handle_dispatches)
        while True:
            worker.heartbeat_requested.clear()
            await worker.send_heartbeat()
            await asyncio.wait([asyncio.create_task(worker.heartbeat_requested.wait())], timeout=10)


public = Path(os.environ["WARRENER_KEYS"], "dispatch.pub").read_text().strip()
asyncio.run(main(Ed25519PublicKey.from_public_bytes(bytes.fromhex(public))))
