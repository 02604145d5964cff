"""A cluster behind SSH on which Python and Apptainer come from modules."""

from __future__ import annotations

import shutil
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.e2e.hpc.test_target_flag import CLUSTER, Project, project  # noqa: F401 - a fixture
from tests.e2e.workflows.test_containers import busybox, registry  # noqa: F401 - fixtures
from tests.integration.env_setup.test_environments_at_targets import release_wheel
from tests.support.account import get_ordinary_account
from tests.support.servers.containers import TOOLS

pytestmark = [pytest.mark.ssh, pytest.mark.containers]


def install_shared_python(prefix: Path) -> None:
    """Copy this Python and rename its library, so that it starts only with `LD_LIBRARY_PATH`."""
    program, library = Path(sys.executable).resolve().read_bytes(), sysconfig.get_config_var("INSTSONAME")
    if library.encode() not in program or not sysconfig.get_config_var("Py_ENABLE_SHARED"):
        pytest.skip("This Python is linked statically.")
    stdlib, renamed = Path(sysconfig.get_path("stdlib")), library.replace("python", "module")
    ignore = shutil.ignore_patterns("site-packages", "test", "*.a", "*.opt-?.pyc")
    shutil.copytree(stdlib, prefix / sys.platlibdir / stdlib.name, ignore=ignore)
    shutil.copy(Path(sysconfig.get_config_var("LIBDIR"), library), prefix / renamed)
    (prefix / "bin").mkdir()
    (prefix / "bin/python3").write_bytes(program.replace(library.encode(), renamed.encode()))
    (prefix / "bin/python3").chmod(0o755)


def test_packages_and_containers_work_with_modules(project: Project, busybox: str) -> None:  # noqa: F811
    home = project.remote_home
    install_shared_python(home / "python")
    for name, text in {
        "modules/python/3": f"#%Module\nprepend-path PATH {home}/python/bin\nsetenv LD_LIBRARY_PATH {home}/python",
        "modules/bundle/1": f"#%Module\nprepend-path PYTHONPATH {home}/bundle",
        "modules/apptainer/1": f"#%Module\nprepend-path PATH {TOOLS}/apptainer/bin",
        ".bash_profile": f". {TOOLS}/lmod/lmod/lmod/init/bash; module use {home}/modules",
        "bundle/tool.py": "print('of the module')",
        "bundle/other.py": "print('other')",
        "archive/reads": "linked",
        "samples/plain": "plain",
    }.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(f"{text}\n")
    (home / "samples/reads").symlink_to("../archive/reads")
    tasks = {
        "a": {"shell": "python -c 'import tool, other, sys; print(sys.base_prefix)' >a", "outputs": ["a"],
              "modules": ["python", "bundle"], **release_wheel(home, 2)},
        "b": {"shell": "echo $FROM_IMAGE | cat - {{ inputs }}/* >b", "inputs": [f"{home}/samples"], "outputs": ["b"],
              "modules": ["apptainer"], "container": busybox},
    }  # fmt: skip
    project.write("w.yaml", tasks=tasks, publish=["a", "b"])
    project.run("warrener", "run", "w.yaml", "--target", CLUSTER, WARRENER_TARGET_INIT="module load python")
    results = [project.read_lines(f"results/{name}") for name in tasks]
    assert results == [["2", "other", f"{home}/python"], ["yes", "plain", "linked"]]
    debug = f"{get_ordinary_account().python} -m warrener_services.cli debug last"
    for name, lines in zip(tasks, results, strict=True):
        project.run("sh", "-c", f"echo './.command.sh; cat {name}' | {debug} {name} >debugged")
        assert project.read_lines("debugged") == lines
