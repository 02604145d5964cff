"""The conformance suite for importers."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.core.errors import InvalidRequestError
from warrener.workflows.loader import load_workflow
from warrener.workflows.yaml_writer import dump_yaml
from warrener_plugins.importers.base import IMPORTERS, Importer, ImportRequest, LineImportStatus


class ImporterTestSuite:
    """Tests that an importer keeps the contract of `Importer`. Override the fixtures `name` and `sample`."""

    @pytest.fixture
    def name(self) -> str:
        """Return the name of the importer's entry point."""
        raise NotImplementedError

    @pytest.fixture
    def sample(self) -> Path:
        """Return a file that the importer converts completely, in a directory that no other test writes to."""
        raise NotImplementedError

    @pytest.fixture
    def importer(self, name: str) -> Importer:
        return IMPORTERS.load(name)()

    def test_sample_becomes_valid_workflow(self, importer: Importer, sample: Path) -> None:
        result = importer.convert(ImportRequest(str(sample)))
        assert load_workflow(dump_yaml(result.definition)).task_names
        assert [str(line) for line in result.report if line.status is LineImportStatus.UNSUPPORTED] == []
        assert result.format_counts()

    def test_check_has_lines_to_report(self, importer: Importer, sample: Path) -> None:
        assert "--check" not in importer.options or list(importer.convert(ImportRequest(str(sample))).report)

    def test_requested_name_is_used(self, importer: Importer, sample: Path) -> None:
        assert importer.convert(ImportRequest(str(sample), name="chosen")).definition["workflow"] == "chosen"

    def test_conversion_is_repeatable_and_writes_no_files(self, importer: Importer, sample: Path) -> None:
        files = set(sample.parent.rglob("*"))
        first, second = (importer.convert(ImportRequest(str(sample))) for _ in range(2))
        assert first.definition == second.definition
        assert set(sample.parent.rglob("*")) == files

    @pytest.mark.parametrize("content", [None, b"\xff\xfe\x00", b"}{ <<\n"], ids=["missing", "binary", "malformed"])
    def test_unusable_file_is_named_in_error(
        self, importer: Importer, sample: Path, tmp_path: Path, content: bytes | None
    ) -> None:
        file = tmp_path / f"unusable{sample.suffix}"
        if content is not None:
            file.write_bytes(content)
        with pytest.raises(InvalidRequestError, match=file.name):
            importer.convert(ImportRequest(str(file)))
