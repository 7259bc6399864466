# shellcheck shell=sh
# For docs/recovery.md: what an operator needs to work on the volumes of stopped nodes. Set RELEASE, and read this into your shell:
#
#   RELEASE=rollcall; . helm/recovery.sh
#
# The image has no shell. So rollcall itself runs in a pod that has the name of the node, its configuration and its volume.

PODS="app.kubernetes.io/instance=$RELEASE,app.kubernetes.io/component=node"
# The StatefulSet. A pod is called $NODES-0, and its volume data-$NODES-0.
NODES=$(kubectl get statefulset --selector="app.kubernetes.io/instance=$RELEASE" --output=jsonpath='{.items[0].metadata.name}')

# If they are stopped already: as many as the chart starts by itself.
COUNT=$(kubectl get statefulset "$NODES" --output=jsonpath='{.spec.replicas}')
[ "$COUNT" != 0 ] || COUNT=3

# Starts all nodes, and waits until they serve and everything has as many replicas as it can have, up to three.
start_nodes() {
  replicas=3
  [ "$COUNT" -ge 3 ] || replicas=1
  kubectl scale statefulset "$NODES" --replicas="$COUNT" &&
    kubectl rollout status statefulset "$NODES" --timeout=30m &&
    kubectl exec "$NODES-0" -- rollcall ctl wait --nodes "$COUNT" --replicas "$replicas" --timeout 30m
}

# Stops all nodes. Their volumes stay.
stop_nodes() {
  kubectl scale statefulset "$NODES" --replicas=0 &&
    kubectl wait --for=delete pod --selector="$PODS" --timeout=15m
}

# on_volume NUMBER COMMAND…: runs a command of rollcall on the volume of a stopped node. If the volume is gone, it gets a new one.
# Backups that are made by schedule are below /backups, or at the s3:// address where the CronJob puts them.
on_volume() {
  node=$NODES-$1
  shift
  kubectl get pvc "data-$node" >/dev/null 2>&1 || kubectl create --filename=- <<END
    {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": $(of_nodes 'volumeClaimTemplates[0].spec'),
     "metadata": {"name": "data-$node", "labels": $(of_nodes selector.matchLabels)}}
END
  claim=$(of_backups 'volumes[0].persistentVolumeClaim.claimName')
  backups='"emptyDir": {}'
  ca=$(of_backups 'volumes[0].secret')
  [ -z "$ca" ] || backups="\"secret\": $ca"
  [ -z "$claim" ] || backups="\"persistentVolumeClaim\": {\"claimName\": \"$claim\"}"
  keys=$(of_backups 'containers[0].envFrom[0].secretRef.name')
  kubectl run "$node" --image=none --restart=Never --stdin --rm --quiet --override-type=json --overrides="$(cat <<END
    [{"op": "replace", "path": "/spec", "value": $(of_nodes template.spec)},
     {"op": "add", "path": "/spec/restartPolicy", "value": "Never"},
     {"op": "add", "path": "/spec/containers/0/args", "value": [$(printf '"%s", ' "$@") "--config=/etc/rollcall/rollcall.toml"]},
     {"op": "add", "path": "/spec/containers/0/stdin", "value": true},
     {"op": "add", "path": "/spec/containers/0/stdinOnce", "value": true},
     {"op": "remove", "path": "/spec/containers/0/startupProbe"},
     {"op": "remove", "path": "/spec/containers/0/livenessProbe"},
     {"op": "add", "path": "/spec/volumes/-", "value": {"name": "data", "persistentVolumeClaim": {"claimName": "data-$node"}}},
     {"op": "add", "path": "/spec/volumes/-", "value": {"name": "backups", $backups}},
     {"op": "add", "path": "/spec/containers/0/volumeMounts/-", "value": {"name": "backups", "mountPath": "/backups"}},
     $(from_secret AWS_ACCESS_KEY_ID), $(from_secret AWS_SECRET_ACCESS_KEY), $(as_in_backups AWS_REGION),
     $(as_in_backups AWS_ENDPOINT_URL), $(as_in_backups AWS_CA_BUNDLE)]
END
  )"
}

# Parts of the StatefulSet and of the CronJob.
of_nodes() { kubectl get statefulset "$NODES" --output="jsonpath={.spec.$1}"; }
of_backups() {
  kubectl get cronjob "$NODES-backup" --ignore-not-found --output="jsonpath={.spec.jobTemplate.spec.template.spec.$1}"
}

# Environment variables for the pod.
variable() { echo "{\"op\": \"add\", \"path\": \"/spec/containers/0/env/-\", \"value\": {\"name\": \"$1\", $2}}"; }
from_secret() { variable "$1" "\"valueFrom\": {\"secretKeyRef\": {\"name\": \"${keys:-none}\", \"key\": \"$1\", \"optional\": true}}"; }
as_in_backups() { variable "$1" "\"value\": \"$(of_backups "containers[0].env[?(@.name=='$1')].value")\""; }
