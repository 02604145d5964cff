workers = 2


def when_ready(server):
    print(f"The portal is at {server.LISTENERS[0]}", flush=True)
