"""An asyncio client for Serf's RPC protocol. It implements only the commands that Warrener uses.

    async with await SerfClient.connect("127.0.0.1", 7373, auth_key="…") as serf:
        print(await serf.list_members())
        await serf.subscribe("member-failed")
        print(await serf.read_record())

The protocol is documented at https://github.com/hashicorp/serf/blob/master/docs/agent/rpc.html.markdown
"""
