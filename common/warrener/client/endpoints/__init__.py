"""Mixins that add methods to `Client` and `AsyncClient`, with one module per topic.

Each module has a blocking class and an asyncio class with the same methods and the same docstrings.
"""
