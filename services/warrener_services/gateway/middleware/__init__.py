"""Authentication and overload protection for the gateway.

* `auth` checks bearer tokens and identifies callers.
* `sessions` manages the login codes and sessions of browsers.
* `browsers` has the rules for the base path, hosts, origins and cookies.
* `response_headers` has the security and cache headers.
* `request_limits` limits the number and total size of concurrent requests, and logs rejections.
* `request_guard` applies authentication, admission control and body limits before every route.
"""
