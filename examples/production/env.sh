# shellcheck shell=sh
# Load this in each terminal, from this directory: . ./env.sh

# For the nodes.
ROLLCALL__HTTP__TOKEN=$(cat secrets/admin-token)
ROLLCALL__HTTP__METRICS_TOKEN=$(cat secrets/metrics-token)
export ROLLCALL__HTTP__TOKEN ROLLCALL__HTTP__METRICS_TOKEN

# For `rollcall ctl` and `rollcall backup`, which connect through HAProxy.
export ROLLCALL_URL=https://localhost:8443
export ROLLCALL_CA_FILE="$PWD/certs/ca.pem"
export ROLLCALL_TOKEN="$ROLLCALL__HTTP__TOKEN"

# For compose.yaml: the containers run as the owner of the keys.
CONTAINER_USER="$(id -u):$(id -g)"
export CONTAINER_USER
