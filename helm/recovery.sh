# shellcheck shell=sh
# For docs/guides/recovery.md: what an operator needs to work on the volumes of stopped nodes. Set RELEASE, and read this into your shell:
#
#   RELEASE=rollcall; . helm/recovery.sh
#
# Each function returns at its first failed step. They check every step themselves, because `set -e` has no effect before `&&`.

PODS="app.kubernetes.io/instance=$RELEASE,app.kubernetes.io/component=node"
# The StatefulSet. A pod is called $NODES-0, and its volume data-$NODES-0.
NODES=$(kubectl get statefulset --selector="app.kubernetes.io/instance=$RELEASE" --output=jsonpath='{.items[0].metadata.name}') || return

# Stops all nodes. Their volumes stay, and the StatefulSet records their number for start_nodes.
stop_nodes() (
  count=$(of_nodes .spec.replicas) || exit
  if [ "$count" != 0 ]; then kubectl annotate statefulset "$NODES" --overwrite "rollcall/stopped-replicas=$count" >/dev/null || exit; fi
  kubectl scale statefulset "$NODES" --replicas=0 &&
    kubectl wait --for=delete pod --selector="$PODS" --timeout=15m
)

# Starts all nodes, and waits until they serve and everything has as many replicas as it can have, up to three.
start_nodes() (
  unfinished=$(kubectl get pvc --selector="$PODS,rollcall/restore=unfinished" --output=name) || exit
  if [ -n "$unfinished" ]; then
    echo "start_nodes: the restore to $unfinished has not succeeded, so the cluster would be empty: restore again" >&2
    exit 1
  fi
  count=$(of_nodes .spec.replicas) || exit
  if [ "$count" = 0 ]; then count=$(of_nodes .metadata.annotations.rollcall/stopped-replicas) || exit; fi
  # If they were stopped in another way: the chart's default.
  count=${count:-3}
  replicas=3
  [ "$count" -ge 3 ] || replicas=1
  # The StatefulSet's status can still count a pod that was just deleted, so pod 0 is checked by itself too.
  kubectl scale statefulset "$NODES" --replicas="$count" &&
    kubectl rollout status statefulset "$NODES" --timeout=30m &&
    kubectl wait --for=condition=Ready pod "$NODES-0" --timeout=30m >/dev/null &&
    kubectl exec "$NODES-0" -- rollcall ctl wait --nodes "$count" --replicas "$replicas" --timeout 30m
)

# on_volume NUMBER COMMAND…: runs a command of rollcall on the volume of a stopped node. `restore` creates the volume if it is gone.
# With `none` for the number, it uses no node's volume, and the nodes may keep running.
# Scheduled backups are below /backups, or at the s3:// address where the CronJob puts them.
on_volume() (
  number=$1
  shift
  # It has the name of the node's pod, so the two cannot run at the same time.
  pod=$NODES-$number
  stdin=false
  restores=false
  if [ "$1" = restore ] && [ "$number" != none ]; then restores=true; fi
  for argument in "$@"; do
    case $argument in
      - | --*=-) stdin=true ;;
      --check) restores=false ;;
    esac
  done

  if "$restores"; then
    create_missing_claim "data-$pod" >&2 || exit
  elif [ "$number" != none ]; then
    kubectl get pvc "data-$pod" >/dev/null || exit
  fi
  patch=$(recovery_pod_patch "$number") || exit
  kubectl run "$pod" --image=none --restart=Never --override-type=json --overrides="$patch" >/dev/null || exit
  trap 'kubectl delete pod "$pod" >/dev/null' EXIT
  trap 'exit 1' HUP INT TERM
  if ! kubectl wait --for=condition=Ready pod "$pod" --timeout=10m >/dev/null; then
    kubectl events --for="pod/$pod" >&2
    exit 1
  fi
  kubectl exec "$pod" --container=rollcall --stdin="$stdin" -- rollcall "$@" --config=/etc/rollcall/rollcall.toml || exit
  if "$restores"; then kubectl label pvc "data-$pod" rollcall/restore- >/dev/null; fi
)

