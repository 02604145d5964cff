"""JSON: its type, and its form without blanks for sending and keeping."""

from __future__ import annotations

import json
from typing import Any

Json = Any
"""A JSON value; outputs, parameters and arguments are nothing else."""

dump_json = json.JSONEncoder(separators=(",", ":")).encode
"""Write a value as JSON; raises like `json.dumps`, which would make a new encoder for each value."""

dump_json_unicode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode
"""Write a value as JSON with the letters of every script as they are: `compact` has six characters for each of most."""
