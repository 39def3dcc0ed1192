# Three nodes on one machine, as one lock service for this machine. In this directory, with the image that `../image` builds:
#
#   mkdir -m 700 secrets && head -c 32 /dev/urandom | base64 > secrets/peers && chmod 644 secrets/peers
#   docker compose up -d
#
# `docker compose exec node1 ticketing cluster status` shows them. After `../image` built a newer one, `docker compose up -d node1`
# replaces that node alone; wait until it is healthy, and go on with the next.
#
# On three machines it is one of the services for each, with TLS between the nodes and a secret for clients.

x-node: &node
  image: ${TICKETING_IMAGE:-ticketing}
  restart: unless-stopped
  # An end in good order hands over the lead first.
  stop_grace_period: 20s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [peers]
  environment:
    TICKETING_STATE_DIR: /var/lib/ticketing
    # The ports are published on this machine's loopback alone.
    TICKETING_LISTEN: 0.0.0.0:5225
    TICKETING_ALLOW_NO_SECRET: "true"
    TICKETING_ADMIN: 127.0.0.1:5226
  healthcheck:
    # Would a free lock be granted now, here or by the node that leads?
    test: [CMD, ticketing, status]
    interval: 5s
    timeout: 5s
    start_period: 30s

services:
  node1:
    <<: *node
    command: [serve, --cluster, /etc/ticketing/cluster.toml, --node, "1"]
    ports: ["127.0.0.1:5311:5225"]
    volumes: ["./cluster.toml:/etc/ticketing/cluster.toml:ro", "node1:/var/lib/ticketing"]
    networks: {clients: {}, peers: {aliases: [peer1]}}
  node2:
    <<: *node
    command: [serve, --cluster, /etc/ticketing/cluster.toml, --node, "2"]
    ports: ["127.0.0.1:5312:5225"]
    volumes: ["./cluster.toml:/etc/ticketing/cluster.toml:ro", "node2:/var/lib/ticketing"]
    networks: {clients: {}, peers: {aliases: [peer2]}}
  node3:
    <<: *node
    command: [serve, --cluster, /etc/ticketing/cluster.toml, --node, "3"]
    ports: ["127.0.0.1:5313:5225"]
    volumes: ["./cluster.toml:/etc/ticketing/cluster.toml:ro", "node3:/var/lib/ticketing"]
    networks: {clients: {}, peers: {aliases: [peer3]}}

networks:
  clients:
  peers:
    internal: true

volumes:
  node1:
  node2:
  node3:

secrets:
  peers:
    file: ./secrets/peers
