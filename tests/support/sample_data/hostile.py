"""Hostile text in every name, parameter, log and output that accepts it.

If a page lets any of this text become markup, it gets an element that matches `INJECTED_SELECTOR`.
"""

from __future__ import annotations

import json
from typing import Any

from tests.support.sample_data.realistic import acknowledge_alert, poll_until, wait_for_tasks
from warrener.broker.base import Broker, Message
from warrener.broker.topology import REPORTS_EXCHANGE
from warrener.client.async_client import AsyncClient

INJECTED_SELECTOR = 'x-hostile, [data-hostile], [href^="javascript:" i], [src^="javascript:" i]'

SHORT_TEXT = "\"'><x-hostile/data-hostile>"
"""Leaves an attribute and opens an element. It has no spaces, so that it is a valid tag."""
TEXT = (
    "\" data-hostile ' data-hostile ></textarea></title></script></select></pre></svg>--><x-hostile>"
    "<img src=x onerror=alert(1)>&lt;b&gt; \u202egnp.exe"
)
SCRIPT_URL = "javascript:alert(1)"
LONG_WORD = "W" * 400
LOG_TEXT = (
    f"{TEXT}\n\x1b[31m{TEXT}\x1b[0m\n\x1b]8;;{SCRIPT_URL}\x1b\\link\x1b]8;;\x1b\\\n\x1b[38;5;{SHORT_TEXT}m\x1b[2J\x07\r"
    f"\n\nevent: message\ndata: {TEXT}\n\n{{{{ 7 * 7 }}}} {SCRIPT_URL} https://example.org/{SHORT_TEXT}\n{LONG_WORD}"
)
ITEM_KEYS = [SHORT_TEXT, "../../..", "a/b?c=d#e", "%2F%zz &amp; +", "{{ 7 * 7 }}", "\\ 兔子 🐇", "W" * 60]
"""The keys of map items, which become part of task names and therefore of URLs."""
WORKFLOW_NAME = "hostile-" + "w" * 56


def _build_workflow() -> dict[str, Any]:
    def echo(text: str, **args: bool) -> dict[str, Any]:
        return {"description": TEXT, "call": {"function": "hostile.echo", "args": {"text": text, **args}}}

    return {
        "workflow": WORKFLOW_NAME,
        "version": SHORT_TEXT,
        "description": f"{TEXT} {LONG_WORD}",
        "schedule": {"cron": "0 0 1 1 *"},
        "params": {
            "text": {"type": "string", "default": TEXT, "description": TEXT},
            "log": {"type": "string", "default": LOG_TEXT},
            "choice": {"choices": [TEXT, SCRIPT_URL], "default": SCRIPT_URL},
            "names": {"type": "list", "default": ITEM_KEYS},
            "mapping": {"type": "object", "default": {TEXT: [SCRIPT_URL, LONG_WORD, 2**63 - 1]}},
        },
        "tasks": {
            "print": echo("{{ params.log }}"),
            "return": echo("{{ params.mapping }}")
            | {"produces": [{"dataset": "hostile/part", "uri": SCRIPT_URL, "digest": SHORT_TEXT}]},
            "each": echo("{{ item }}") | {"for_each": {"over": "params.names", "key": "item"}},
            "fail-each": echo("{{ item }}", fail=True) | {"for_each": {"over": ITEM_KEYS[:2], "key": "item"}},
            "raise": echo("{{ params.log }}", fail=True) | {"retries": {"count": 1, "delay": "10ms"}},
            "write": {
                "outputs": ["out/"],
                "env": {"TEXT": "{{ params.text }}", "NAME": "\"'><x-hostile data-hostile> #?%.html"},
                "shell": 'mkdir -p out; echo "$TEXT" | tee "out/$NAME" out/page.html out/image.svg',
            },
            "exit": {"argv": ["sh", "-c", 'echo "$0" >&2; exit 3', "{{ params.text }}"]},
            "W" * 128: echo(LONG_WORD) | {"needs": ["print"]},
        },
    }


async def create_hostile_data(client: AsyncClient, broker: Broker) -> dict[str, str]:
    """Create the hostile data, and return the IDs of its runs by name."""
    workflow, owner = _build_workflow(), "w" * 64
    options: dict[str, Any] = {"owner": owner, "tags": [SHORT_TEXT, SCRIPT_URL], "note": f"{TEXT} {LONG_WORD}"}
    await client.deploy(workflow, owner=owner)
    await client.pause(f"schedule/{WORKFLOW_NAME}", reason=TEXT)
    finished = await client.submit(workflow, {"text": TEXT, "log": LOG_TEXT}, key=TEXT, **options)
    await finished.wait()
    await client.skip(finished.id, "exit", reason=TEXT)

    await client.apply({"limits": {"hostile": {"maximum": 0, "reason": TEXT}}})
    call = {"function": "hostile.echo", "args": {"text": TEXT, "block": True}}
    tasks = {
        "block": {"for_each": {"over": [SHORT_TEXT], "key": "item"}, "call": call},
        "limited": {
            "for_each": {"over": [SHORT_TEXT], "key": "item"},
            "limits": ["hostile"],
            "call": call,
        },
        "ask": {"approve": {"fields": {"answer": {"choices": [TEXT], "description": TEXT}}}},
        "sense": {"awaits": [{"http": f"https://example.invalid/{SHORT_TEXT}", "every": "1d"}], "call": call},
    }
    running = await client.submit({"workflow": "hostile", "tasks": tasks}, key=SCRIPT_URL, **options)
    await wait_for_tasks(client, running.id, "running")

    await client.pause("worker/hostile", reason=TEXT)
    await client.announce("hostile/announced", uri=TEXT)
    await client.apply({"sources": {"hostile-feed": {"map": {"announce": "hostile/{{ event }}"}}}})
    await client.ingest("hostile-feed", [json.dumps(SHORT_TEXT)])
    count = len(await client.get("dead-letters"))
    message = Message(REPORTS_EXCHANGE, "0", SHORT_TEXT, LOG_TEXT.encode(), SHORT_TEXT, headers={SHORT_TEXT: TEXT})
    await broker.publish(message)
    await poll_until(lambda: client.get("dead-letters"), lambda letters: len(letters) > count)
    await acknowledge_alert(client, "hostile-feed", by=owner, note=TEXT)
    return {"hostile": finished.id, "hostile-running": running.id}
