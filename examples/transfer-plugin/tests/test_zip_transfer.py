import zipfile

import pytest

from warrener_plugins.testing.transfers import TransferTestLocation, TransferTestSuite


class TestZipTransfer(TransferTestSuite):
    @pytest.fixture
    def server(self, run_dir):
        members = {}

        def put_file(name, data):
            members[name] = data
            with zipfile.ZipFile(run_dir / "data.zip", "w", zipfile.ZIP_DEFLATED) as archive:
                for member in members.items():
                    archive.writestr(*member)

        return TransferTestLocation(
            lambda path: f"zip:data.zip!/{path}", put_file, forbidden_url="zip:../other/data.zip!/a"
        )
