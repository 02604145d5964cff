"""The clients of the gateway.

blocking.py     `Client`, for programs that wait for each answer
on_asyncio.py   `AsyncClient`, for those on asyncio
address.py      where the gateway is
requests.py     what both ask of it, without I/O
answers.py      how they read its answers, and for how long they ask
together.py     runs that are submitted at the same time share a request
calls.py        calls of functions of users' own workers: each is a run, and they share requests
executor.py     the same for programs that wait, and an executor
calling.py      the methods of `Client` for this
packs.py        the methods of both for code that travels
mailboxes.py    the methods of both for the addresses of owners
schedules.py    the methods of both for deployed workflows
views/          the bodies of the REST contract, shared with the gateway
"""
