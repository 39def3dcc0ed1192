# A three-node cluster with TLS on one machine. Build the image with `../image`, then run in this directory:
#
#   ticketing cluster init --out cluster --alias 127.0.0.1 node1 node2 node3
#   printf '%s\n' COMPOSE_FILE=tls.yaml "NODE_USER=$(id -u):$(id -g)" > .env
#   docker compose up -d
#
# The host reaches the client ports at 5311 to 5313, the admin API at 5321 to 5323, and the HTTP API at 5331 to 5333. The HTTP API
# needs `listen-http = "0.0.0.0:5280"` in each serve.toml, which `cluster init` writes.
#
# To upgrade, rebuild the image and replace one node at a time with `docker compose up -d node1`. Before each node, wait until
# `docker compose exec node1 ticketing cluster status` exits 0.

# Not the directory's name, so that these containers never replace those of compose.yaml.
name: ticketing-tls

x-node: &node
  image: ${TICKETING_IMAGE:-ticketing}
  command: [serve, --config, /node/serve.toml]
  # The owner of the generated files, which are private. A node keeps its state beside them.
  user: ${NODE_USER:?see the top of tls.yaml}
  restart: unless-stopped
  # A graceful shutdown transfers leadership first.
  stop_grace_period: 20s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # For admin commands inside the container.
  environment:
    TICKETING_TLS_CA: /node/ca.pem
    TICKETING_ADMIN_TOKEN_FILE: /node/admin.token
  healthcheck:
    # Healthy means that this node or the leader can grant a lock.
    test: [CMD, ticketing, status]
    interval: 5s
    timeout: 5s
    start_period: 30s

services:
  node1:
    <<: *node
    ports: ["127.0.0.1:5311:5225", "127.0.0.1:5321:5226", "127.0.0.1:5331:5280"]
    volumes: [{type: bind, source: ./cluster/node1, target: /node}]
  node2:
    <<: *node
    ports: ["127.0.0.1:5312:5225", "127.0.0.1:5322:5226", "127.0.0.1:5332:5280"]
    volumes: [{type: bind, source: ./cluster/node2, target: /node}]
  node3:
    <<: *node
    ports: ["127.0.0.1:5313:5225", "127.0.0.1:5323:5226", "127.0.0.1:5333:5280"]
    volumes: [{type: bind, source: ./cluster/node3, target: /node}]
