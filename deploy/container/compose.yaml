# A cluster in three regions, each with a peer, a sample node and a spare server. To start it, run: docker compose up
#
#   curl http://localhost:8001/                              # sends a request through the first peer; the others have ports 8002 and 8003
#   docker compose exec peer-1 evenkeel peers                # lists the peers of the cluster
#   docker compose kill node-1                               # the leader moves the node to the server spare-1
#   docker compose kill peer-2 node-2 spare-2                # the region us fails, and the others take its traffic
#   docker compose exec peer-1 evenkeel failover             # shows the move and the shift
#   docker compose up --detach                               # starts all that was killed
#
# The dashboard is at https://localhost:8081/, with a self-signed certificate. The user is admin. To get the password, run:
#
#   docker cp "$(docker compose ps --quiet peer-1)":/keys/admin.password .
#
# `deploy/package image` builds the image. If another program uses port 8001, run: EVENKEEL_PORT_1=9001 docker compose up
version: "3.8"

x-peer: &peer
  image: ${EVENKEEL_IMAGE:-evenkeel:latest}
  # With `on-failure`, the containers would not start again with the machine.
  restart: unless-stopped
  stop_grace_period: 40s
  depends_on:
    key: { condition: service_completed_successfully }
    login: { condition: service_completed_successfully }
  environment: &cluster
    EVENKEEL_CLUSTER_LISTEN: 0.0.0.0:7940
    EVENKEEL_CLUSTER_SEEDS: peer-1:7940,peer-2:7940,peer-3:7940
    EVENKEEL_CLUSTER_KEY_FILE: /keys/cluster.key
    # All containers share one machine, which may be busy.
    EVENKEEL_CLUSTER_ELECTION_TIMEOUT: 1500ms
    # Without a value, each peer uses a folder with its own id in the volume `data`.
    EVENKEEL_PEER_DATA_DIR: ""
  volumes:
    - data:/var/lib/evenkeel
    - ./peer.toml:/etc/evenkeel/evenkeel.toml:ro
    - keys:/keys:ro

x-node: &node
  image: ${EVENKEEL_IMAGE:-evenkeel:latest}
  restart: unless-stopped
  volumes:
    - ./nodes.toml:/etc/evenkeel/evenkeel.toml:ro

services:
  # Creates the cluster key at the first start, and keeps it in a volume.
  key:
    image: ${EVENKEEL_IMAGE:-evenkeel:latest}
    command: [keygen, --if-missing, /var/lib/evenkeel/cluster.key]
    volumes: [keys:/var/lib/evenkeel]

  # The same for the certificate and the password of the dashboard.
  login:
    image: ${EVENKEEL_IMAGE:-evenkeel:latest}
    command: [dashboard-setup, /var/lib/evenkeel]
    volumes: [keys:/var/lib/evenkeel]
    depends_on:
      key: { condition: service_completed_successfully }

  peer-1:
    <<: *peer
    hostname: peer-1
    environment: { <<: *cluster, EVENKEEL_PEER_REGION: eu }
    ports: ["127.0.0.1:${EVENKEEL_PORT_1:-8001}:8000", "127.0.0.1:${EVENKEEL_DASHBOARD_PORT:-8081}:8080"]
  peer-2:
    <<: *peer
    hostname: peer-2
    environment: { <<: *cluster, EVENKEEL_PEER_REGION: us }
    ports: ["127.0.0.1:${EVENKEEL_PORT_2:-8002}:8000"]
  peer-3:
    <<: *peer
    hostname: peer-3
    environment: { <<: *cluster, EVENKEEL_PEER_REGION: asia }
    ports: ["127.0.0.1:${EVENKEEL_PORT_3:-8003}:8000"]

  node-1: *node
  node-2: *node
  node-3: *node

  # A node never leaves its region, so each region has its own spare.
  spare-1: *node
  spare-2: *node
  spare-3: *node

volumes:
  data:
  keys:
