"""Reads the return value of a Python workflow with the blocking client, given only the run's ID and definition."""

from __future__ import annotations

from warrener.client.blocking import blocking
from warrener.client.endpoints.return_values import (
    decode_value,
    download_call_arguments,
    read_call_result,
    read_run_exception,
    read_run_result,
)

load_run_result = blocking(read_run_result)
"""`read_run_result` for a `Client`."""
download_arguments = blocking(download_call_arguments)
"""`download_call_arguments` for a `Client`."""
load_value = blocking(decode_value)
"""`decode_value` for a `Client`."""
load_call_result = blocking(read_call_result)
"""`read_call_result` for a `Client`."""
load_run_exception = blocking(read_run_exception)
"""`read_run_exception` for a `Client`."""
