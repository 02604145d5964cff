"""Check the pools that `warrener admin apply` has set up on this host.

Root has neither the settings nor the permissions of a pool's worker. The pool's directories are therefore checked by
running this module as the pool's user, with the variables of its unit. It prints each finding as a line of JSON.
"""

from __future__ import annotations

import asyncio
import json
import sys
from dataclasses import asdict

from warrener.config.settings import Settings
from warrener.core.doctor_findings import DoctorCheckStatus, DoctorFinding, fault, ok, warning
from warrener_services.cli.doctor import host
from warrener_services.cli.formatting.terminal import print_line
from warrener_services.cli.installation.host import get_unit_state, read_unit_account, run


async def check_pool_unit(unit: str, _settings: Settings) -> list[DoctorFinding]:
    """Check that a pool's worker runs with a sandbox, and that it can use its site and its `stage_roots`."""
    user, variables = read_unit_account(unit)
    if "active" not in get_unit_state(unit):
        first = fault("workers", f"{unit} is not running", f"see `journalctl -u {unit}`, and apply the file again")
    elif variables.get("WARRENER_SANDBOX") == "true":
        first = ok("sandbox", f"{unit} runs with a sandbox, which it verified when it started")
    else:
        first = warning("sandbox", f"the jobs of {unit} can read its credentials", "remove `sandbox` from the pool")
    findings = [first]
    for line in run(sys.executable, "-P", "-m", __name__, user=user, env=variables).splitlines():
        fields = json.loads(line)
        status = DoctorCheckStatus(fields["status"])
        findings.append(DoctorFinding(fields["subject"], status, f"{unit}: {fields['message']}", fields["remedy"]))
    return findings


async def _check_directories(settings: Settings) -> list[DoctorFinding]:
    findings = await host.check_directory("site", settings)
    findings += await host.check_site_usage(settings)
    if settings.stage_roots:  # A pool needs none, because its users can upload their files.
        findings += await host.check_stage_roots(settings)
    return findings


if __name__ == "__main__":
    for finding in asyncio.run(_check_directories(Settings.read())):
        print_line(json.dumps(asdict(finding)))
