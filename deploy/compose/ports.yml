# An override for docker-compose.yml that publishes the servers' ports on the host's loopback address, for debugging.
# An internal network cannot publish ports, so the database also joins the `services` network.
services:
  broker:
    ports: ["127.0.0.1:5672:5672"]
  database:
    networks: [storage, services]
    ports: ["127.0.0.1:5432:5432"]
