"""An R Markdown file runs as a `script`, and is rendered to the task's output."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from tests.e2e.workflows.test_scripts import read_result, write_project
from tests.support.terminal import Terminal

pytestmark = [pytest.mark.r, pytest.mark.slow]

REPORT = """\
---
title: Report
output: html_document
params: {rmd: unset}
---

It's sample `r snakemake@wildcards$item` in `r basename(params$rmd)`.

```{r, echo=FALSE}
cat("total", sum(scan(snakemake@input[[1]], quiet = TRUE)), readLines("unit.txt"))
plot(1:3)
```
"""
FILES = {"a.txt": "1 2\n", "b.txt": "3 4\n", "unit.txt": "kg\n"}
TASK = {"for_each": ["a", "b"], "inputs": "{{ item }}.txt", "outputs": "out/{{ item }}.html", "log": "{{ item }}.log"}


@pytest.fixture
def terminal(shared_server: Terminal, tmp_path: Path) -> Terminal:
    return replace(shared_server, directory=tmp_path)


@pytest.mark.parametrize(("script", "workdir"), [("report.Rmd", "private"), ("notes/report.rmd", "project")])
def test_report_is_rendered_for_each_item(terminal: Terminal, script: str, workdir: str) -> None:
    task = TASK | {"script": script, "workdir": workdir}
    write_project(terminal, FILES | {script: REPORT}, tasks={"report": task}, publish=["out/"])
    terminal.check_output("run", "w.yaml")
    page = " ".join(read_result(terminal, "out/b.html").split())
    assert f"sample b in {Path(script).name}." in page
    assert "total 7 kg" in page
    assert '<img src="data:image/png' in page
    assert "total 3 kg" in read_result(terminal, "out/a.html")


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        (".libPaths(character(), include.site = FALSE)", "the R package rmarkdown; install it, or add r-rmarkdown"),
        ("Sys.setenv(PATH = '', RSTUDIO_PANDOC = '')", "the program pandoc; install it, or add pandoc"),
    ],
    ids=["rmarkdown", "pandoc"],
)
def test_missing_software_is_named(terminal: Terminal, script: str, expected: str) -> None:
    env = {"R_PROFILE": str(terminal.directory / "site.R")}
    task = {"outputs": "report.html", "script": "report.Rmd", "env": env}
    write_project(terminal, {"report.Rmd": "Text\n", "site.R": f"{script}\n"}, tasks={"report": task})
    assert f"report.Rmd needs {expected}" in terminal.run("run", "w.yaml").stdout