# Creates a node's claim unless it exists. Its label keeps start_nodes from using it before the restore has succeeded.
create_missing_claim() (
  found=$(kubectl get pvc "$1" --ignore-not-found --output=name) || exit
  [ -z "$found" ] || exit 0
  spec=$(of_nodes '.spec.volumeClaimTemplates[0].spec') || exit
  annotations=$(of_nodes '.spec.volumeClaimTemplates[0].metadata.annotations') || exit
  labels=$(of_nodes .spec.selector.matchLabels) || exit
  kubectl create --filename=- <<END
    {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": $spec,
     "metadata": {"name": "$1", "annotations": ${annotations:-null}, "labels": {"rollcall/restore": "unfinished", ${labels#?}}}
END
)

# Prints the JSON patch for a pod with a node's configuration and volume, and with the CronJob's access to the backups.
#
# The pod is idle, and the command runs in `kubectl exec`, which has no time limit, loses no output and returns the exit status.
# The image has no `sleep`, so rollcall waits for a configuration on its standard input.
recovery_pod_patch() (
  spec=$(of_nodes .spec.template.spec) || exit
  container=/spec/containers/0
  printf '[{"op": "replace", "path": "/spec", "value": %s}' "$spec"
  patch_add /spec/restartPolicy '"Never"'
  patch_add /spec/terminationGracePeriodSeconds 1
  patch_add /spec/readinessGates null
  patch_add $container/args '["config", "--config=/dev/stdin"]'
  patch_add $container/stdin true
  for field in startupProbe readinessProbe livenessProbe lifecycle ports; do patch_add "$container/$field" null; done
  if [ "$1" = none ]; then
    patch_add /spec/volumes/- '{"name": "data", "emptyDir": {}}'
    # It has to fit beside the running nodes.
    patch_add /spec/affinity null
    patch_add /spec/topologySpreadConstraints null
    patch_add $container/resources/requests '{"cpu": "10m", "memory": "32Mi"}'
  else
    patch_add /spec/volumes/- "{\"name\": \"data\", \"persistentVolumeClaim\": {\"claimName\": \"data-$NODES-$1\"}}"
  fi

  account=$(of_backups serviceAccountName) || exit
  if [ -n "$account" ]; then
    patch_add /spec/serviceAccountName "\"$account\""
    volume=$(of_backups 'volumes[0]') || exit
    if [ -n "$volume" ]; then
      patch_add /spec/volumes/- "$volume"
      patch_add $container/volumeMounts/- '{"name": "backups", "mountPath": "/backups"}'
    fi
    keys=$(of_backups 'containers[0].envFrom[0].secretRef.name') || exit
    for name in AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY; do
      reference="{\"secretKeyRef\": {\"name\": \"$keys\", \"key\": \"$name\", \"optional\": true}}"
      if [ -n "$keys" ]; then patch_add $container/env/- "{\"name\": \"$name\", \"valueFrom\": $reference}"; fi
    done
    for name in AWS_REGION AWS_ENDPOINT_URL AWS_CA_BUNDLE; do
      variable=$(of_backups "containers[0].env[?(@.name=='$name')]") || exit
      if [ -n "$variable" ]; then patch_add $container/env/- "$variable"; fi
    done
  fi
  echo ']'
)

patch_add() { printf ', {"op": "add", "path": "%s", "value": %s}' "$1" "$2"; }

# Fields of the StatefulSet, and of the CronJob's pods.
of_nodes() { kubectl get statefulset "$NODES" --output="jsonpath={$1}"; }
of_backups() {
  kubectl get cronjob "$NODES-backup" --ignore-not-found --output="jsonpath={.spec.jobTemplate.spec.template.spec.$1}"
}
