"""What a script imports or sources is an input of its job, whatever the size of the script."""

from __future__ import annotations

import json

import pytest

from tests.reference.files.installation import Installation, Options
from warrener.files.base import MAX_SCRIPT_BYTES

pytestmark = [pytest.mark.integration, pytest.mark.slow]

COMMENT = "#" * 99 + "\n"
SCRIPTS = {"main.py": "import lib\nprint(lib.V)\n", "main.sh": ". ./lib.sh\necho $V\n"}


@pytest.mark.parametrize("size_bytes", [0, MAX_SCRIPT_BYTES + len(COMMENT)])
@pytest.mark.parametrize(
    ("server", "workdir"), [("embedded", "private"), ("embedded", "project"), ("remote", "private")]
)
def test_edited_library_changes_the_result(server: str, workdir: str, size_bytes: int) -> None:
    task = {"shell": "{ python3 main.py; bash main.sh; } > out.txt", "outputs": ["out.txt"], "workdir": workdir}
    task |= {"old_outputs": "replace"} if workdir == "project" else {}
    with Installation(Options(server=server)) as installation:
        root = installation.directory / "project"
        root.mkdir()
        (root / "w.yaml").write_text(json.dumps({"workflow": "w", "publish": ["out.txt"], "tasks": {"a": task}}))
        for name, code in SCRIPTS.items():
            (root / name).write_text(COMMENT * (size_bytes // len(COMMENT)) + code)
        for python_value, shell_value in [(1, 1), (22, 1), (22, 333)]:
            (root / "lib.py").write_text(f"V={python_value}\n")
            (root / "lib.sh").write_text(f"V={shell_value}\n")
            command = installation.start(["run", "w.yaml"], root)
            command.wait()
            assert command.exit_code == 0, command.output
            assert (root / "results/out.txt").read_text() == f"{python_value}\n{shell_value}\n"
