"""The token with which a call on a worker can make further calls in its project, as long as its run has not ended.

A scheduler puts one into the dispatch of each call. Its key is in the database, so any gateway can verify it.
"""

from __future__ import annotations

import hmac

CALL_TOKEN_PREFIX = "wrc_"  # noqa: S105 - it is public


def sign_run(key: str, run: str) -> str:
    """Return the secret part of the token of a run's calls."""
    return hmac.digest(key.encode(), run.encode(), "sha256").hex()[:32]


def format_call_token(run: str, signature: str) -> str:
    """Return a token, given the result of `sign_run`."""
    return f"{CALL_TOKEN_PREFIX}{run}_{signature}"


def verify_call_token(key: str, token: str) -> str | None:
    """Return the run of a token, or None if the token is not valid."""
    run, _, signature = token.removeprefix(CALL_TOKEN_PREFIX).partition("_")
    return run if hmac.compare_digest(signature.encode(), sign_run(key, run).encode()) else None
