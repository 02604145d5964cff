"""Target contract: capturing and truncating the stdout and stderr of jobs."""

from __future__ import annotations

import asyncio
import re

from tests.support.attempts import read_output, shell, start, wait_for_end


async def test_stdout_and_stderr_are_interleaved_in_order(target, job):
    started = await start(target, job(*shell("for i in 1 2 3; do echo o$i; sleep 0.1; echo e$i >&2; sleep 0.1; done")))
    await wait_for_end(target, started)
    assert await read_output(target, started) == {
        "stdout": "o1\no2\no3\n", "stderr": "e1\ne2\ne3\n", "both": "o1\ne1\no2\ne2\no3\ne3\n",
    }  # fmt: skip


async def test_output_within_limit_is_stored_completely_including_binary_data(target, job):
    started = await start(target, job(*shell(r"printf 'a\377\376b%04996d' 0"), max_log_bytes=5000))
    await wait_for_end(target, started)
    assert (await read_output(target, started))["stdout"] == "a\xff\xfeb" + "0" * 4996


async def test_oversized_output_keeps_head_and_tail_and_counts_omitted_bytes(target, job):
    started = await start(target, job("seq", "-f", "%06g", "0", "99999", max_log_bytes=8000))
    await wait_for_end(target, started)
    stored = (await read_output(target, started))["stdout"]
    first, missing, newest = re.fullmatch(r"(.*)\[(\d+)\](.*)", stored, re.DOTALL).groups()
    assert len(first) + int(missing) + len(newest) == 700_000
    assert 3000 < len(first) < 5000
    assert 3000 < len(newest) < 5000
    assert first.startswith("000000\n000001\n")
    assert newest.endswith("099998\n099999\n")


async def test_omitted_bytes_are_counted_per_stream(target, job):
    numbers = 'seq -f "%099g" 1000; seq -f "%049g" 1000 >&2'
    started = await start(target, job(*shell(f"{numbers}; {numbers}"), max_log_bytes=8000))
    await wait_for_end(target, started)
    for stream, size in (("stdout", 200_000), ("stderr", 100_000)):
        stored = (await read_output(target, started))[stream]
        missing = sum(map(int, re.findall(r"\[(\d+)\]", stored)))
        assert len(re.sub(r"\[\d+\]", "", stored)) + missing == size


async def test_skip_to_tail_returns_newest_output_and_counts_skipped_bytes(target, job):
    started = await start(target, job("seq", "-f", "%06g", "0", "9999", max_log_bytes=80_000))
    await wait_for_end(target, started)
    record = target.open_output(started)
    first = b"".join(piece.data for piece in await asyncio.to_thread(record.read, 1000))
    assert len(first) == 1000
    await asyncio.to_thread(record.skip_to_tail, 5000)
    pieces = await asyncio.to_thread(record.read, 100_000)
    newest = b"".join(piece.data for piece in pieces)
    assert 1000 + sum(piece.missing_bytes for piece in pieces) + len(newest) == 70_000
    assert 5000 <= len(newest) < 20_000
    assert newest.endswith(b"009999\n")
    assert await asyncio.to_thread(record.read, 1000) == []
