"""The plug-in that imports Oozie applications."""

from __future__ import annotations

from warrener.fs.confined_reader import ConfinedFileReader
from warrener_plugins.importers.base import Importer, ImportRequest, ImportResult
from warrener_plugins.importers.oozie.coordinator import import_application
from warrener_plugins.importers.oozie.properties import load_config


class OozieImporter(Importer):
    """Imports an Oozie workflow, coordinator or bundle, with the files that it refers to."""

    file_patterns = ("*.xml",)
    options = ("--check", "--dir", "--property", "--config")

    def convert(self, request: ImportRequest) -> ImportResult:
        config = None
        if request.config is not None:
            config_dir = ConfinedFileReader(request.config.parent, display_path=str(request.config.parent))
            config = load_config(request.config.name, config_dir, required=True)
        file, directory = request.get_relative_path(request.file), request.open_directory()
        return import_application(file, directory, name=request.name, given=request.properties, config=config)
