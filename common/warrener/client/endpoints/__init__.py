"""The methods of both clients, with one module per topic.

Each method is written once, as a coroutine. `AsyncClient` inherits it, and `Client` wraps it with `blocking`. A method
must therefore await only its `Connection`, and never `asyncio` directly.
"""
