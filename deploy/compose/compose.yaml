# A three-node cluster on one machine, without TLS. Build the image with `../image`, then run in this directory:
#
#   mkdir -m 700 secrets && head -c 32 /dev/urandom | base64 > secrets/peers && chmod 644 secrets/peers
#   docker compose up -d
#   export TICKETING_SERVERS=127.0.0.1:5311,127.0.0.1:5312,127.0.0.1:5313
#   export TICKETING_URL=http://127.0.0.1:5331,http://127.0.0.1:5332,http://127.0.0.1:5333
#
# To upgrade, rebuild the image and replace one node at a time with `docker compose up -d node1`. Before each node, wait until
# `docker compose exec node1 ticketing cluster status` exits 0.
#
# tls.yaml runs a cluster with TLS and a client secret.

x-node: &node
  image: ${TICKETING_IMAGE:-ticketing}
  restart: unless-stopped
  # A graceful shutdown transfers leadership first.
  stop_grace_period: 20s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [peers]
  environment:
    TICKETING_STATE_DIR: /var/lib/ticketing
    # Ports are published only on the host's loopback address.
    TICKETING_LISTEN: 0.0.0.0:5225
    TICKETING_LISTEN_HTTP: 0.0.0.0:5280
    TICKETING_HTTP_ALLOW_PLAINTEXT: "true"
    TICKETING_ALLOW_NO_SECRET: "true"
    TICKETING_ADMIN: 127.0.0.1:5226
  healthcheck:
    # Healthy means that this node or the leader can grant a lock.
    test: [CMD, ticketing, status]
    interval: 5s
    timeout: 5s
    start_period: 30s

services:
  node1:
    <<: *node
    command: [serve, --cluster, /etc/ticketing/cluster.toml, --node, "1"]
    ports: ["127.0.0.1:5311:5225", "127.0.0.1:5331:5280"]
    volumes: ["./cluster.toml:/etc/ticketing/cluster.toml:ro", "node1:/var/lib/ticketing"]
    networks: {clients: {}, peers: {aliases: [peer1]}}
  node2:
    <<: *node
    command: [serve, --cluster, /etc/ticketing/cluster.toml, --node, "2"]
    ports: ["127.0.0.1:5312:5225", "127.0.0.1:5332:5280"]
    volumes: ["./cluster.toml:/etc/ticketing/cluster.toml:ro", "node2:/var/lib/ticketing"]
    networks: {clients: {}, peers: {aliases: [peer2]}}
  node3:
    <<: *node
    command: [serve, --cluster, /etc/ticketing/cluster.toml, --node, "3"]
    ports: ["127.0.0.1:5313:5225", "127.0.0.1:5333:5280"]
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
