import zipfile

import pytest
from suites.transfers import TransferTestLocation, TransferTestSuite


class TestZipTransfer(TransferTestSuite):
    @pytest.fixture
    def server(self, tmp_path):
        members, directory = {}, tmp_path / "archives"
        directory.mkdir()

        def put_file(name, data):
            members[name] = data
            with zipfile.ZipFile(directory / "data.zip", "w", zipfile.ZIP_DEFLATED) as archive:
                for member in members.items():
                    archive.writestr(*member)

        return TransferTestLocation(
            lambda path: f"zip:{directory}/data.zip!/{path}",
            put_file,
            settings={"stage_roots": [directory]},
            forbidden_url=f"zip:{tmp_path}/other/data.zip!/a",
        )
