"""Every kind of message that travels by the broker, for its documentation. Those of gossip are defined elsewhere."""

from warrener.messages import events, heartbeats, hints, logs, looks, orders, reports, run_ends, submissions
from warrener.messages.wire import Body

KINDS: dict[str, type[Body]] = {
    body.KIND: body
    for module in (events, orders, heartbeats, hints, reports, logs, looks, run_ends, submissions)
    for body in vars(module).values()
    if isinstance(body, type) and issubclass(body, Body) and body is not Body
}
