"""The Python workers of the sample fleet. Their functions only print, wait and return plausible values."""

from __future__ import annotations

import asyncio
import sys
from random import Random
from typing import Any

from warrener import progress, task

_LEVEL_COLOURS = {"DEBUG": 2, "INFO": 32, "WARNING": 33, "ERROR": 31}


def _log(level: str, text: str) -> None:
    stream = sys.stdout if level in ("DEBUG", "INFO") else sys.stderr
    stream.write(f"\x1b[{_LEVEL_COLOURS[level]}m{level:<7}\x1b[0m {text}\n")


async def _work(seconds: float, seed: object) -> Random:
    """Wait for between one and two times `seconds`, and return random numbers that depend only on `seed`."""
    rng = Random(str(seed))
    await asyncio.sleep(seconds * (1 + rng.random()))
    return rng


async def _keep_running(fraction: float, message: str) -> None:
    progress(fraction, message)
    await asyncio.Event().wait()


@task(worker="warehouse")
async def extract(table: str, day: str) -> dict[str, Any]:
    _log("INFO", f"Connecting to \x1b[1mshop-replica\x1b[0m to read {table} for {day}")
    rows = (await _work(0.08, (table, day))).randrange(20_000, 90_000)
    for offset in range(0, rows, 10_000):
        _log("DEBUG", f"Fetched rows {offset:,} to {min(rows, offset + 10_000):,}")
    return {"table": table, "rows": rows}


def _convert_to_euros(order: dict[str, Any], rates: dict[str, float]) -> float:
    return float(order["amount"] / rates[order["currency"]])


@task(worker="warehouse")
async def transform(day: str, currency: str) -> dict[str, Any]:
    _log("INFO", f"Joining orders, customers and refunds for {day}")
    rng = await _work(0.1, day)
    _log("WARNING", f"{rng.randrange(3, 40)} orders have no customer, and are kept as guest orders")
    order = {"amount": rng.uniform(2e5, 4e5), "currency": currency}
    revenue = _convert_to_euros(order, {"EUR": 1.0, "USD": 1.08, "GBP": 0.85})
    return {"rows": rng.randrange(40_000, 60_000), "revenue_eur": round(revenue, 2)}


@task(worker="warehouse")
async def load(table: str, rows: int) -> dict[str, Any]:
    _log("INFO", f"Writing {rows:,} rows to {table}")
    if rows > 1_000_000:
        await _keep_running(0.35, f"{rows * 35 // 100:,} of {rows:,} rows")
    await _work(0.06, rows)
    return {"table": table, "rows": rows}


@task(worker="warehouse")
async def render(report: str, day: str) -> dict[str, Any]:
    _log("INFO", f"Rendering {report} for {day}")
    await _work(0.05, (report, day))
    return {"url": f"https://reports.example.org/{report}/{day}"}


@task(worker="warehouse")
async def send(recipient: str) -> None:
    _log("ERROR", f"{recipient} did not accept the connection")
    raise ConnectionRefusedError(f"cannot connect to {recipient}:22")


@task(worker="imagery")
async def process(step: str, tile: str) -> dict[str, Any]:
    _log("INFO", f"{step} {tile}: 13 bands of 10980 x 10980 pixels")
    rng = await _work(0.06, (step, tile))
    return {"tile": tile, "cloud_cover": round(rng.random() * 0.6, 2)}


@task(worker="training")
async def train(rate: float, layers: int, epochs: int) -> dict[str, Any]:
    rng = await _work(0.04 * layers**0.5, (rate, layers))
    loss = 2.3
    for epoch in range(1, min(epochs, 120) + 1):
        loss *= 1 - rng.uniform(0.005, 0.04)
        _log("INFO", f"epoch {epoch:>3}/{epochs}  loss \x1b[36m{loss:.4f}\x1b[0m  learning rate {rate}")
    if epochs > 120:
        await _keep_running(120 / epochs, f"epoch 120 of {epochs}")
    if rate >= 0.1 and layers >= 16:
        raise FloatingPointError(f"the loss is NaN after epoch {epochs}; lower the learning rate")
    return {"rate": rate, "layers": layers, "accuracy": round(0.97 - loss / 8, 4)}


@task(worker="training")
async def choose(results: list[dict[str, Any] | None]) -> dict[str, Any]:
    await _work(0.03, "choose")
    return max(filter(None, results), key=lambda result: result["accuracy"])


@task(worker="hostile")
async def echo(text: Any, *, fail: bool = False, block: bool = False) -> Any:
    sys.stdout.write(f"{text}\n")
    sys.stderr.write(f"{text}\n")
    if block:
        await _keep_running(0.5, text)
    if fail:
        raise ValueError(text)
    return text
