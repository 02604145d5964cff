"""Tells a user about a run through Slurm's own mail, for a personal server on a cluster that has no mail server.

Slurm writes only about its jobs, and only a subject line. So the headline becomes the name of a job that ends at once.
"""

from __future__ import annotations

import asyncio
import os
import shlex

from warrener.model.alerts import to_single_line
from warrener_services.alerts.smtp import NotificationSendResult

_MAX_NAME_CHARS = 150
_MAX_ERROR_CHARS = 200


async def send_through_slurm(
    headline: str, recipient: str, batch_options: str, *, is_failure: bool
) -> NotificationSendResult:
    """Submit a job whose end makes Slurm send an email.

    Args:
        headline: The text for the subject.
        recipient: An email address.
        batch_options: The user's options for `sbatch`, because the cluster may require an account or a partition.
        is_failure: Whether the job fails, so that Slurm's own words in the subject agree with the headline.
    """
    options = [
        f"--job-name={to_single_line(headline, _MAX_NAME_CHARS).removesuffix('.')}",
        "--mail-type=END,FAIL",
        f"--mail-user={recipient}",
        "--time=1",
        f"--output={os.devnull}",
        "--parsable",
        f"--wrap=exit {int(is_failure)}",
    ]
    try:
        process = await asyncio.create_subprocess_exec(
            "sbatch",
            *shlex.split(batch_options),
            *options,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
    except OSError as error:
        return NotificationSendResult("retry", f"sbatch cannot be used: {error}")
    output, _ = await process.communicate()
    reply = to_single_line(output.decode(errors="replace"), _MAX_ERROR_CHARS)
    if process.returncode:
        return NotificationSendResult("retry", f"Slurm has refused the job that sends the email: {reply}")
    return NotificationSendResult("sent", f"Slurm sends it when its job {reply} has ended")
