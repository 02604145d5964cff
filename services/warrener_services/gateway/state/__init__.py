"""What one gateway process keeps in memory or on its disk. `context.py` holds all of it."""
