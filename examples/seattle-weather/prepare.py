"""Write data/seattle-weather.csv, which has NOAA's observations. It comes with the Python package vega-datasets."""

import hashlib
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

SHA256 = "62f0609f787158128aa2bd102967173a4953122dd4f872bf1d502cae1037df0b"

with tempfile.TemporaryDirectory() as directory:
    command = [sys.executable, "-m", "pip", "download", "-qq", "--no-deps", "--only-binary=:all:", "--dest", directory]
    if subprocess.call([*command, "vega-datasets==0.9.0"]):  # noqa: S603
        sys.exit("Cannot download the data. Check that pip can reach your package index.")
    with zipfile.ZipFile(next(Path(directory).iterdir())) as wheel:
        table = wheel.read("vega_datasets/_data/seattle-weather.csv")
if hashlib.sha256(table).hexdigest() != SHA256:
    sys.exit("The downloaded table has the wrong checksum. Check which package index pip uses.")
Path("data").mkdir(exist_ok=True)
Path("data/seattle-weather.csv").write_bytes(table)
print(f"Downloaded {len(table.splitlines()) - 1} days of Seattle's weather, as observed by NOAA.")
