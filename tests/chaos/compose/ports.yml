# Beside docker-compose.yml: publishes the servers on this host's loopback, for looking at them. The network of the database
# is internal and publishes nothing, so it joins the other one.
services:
  broker:
    ports: ["127.0.0.1:5672:5672", "127.0.0.1:15672:15672"]
  database:
    networks: [records, inside]
    ports: ["127.0.0.1:5432:5432"]
