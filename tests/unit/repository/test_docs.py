"""Tests for the documentation: examples are valid, generated parts are up to date, and links resolve."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

import pytest
import yaml
from _pytest.mark import ParameterSet

from generators import asyncapi
from generators.__main__ import GENERATORS
from generators.message_types import MESSAGE_TYPES
from tests.support.doc_examples import CURRENT_PAGES, GENERATED_PAGES, list_examples
from tests.support.examples import list_example_files
from warrener.model.alerts import ALERT_KIND_INFO
from warrener.model.task_states import TaskState
from warrener.workflows.loader import load_config_file, load_workflow
from warrener.workflows.scheduling_policy import parse_scheduling_policy
from warrener.workflows.spec.json_schema import build_json_schema
from warrener.workflows.spec.triggers import parse_sources
from warrener.workflows.targets_config import parse_targets_config
from warrener.workflows.templates import filters
from warrener_plugins.autoscaler.config import read_autoscaler_config
from warrener_plugins.external.executor import ExternalJobSettings, load_external_executors
from warrener_services.cli.settings_reference import ALL_SETTINGS, get_descriptions

ROOT = Path(__file__).parents[3]
DOCS = ROOT / "docs"
_OTHERS = (
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "scripts/README.md",
    "tests/security/README.md",
)
PAGES = [*(ROOT / name for name in _OTHERS), *sorted(DOCS.rglob("*.md"))]
EXAMPLE_PAGES = [path for path in list_example_files() if path.suffix == ".md"]
EXAMPLE_YAML = [path for path in list_example_files() if path.suffix == ".yaml"]
_BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_LINK = re.compile(r"\]\((?!https?:|#)([^)#\s]+)")


def _examples(language: str) -> list[ParameterSet]:
    return [
        pytest.param(text, id=f"{page.relative_to(ROOT)}-{number}")
        for page in PAGES
        for number, (content, text) in enumerate(_BLOCK.findall(page.read_text()))
        if content == language
        and not text.startswith("routes:\n")  # Alert routes are checked in tests/unit/alerts/test_routes.py.
        and not text.startswith("# values.yaml\n")  # These are checked in test_helm_templates.py.
        and (language, page.name) != ("yaml", "shared-installation.md")  # test_shared_installation.py
    ]


@pytest.mark.parametrize("text", _examples("yaml"))
def test_every_yaml_example_is_valid_and_workflows_round_trip(text: str, tmp_path: Path) -> None:
    if text.startswith("groups:"):
        (tmp_path / "autoscaler.yaml").write_text(text)
        assert read_autoscaler_config(tmp_path / "autoscaler.yaml").groups
        return
    if text.startswith("targets:"):
        (tmp_path / "targets.yaml").write_text(text)
        assert load_config_file(tmp_path / "targets.yaml", lambda file, _: parse_targets_config(file))
        return
    if text.startswith("policy:"):
        (tmp_path / "scheduling.yaml").write_text(text)
        assert load_config_file(tmp_path / "scheduling.yaml", lambda file, _: parse_scheduling_policy(file["policy"]))
        return
    if text.startswith(("limits:", "server:", "users:", "pools:")):
        return  # `tests/integration/gateway/test_apply.py` applies these examples.
    if text.startswith("sources:"):
        (tmp_path / "sources.yaml").write_text(text)
        assert load_config_file(tmp_path / "sources.yaml", lambda file, _: parse_sources(file))
        return
    if text.startswith("systems:"):
        (tmp_path / "external.yaml").write_text(text)
        assert load_external_executors(ExternalJobSettings(external_systems=tmp_path / "external.yaml"))
        return
    assert text.startswith("workflow:"), "an example is a whole workflow"
    # `test_doc_examples.py` runs those that need other files.
    if not re.search(r"(?m)^(?:include|config| +templates):", text):
        assert load_workflow(text).task_names


@pytest.mark.parametrize(
    "path",
    [path for path in EXAMPLE_YAML if path.name != "installation.yaml"],  # The Compose test applies that.
    ids=lambda path: path.name,
)
def test_every_example_file_is_valid(path: Path) -> None:
    if path.name == "autoscaler.yaml":
        assert read_autoscaler_config(path).groups
    elif path.name == "policy.yaml":
        assert load_config_file(path, lambda file, _: parse_scheduling_policy(file["policy"]))
    else:
        assert load_workflow(path).task_names


@pytest.mark.parametrize("text", [*_examples("python"), *_examples("py")])
def test_every_python_example_compiles(text: str) -> None:
    compile(text, "example", "exec")


@pytest.mark.parametrize("page", CURRENT_PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_examples_say_how_they_are_tested(page: Path) -> None:
    """test_doc_examples.py runs the examples. Only code for other tools may avoid that with a `py` block."""
    for example in list_examples(page):
        assert not example.instructions.tested_by or (ROOT / example.instructions.tested_by).is_file()
    foreign = [text for language, text in _BLOCK.findall(page.read_text()) if language == "py"]
    assert [text for text in foreign if re.search(r"(from|import) warrener", text)] == []


def test_few_examples_are_skipped() -> None:
    examples = [example for page in CURRENT_PAGES for example in list_examples(page)]
    assert sum(bool(example.instructions.skip) for example in examples) <= len(examples) / 8


@pytest.mark.parametrize("name", GENERATORS)
def test_generated_documentation_is_up_to_date(name: str) -> None:
    generator = import_module(f"generators.{name}")
    page = (DOCS / generator.FILE).read_text()
    assert generator.render_page(page) == page, f"run scripts/generate {name}"


def test_asyncapi_contract_covers_every_message_and_has_valid_refs() -> None:
    contract = yaml.safe_load((DOCS / asyncapi.FILE).read_text())
    assert {message["name"] for message in contract["components"]["messages"].values()} == set(MESSAGE_TYPES)
    for reference in re.findall(r"\$ref: '?#/([^'\n]+)", (DOCS / asyncapi.FILE).read_text()):
        found = contract
        for step in reference.split("/"):
            found = found[step]


@pytest.mark.parametrize(
    ("example", "page"),
    [
        ("submit_by_amqp.py", "reference/amqp.md"),
        ("calls.py", "how-to/call-functions.md"),
    ],
)
def test_documented_examples_match_example_files(example: str, page: str) -> None:
    assert (ROOT / "examples" / example).read_text() in (DOCS / page).read_text()


def test_every_task_state_and_setting_is_documented() -> None:
    explained = (DOCS / "reference/states.md").read_text()
    assert [state for state in TaskState if f"| `{state}` |" not in explained] == []
    assert get_descriptions().keys() == ALL_SETTINGS.model_fields.keys()


def test_every_alert_kind_is_documented_with_its_severity() -> None:
    explained = re.findall(r"^\| `([\w-]+)` \| (\w+) \|", (DOCS / "operating/alerts.md").read_text(), re.MULTILINE)
    assert dict(explained) == {kind: rule.severity for kind, rule in ALERT_KIND_INFO.items()}


def _glossary() -> set[str]:
    glossaries = "".join(page.read_text() for page in DOCS.glob("*/glossary.md"))
    args = re.findall(r"^\| \*\*(.+?)\*\* \|", glossaries, re.MULTILINE)
    assert len(args) == len(set(args)), "a term is defined twice"
    return {token for row in args for token in row.split(", ")}


def test_glossary_has_at_most_60_terms() -> None:
    assert 0 < len(_glossary()) <= 60


def test_every_glossary_term_is_used() -> None:
    pages = [page for page in PAGES if page.name != "glossary.md"]
    code = [path for top in ("common", "services", "plugins") for path in (ROOT / top).rglob("*.py")]
    text = " ".join(" ".join(path.read_text().split()) for path in (*pages, *code)).lower().replace("_", " ")
    assert sorted(token for token in _glossary() if not re.search(rf"\b{token}", text)) == []


def test_every_workflow_field_and_filter_is_documented() -> None:
    page = "".join(path.read_text() for path in DOCS.glob("reference/*.md") if path not in GENERATED_PAGES)
    schema = build_json_schema()
    named = set(schema["properties"]) | set(filters.FILTERS)
    for definition in schema["$defs"].values():
        named |= {name for form in definition.get("anyOf", [definition]) for name in form.get("properties", ())}
    assert sorted(name for name in named if not re.search(rf"`{name}\b|\b{name}:|{{{name}:|, {name}}}", page)) == []


@pytest.mark.parametrize("page", [*PAGES, *EXAMPLE_PAGES], ids=lambda page: str(page.relative_to(ROOT)))
def test_relative_links_resolve(page: Path) -> None:
    assert [link for link in _LINK.findall(page.read_text()) if not (page.parent / link).exists()] == []


def test_paths_in_pages_for_contributors_exist() -> None:
    places = {"library": "common/warrener", "scheduler": "services/warrener_services/scheduler",
              "gateway": "services/warrener_services/gateway", "services": "services/warrener_services",
              "tests": "tests"}  # fmt: skip
    hypothetical = {"gateway/pages/", "warrener_services/"}
    for page in ("development/architecture.md", "development/extending.md", "../CONTRIBUTING.md"):
        named = re.findall(r"`(library|scheduler|gateway|services|tests)/([\w/]+(?:\.py|/))", (DOCS / page).read_text())
        paths = [ROOT / places[place] / rest for place, rest in named if rest not in hypothetical]
        assert paths
        assert [path for path in paths if not path.exists()] == []


def test_every_script_is_listed_in_readme() -> None:
    listed = (ROOT / "scripts/README.md").read_text()
    scripts = [path.name for path in (ROOT / "scripts").iterdir() if path.is_file() and path.suffix == ""]
    assert sorted(name for name in scripts if f"`{name}`" not in listed) == []


def test_every_page_is_listed_in_the_index_of_its_section() -> None:
    pages = [page for page in DOCS.glob("*/*.md") if page.name != "README.md"]
    assert [page for page in pages if f"({page.name})" not in page.with_name("README.md").read_text()] == []
