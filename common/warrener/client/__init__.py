"""The Python clients for the gateway's REST API.

    sync_client.py              `Client`, the blocking client
    async_client.py             `AsyncClient`, the client for asyncio, which uses httpx
    endpoints/                  the methods of both clients, grouped by topic
    connection.py               sends and retries requests
    blocking_connection.py      does so with `http.client`
    workflow_files.py           loads a workflow from a YAML or Python file
    fingerprint.py              tells whether a running server suits a command
    local_server.py             a client's session with a server on this host
    state_directory.py          finds and locks a project's state directory
    gateway_address.py          finds the gateway's address
    requests.py                 validates and serializes the arguments of requests
    responses.py                parses responses, and decides when to retry
    submission_batcher.py       combines concurrent submissions into one request
    remote_function.py          turns a call of a function on a user's own worker into a run, and reads its result
    function_calls.py           submits many such calls together, and polls for their results
    blocking_function_calls.py  does so for the blocking client, in a thread

The request and response models are in `warrener.api`.
"""
