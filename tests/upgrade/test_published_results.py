"""Version 0.2.0 left the results of an uploaded workflow, and their list, among the run's files at its site."""

from __future__ import annotations

import hashlib
import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.servers.process import find_free_port
from tests.support.terminal import Terminal
from warrener.model.task_kinds import PUBLISH_TASK_NAME
from warrener.model.task_states import TaskRole

DIGEST = hashlib.sha256(b"42\n").hexdigest()
RESULT_LIST = {
    "to": "results",
    "run": {"workflow": "sums", "run": "kh3t6d2wrssbn80d", "patterns": ["out"], "logical_time": "", "variants": []},
    "entries": [["out/sums.txt", "file", 0o644, 1799158471023428670, 3, DIGEST, ""]],
    "locations": {DIGEST: "real/sums.txt"},
}
WORKFLOW = """
workflow: sums
tasks:
  sum: {outputs: [real, out], shell: "mkdir real; echo 42 > real/sums.txt; ln -s real out"}
  offer: {needs: [sum], inputs: [list.json], outputs: [.published.json], shell: "cp list.json .published.json"}
"""


@pytest.mark.expensive
def test_results_can_be_downloaded_and_survive_a_cleanup(tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{find_free_port()}"
    token = "0123456789abcdef" * 3
    (tmp_path / "server").mkdir()
    server = Terminal.create(
        tmp_path / "server", WARRENER_LISTEN=url, WARRENER_TOKEN=token, WARRENER_TRUST_WORKFLOW_DIRECTORIES="false"
    )
    (directory := tmp_path / "user").mkdir()
    user = Terminal.create(directory, WARRENER_GATEWAY=url, WARRENER_TOKEN=token)
    (directory / "sums.yaml").write_text(WORKFLOW)
    (directory / "list.json").write_text(json.dumps(RESULT_LIST))
    with server.run_up():
        run = user.submit("sums.yaml").split()[0]
        user.check_output("status", run, "--watch")
        with closing(sqlite3.connect(tmp_path / "server/state/warrener.db")) as connection, connection:
            connection.execute(
                "UPDATE tasks SET name = ?, role = ?, output = ? WHERE name = 'offer'",
                (PUBLISH_TASK_NAME, TaskRole.PUBLISH.value, '{"result_list":".published.json"}'),
            )
        user.check_output("clean", "--yes")
        user.check_output("runs", "download", run, "out/sums.txt", "-o", "copy.txt")
        user.check_output("status", run, "--watch")
    assert (directory / "copy.txt").read_text() == "42\n"
    assert (directory / "results/out/sums.txt").read_text() == "42\n"
