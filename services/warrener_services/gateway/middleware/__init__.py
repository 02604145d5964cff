"""Authentication and overload protection for the gateway.

* `connection_limits` opens the listening socket, and limits how long connections may stay idle or slow.
* `auth` checks bearer tokens and identifies callers.
* `request_limits` limits the number and total size of concurrent requests, and logs rejections.
* `request_guard` applies authentication, admission control and body limits before every route.
"""
