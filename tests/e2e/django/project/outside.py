from pathlib import Path

Path("outside.ran").touch()
