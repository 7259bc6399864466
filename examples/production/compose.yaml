# The servers of docs/tutorials/production.md in containers. They use the host's network, so the same files and addresses apply.
#
# In the repository:             docker build -f packaging/Dockerfile -t rollcall .
# After step 1 of the tutorial:  docker compose up -d
# To restart a node:             docker compose restart --timeout 45 node-1
#
# Without that option, podman kills the node at once, whatever stop_grace_period says.

name: rollcall

x-service: &service
  network_mode: host
  user: ${CONTAINER_USER:?load env.sh first}
  working_dir: /production
  volumes:
    - .:/production:ro
    - ./data:/production/data
  restart: unless-stopped

x-node: &node
  <<: *service
  image: rollcall
  pull_policy: never
  environment:
    ROLLCALL__HTTP__TOKEN: ${ROLLCALL__HTTP__TOKEN:?load env.sh first}
    ROLLCALL__HTTP__METRICS_TOKEN: ${ROLLCALL__HTTP__METRICS_TOKEN:?load env.sh first}
  # Longer than drain.timeout.
  stop_grace_period: 45s

services:
  node-1:
    <<: *node
    command: serve --config node-1.toml
  node-2:
    <<: *node
    command: serve --config node-2.toml
  node-3:
    <<: *node
    command: serve --config node-3.toml
  haproxy:
    <<: *service
    image: haproxy:2.6
    command: haproxy -f haproxy.cfg
    volumes:
      - ./haproxy.cfg:/production/haproxy.cfg:ro
      - ./certs/ca.pem:/production/certs/ca.pem:ro
  prometheus:
    <<: *service
    image: prom/prometheus:v2.42.0
    command: --config.file=prometheus.yaml --storage.tsdb.path=data/prometheus --web.listen-address=127.0.0.1:9095
