# shellcheck shell=sh
# For docs/guides/recovery.md: what an operator needs to work on the volumes of stopped nodes. Set RELEASE, and read this into your shell:
#
#   RELEASE=rollcall; . helm/recovery.sh
#
# Each function returns at its first failed step. They check every step themselves, because `set -e` has no effect before `&&`.

# Prints the name of the nodes' StatefulSet. The release of a parent chart also has those of other applications, and may have
# several clusters. STATEFULSET then chooses one.
find_statefulset() (
  names_and_containers='{range .items[*]}{.metadata.name} {.spec.template.spec.containers[0].name}{"\n"}{end}'
  all=$(kubectl get statefulset --selector="app.kubernetes.io/instance=$RELEASE" --output="jsonpath=$names_and_containers") || exit
  found=$(printf '%s\n' "$all" | sed -n 's/ rollcall$//p' | grep -x -- "${STATEFULSET:-..*}")
  case $(printf '%s' "$found" | grep -c '') in
    1) echo "$found" ;;
    0) echo "the release $RELEASE has no StatefulSet of Rollcall${STATEFULSET:+ called $STATEFULSET} in this namespace" >&2 && exit 1 ;;
    *) printf 'the release %s has several clusters. Set STATEFULSET to one of these:\n%s\n' "$RELEASE" "$found" >&2 && exit 1 ;;
  esac
)

# The chart from which the release was installed.
CHART=${CHART:-helm/rollcall}
# If loading fails, nothing may act on the cluster for which the script was loaded before.
PODS=
# The StatefulSet. A pod is called $NODES-0, and its volume data-$NODES-0.
NODES=$(find_statefulset) || return
# The labels of its pods and claims.
PODS=$(kubectl get statefulset "$NODES" --output='jsonpath=app.kubernetes.io/name={.spec.selector.matchLabels.app\.kubernetes\.io/name}') || return
PODS="$PODS,app.kubernetes.io/instance=$RELEASE,app.kubernetes.io/component=node"

# Stops all nodes. Their volumes stay, and the StatefulSet records their number for start_nodes.
stop_nodes() (
  count=$(of_nodes .spec.replicas) || exit
  if [ "$count" != 0 ]; then
    kubectl annotate statefulset "$NODES" --overwrite "rollcall/stopped-replicas=$count" >/dev/null || exit
    # Nodes have been started in another way than with start_nodes, so these claims hold their data now.
    kubectl label pvc --selector="$PODS,rollcall/restore=unfinished" rollcall/restore- >/dev/null || exit
  fi
  kubectl scale statefulset "$NODES" --replicas=0 &&
    kubectl wait --for=delete pod --selector="$PODS" --timeout=15m
)

# Starts all nodes, and waits until they serve and everything has as many replicas as it can have, up to three.
start_nodes() (
  sizes=$(of_nodes .metadata.annotations.rollcall/unfinished-restore) || exit
  if [ -n "$sizes" ]; then
    echo "start_nodes: a restore has not succeeded, so the cluster would lack data: repeat its whole procedure" >&2
    exit 1
  fi
  unfinished=$(kubectl get pvc --selector="$PODS,rollcall/restore=unfinished" --output='jsonpath={.items[*].metadata.name}') || exit
  if [ -n "$unfinished" ]; then
    echo "start_nodes: the restore to $unfinished has not succeeded" >&2
    echo "Restore again, which replaces the data of all nodes, or see 'Giving up a restore' in docs/guides/recovery.md." >&2
    exit 1
  fi
  count=$(of_nodes .spec.replicas) || exit
  if [ "$count" = 0 ]; then
    count=$(of_nodes .metadata.annotations.rollcall/stopped-replicas) || exit
    check_some_node_has_a_claim "${count:-3}" || exit
  fi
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
# Scheduled backups are below /backups, or at the address in object storage where the CronJob puts them.
# --identity and --nodes name local files.
on_volume() (
  number=$1
  shift
  needs_claim=false
  if [ "$1" = restore ] && [ "$number" != none ]; then needs_claim=true; fi
  restores=$needs_claim
  restores_share=false
  for argument in "$@"; do
    case $argument in
      --check | --copy | --help | -h) needs_claim=false restores=false ;;
      --report) restores=false ;;
      --nodes | --nodes=*) restores_share=true ;;
    esac
  done

  with_local_files check_local_file : "$@" || exit
  if "$needs_claim"; then
    sizes=$(of_nodes .metadata.annotations.rollcall/unfinished-restore) || exit
    create_missing_claim "data-$NODES-$number" "$(size_of_node "$number" "$sizes")" >&2 || exit
  elif [ "$number" != none ]; then
    kubectl get pvc "data-$NODES-$number" >/dev/null || exit
  fi
  create_recovery_pod "$number" "$@" || exit
  trap 'delete_recovery_pods "$number"' EXIT
  trap 'exit 1' HUP INT TERM
  wait_for_recovery_pod "$number" || exit
  in_recovery_pod "$number" "$@" || exit
  "$restores" || exit 0
  claims=$(node_claims) || exit
  kubectl label pvc "data-$NODES-$number" rollcall/restore- >/dev/null || exit
  # A whole backup on one node finishes the restore only if no other node has a claim. That could hold old data, or a share
  # from an unfinished restore_nodes, and its node would form a second cluster.
  if "$restores_share" || [ "$claims" != "data-$NODES-$number" ]; then exit 0; fi
  # The StatefulSet would give the other nodes claims of its own size, which may be too small for their shares.
  create_claims "$sizes" >&2 || exit
  finish_restore
)

# delete_claims [COUNT]: deletes the claims of the stopped nodes for a restore. start_nodes then refuses until that has succeeded.
delete_claims() (
  count=$(of_nodes .metadata.annotations.rollcall/stopped-replicas) || exit
  # The annotation outlasts the claims, so that the new ones are as large as those that the backup was compared with.
  earlier=$(of_nodes .metadata.annotations.rollcall/unfinished-restore) || exit
  sizes=$(claim_sizes "${1:-${count:-3}}" "$earlier") || exit
  kubectl annotate statefulset "$NODES" --overwrite "rollcall/unfinished-restore=$sizes" >/dev/null || exit
  # These include the claims that a scale-down has left, whose old data must not come back with a scale-up.
  claims=$(node_claims) || exit
  for claim in $(echo "$claims" | tr ' ' '\n'); do kubectl delete pvc "$claim" --ignore-not-found || exit; done
)

# restore_nodes BACKUP [--identity FILE]… [--pause-sinks]: stops the nodes, and replaces their volumes with new ones that hold
# each node's share of a backup. BACKUP is below /backups/, a URL, or a local file. Continue with start_nodes.
#
# It deletes no volume unless the backup is complete and every share fits. After a failure or an interruption, run it again.
restore_nodes() (
  check_restore_arguments "$@" || exit
  backup=$1
  shift
  count=$(count_nodes_to_restore) || exit
  unfinished=$(of_nodes .metadata.annotations.rollcall/unfinished-restore) || exit
  stage=checking
  if [ -n "$unfinished" ]; then stage=restoring; fi
  options_text=$*
  # `restore --check` refuses --pause-sinks.
  pauses_sinks=
  for argument in "$@"; do
    shift
    if [ "$argument" = --pause-sinks ]; then pauses_sinks=true; else set -- "$@" "$argument"; fi
  done
  folder=$(mktemp -d) || exit
  reports=$folder/nodes.jsonl
  # A location is repeated only once the check has accepted it: a refused one may contain credentials.
  backup_name=
  trap 'delete_recovery_pods; explain_failed_restore "$stage" "${backup_name:-BACKUP}${options_text:+ $options_text}" >&2; rm -rf "$folder"' EXIT
  trap 'exit 1' HUP INT TERM
  # An earlier run that was killed has left its pods.
  delete_recovery_pods || exit

  backup_name=$(check_backup "$backup" "$@") || exit
  backup=$backup_name
  readable=$backup
  case $backup in
    /backups/*)
      # The backups' volume can be in one zone or on one machine. If the nodes' pods mounted it, every new volume would follow it.
      # A pipe between two pods would not do: `kubectl exec` can lose the end of its output if the reader is slow.
      readable=$folder/backup
      in_recovery_pod none restore "$backup" --copy >"$readable" || exit
      ;;
  esac
  delete_recovery_pods || exit
  if [ "$stage" = checking ]; then stage=comparing; fi
  stop_nodes || exit
  # A job that is finishing its upload would delete older backups. Those that start from now on fail before they get that far.
  cancel_backup_jobs || exit
  sizes=$(claim_sizes "$count" "$unfinished") || exit
  create_claims "$sizes" || exit
  start_recovery_pods "$count" || exit
  for number in $(node_numbers "$count"); do in_recovery_pod "$number" restore --report >>"$reports" || exit; done
  delete_recovery_pods || exit

  set -- "$@" --nodes "$reports"
  create_recovery_pod none "$@" || exit
  wait_for_recovery_pod none || exit
  restore_in_pod none "$readable" "$@" --check || exit
  delete_recovery_pods || exit

  stage=restoring
  delete_claims "$count" || exit
  create_claims "$sizes" || exit
  start_recovery_pods "$count" "$@" || exit
  for number in $(node_numbers "$count"); do
    echo "Restoring $NODES-$number"
    restore_in_pod "$number" "$readable" "$@" ${pauses_sinks:+--pause-sinks} || exit
  done
  delete_recovery_pods || exit
  finish_restore || exit
  stage=finished
)

# Fails unless CHART renders exactly what is installed. With any other chart, `helm upgrade` could delete the applications of a
# parent chart, or restart the nodes with another image. Names and versions do not show that.
check_chart() (
  history=$(helm history "$RELEASE") || exit
  # A failed upgrade may or may not have changed the nodes.
  if ! printf '%s\n' "$history" | awk -F '\t' 'END { exit $3 !~ /^deployed/ }'; then
    echo "check_chart: the last change of the release $RELEASE has not succeeded: see 'Before you begin' in docs/guides/recovery.md" >&2
    exit 1
  fi
  installed=$(helm get manifest "$RELEASE") || exit
  printf '%s\n' "$installed" | check_size "check_chart: the release $RELEASE" || exit
  if output=$(helm upgrade "$RELEASE" "$CHART" --reset-then-reuse-values --dry-run=server); then
    rendered=$(printf '%s\n' "$output" | sed -e '1,/^MANIFEST:$/d' -e '/^NOTES:$/,$d')
    # The differences are not printed, because a parent chart's manifest may contain Secrets.
    [ "$(printf '%s\n' "$installed" | lasting_objects)" != "$(printf '%s\n' "$rendered" | lasting_objects)" ] || exit 0
  fi
  echo "check_chart: $CHART does not render what the release $RELEASE has: see 'Before you begin' in docs/guides/recovery.md" >&2
  exit 1
)

# roll_back REVISION: runs `helm rollback`, after checks. Helm skips those of the chart in a rollback, and one that fails has
# changed the nodes' configuration already.
roll_back() (
  revision=$1
  # There is no default. After a failure or an interruption, neither a revision's place nor its status shows that it was in use.
  case $revision in
    '' | *[!0-9]* | 0*)
      helm history "$RELEASE" >&2
      echo "roll_back: name one of these revisions. To see its values: helm get values $RELEASE --revision=REVISION" >&2
      exit 2
      ;;
  esac
  manifest=$(helm get manifest "$RELEASE" --revision="$revision") || exit
  printf '%s\n' "$manifest" | check_size "roll_back: revision $revision" || exit
  count=$(of_nodes .spec.replicas) || exit
  readiness='{range .items[*]}{.status.conditions[?(@.type=="Ready")].status}{.metadata.deletionTimestamp}{"\n"}{end}'
  pods=$(kubectl get pod --selector="$PODS" --output="jsonpath=$readiness") || exit
  ready=$(printf '%s\n' "$pods" | awk '$0 == "True" { count++ } END { print count + 0 }')
  # With fewer than three pods, or none that is ready, there is no majority to keep.
  if [ "$count" -ge 3 ] && [ "$ready" -gt 0 ] && [ "$ready" -lt "$count" ]; then
    echo "roll_back: only $ready of $count pods are ready, so restarting another one can end the majority." >&2
    echo "Wait until all are ready, or see 'Go back to the previous version' in docs/guides/recovery.md." >&2
    exit 1
  fi
  # Without volumes, replacing all pods would delete all data.
  template=$(of_nodes '.spec.volumeClaimTemplates[*].metadata.name') || exit
  # This comes first, because Helm may wait for a hook that needs the cluster.
  if [ "$count" -ge 2 ] && [ "$ready" -lt "$count" ] && [ -n "$template" ]; then
    echo "roll_back: Kubernetes will replace only one pod, which cannot become ready without a majority." >&2
    echo "In another shell, wait until this shows the old image: kubectl get statefulset $NODES --output=wide" >&2
    echo "Then replace all pods: kubectl delete pod --selector=$PODS" >&2
  fi
  helm rollback "$RELEASE" "$revision"
)

# The rest of this file serves the functions above.

# check_size NAME: fails unless the manifest on standard input has the StatefulSet's number of pods and size of volumes. Helm
# would otherwise delete the pods of nodes that still vote, or fail halfway.
check_size() (
  # Only the StatefulSets are passed on, because the cluster may no longer know the kind of another object.
  statefulsets=$(awk '
    function flush() { if (object ~ /\nkind: StatefulSet\n/) printf "---%s", object; object = "\n" }
    /^---$/ { flush(); next }
    { object = object $0 "\n" }
    END { flush() }')
  fields='{.spec.replicas} {.spec.volumeClaimTemplates[*].spec.resources.requests.storage}{"\n"}'
  all=$(printf '%s\n' "$statefulsets" | kubectl create --filename=- --dry-run=client --output="jsonpath={.metadata.name} $fields") || exit
  wanted=$(printf '%s\n' "$all" | sed -n "s/^$NODES //p")
  if [ -z "$wanted" ]; then echo "$1 has no StatefulSet $NODES" >&2 && exit 1; fi
  current=$(kubectl get statefulset "$NODES" --output="jsonpath=$fields") || exit
  if [ "${wanted%% *}" != "${current%% *}" ]; then
    echo "$1 has ${wanted%% *} pods, but the StatefulSet has ${current%% *}: see 'Before you begin' in docs/guides/recovery.md" >&2
    exit 1
  fi
  # Of two equal quantities, such as 1Gi and 1024Mi, the first is printed.
  sizes="$(echo "${wanted#* } ${current#* }" | largest_quantity) $(echo "${current#* } ${wanted#* }" | largest_quantity)"
  if [ "$sizes" != "${wanted#* } ${current#* }" ]; then
    echo "$1 has volumes of '${wanted#* }', but the StatefulSet has '${current#* }': see 'Before you begin' in docs/guides/recovery.md" >&2
    exit 1
  fi
)

# Filters a manifest. It drops empty lines, and the Job that the chart renders only until the backups' claim is bound.
lasting_objects() {
  awk '
    function flush() { if (object !~ /-backup-bind-/) printf "%s", object; object = "" }
    /^---$/ { flush(); next }
    NF { object = object $0 "\n" }
    END { flush() }'
}

# Removes the marks that keep start_nodes from starting.
finish_restore() {
  kubectl label pvc --selector="$PODS" rollcall/restore- >/dev/null &&
    kubectl annotate statefulset "$NODES" rollcall/unfinished-restore- >/dev/null
}

# check_some_node_has_a_claim COUNT: fails if all nodes would get new volumes. It goes by name, as the StatefulSet does.
check_some_node_has_a_claim() (
  template=$(of_nodes '.spec.volumeClaimTemplates[*].metadata.name') || exit
  [ -n "$template" ] || exit 0
  for number in $(node_numbers "$1"); do
    claim=data-$NODES-$number
    found=$(kubectl get pvc "$claim" --ignore-not-found --output='jsonpath={.metadata.name}{.metadata.deletionTimestamp}') || exit
    [ "$found" != "$claim" ] || exit 0
  done
  echo "start_nodes: no node has a volume, so the cluster would be empty: restore a backup" >&2
  exit 1
)

check_restore_arguments() (
  usage='usage: restore_nodes BACKUP [--identity FILE]… [--pause-sinks]'
  case ${1:--} in
    -*) echo "$usage" >&2 && exit 2 ;;
    /backups/* | *://*) ;;
    *) check_local_file "$1" || exit ;;
  esac
  shift
  with_local_files check_local_file : "$@" || exit
  while [ $# -gt 0 ]; do
    case $1 in
      --identity) shift ;;
      --identity=* | --pause-sinks) ;;
      *) echo "$usage" >&2 && exit 2 ;;
    esac
    shift
  done
)

# Prints how many nodes start_nodes will start. Unlike that function it does not guess, because other claims are deleted.
count_nodes_to_restore() (
  template=$(of_nodes '.spec.volumeClaimTemplates[*].metadata.name') || exit
  if [ -z "$template" ]; then
    echo "restore_nodes: the nodes have no volumes: set persistence.enabled" >&2
    exit 1
  fi
  count=$(of_nodes .spec.replicas) || exit
  if [ "$count" = 0 ]; then count=$(of_nodes .metadata.annotations.rollcall/stopped-replicas) || exit; fi
  if [ -z "$count" ]; then
    echo "restore_nodes: the number of nodes is unknown: kubectl annotate statefulset $NODES rollcall/stopped-replicas=NUMBER" >&2
    exit 1
  fi
  echo "$count"
)

node_numbers() { awk -v count="$1" 'BEGIN { for (number = 0; number < count; number++) print number }'; }

# check_backup BACKUP OPTION…: verifies a backup beside the running nodes, and prints its location.
# For a folder that is its newest backup, so that all later steps read the same one, whatever a backup job adds.
check_backup() (
  create_recovery_pod none "$@" || exit
  wait_for_recovery_pod none || exit
  if ! in_recovery_pod none restore --report >/dev/null; then
    echo "restore_nodes: if this version has no --report, see 'Restore on one node' in docs/guides/recovery.md" >&2
    exit 1
  fi
  output=$(restore_in_pod none "$@" --check 2>&1)
  result=$?
  printf '%s\n' "$output" >&2
  [ "$result" = 0 ] || exit "$result"
  newest=$(printf '%s\n' "$output" | sed -n 's/^Reading //p')
  printf '%s\n' "${newest:-$1}"
)

# restore_in_pod NUMBER BACKUP OPTION…: runs `rollcall restore` in a recovery pod.
restore_in_pod() (
  number=$1
  backup=$2
  shift 2
  case $backup in
    /backups/* | *://*) in_recovery_pod "$number" restore "$backup" "$@" ;;
    *) in_recovery_pod "$number" restore - "$@" <"$backup" ;;
  esac
)

# explain_failed_restore STAGE ARGUMENTS: prints in what state restore_nodes has left the cluster, and how to go on.
explain_failed_restore() (
  case $1 in
    checking) echo "restore_nodes: nothing was changed. Remove the cause, and run it again." ;;
    comparing)
      echo "restore_nodes: no volume was deleted, but the nodes may be stopped."
      echo "If a node needs more than it has, enlarge its volume: see 'A backup does not fit' in docs/guides/recovery.md."
      echo "To try again: restore_nodes $2"
      # Neither a claim nor a report shows whether a volume has the cluster's data: a node may have started on an empty one.
      echo "To give up the restore, see 'Giving up a restore' in that guide."
      ;;
    restoring)
      echo "restore_nodes: the restore is unfinished, and the nodes must not start."
      echo "Remove the cause, and run: restore_nodes $2"
      ;;
  esac
)

# Deletes the running backup jobs, which could add a newer backup, or delete the one that is being restored.
cancel_backup_jobs() (
  owners_and_jobs='{range .items[?(@.status.active)]}{.metadata.ownerReferences[*].name} {.metadata.name}{"\n"}{end}'
  active=$(kubectl get jobs --output="jsonpath=$owners_and_jobs") || exit
  for job in $(printf '%s\n' "$active" | sed -n "s/^$NODES-backup //p"); do
    kubectl delete job "$job" --cascade=foreground --ignore-not-found || exit
  done
)

# claim_sizes COUNT EARLIER_SIZES: prints a size for each node's new claim, on one line. Claims may have been enlarged, so it is the
# largest of what the StatefulSet asks for, what the claim asks for and has, and what an unfinished restore has recorded.
claim_sizes() (
  default=$(of_nodes '.spec.volumeClaimTemplates[0].spec.resources.requests.storage') || exit
  sizes=
  for number in $(node_numbers "$1"); do
    fields='{.spec.resources.requests.storage} {.status.capacity.storage}'
    current=$(kubectl get pvc "data-$NODES-$number" --ignore-not-found --output="jsonpath=$fields") || exit
    earlier=$(size_of_node "$number" "$2")
    size=$(echo "$default $current $earlier" | largest_quantity) || exit
    sizes=${sizes:+$sizes }$size
  done
  echo "$sizes"
)

# size_of_node NUMBER SIZES
size_of_node() { echo "$2" | awk -v number="$1" '{ print $(number + 1) }'; }

# Prints the names of the nodes' claims. It goes by name, as one that was made by hand may lack the labels.
node_claims() (
  names=$(kubectl get pvc --output='jsonpath={.items[*].metadata.name}') || exit
  echo "$names" | tr ' ' '\n' | sed -n "/^data-$NODES-[0-9][0-9]*\$/p"
)

# Prints the largest of a line of Kubernetes quantities, such as `10Gi 500M`.
largest_quantity() {
  awk '{
    for (field = 1; field <= NF; field++) {
      unit = $field
      sub(/^[0-9.]+([eE][0-9]+)?/, "", unit)
      power = unit == "" ? 0 : unit == "m" ? -1 : index("KMGTPE", toupper(substr(unit, 1, 1)))
      bytes = $field * (unit ~ /i$/ ? 1024 : 1000) ^ power
      if (bytes > max_bytes) { max_bytes = bytes; largest = $field }
    }
    print largest
  }'
}

# Creates the nodes' claims that are missing, given a line of sizes.
create_claims() (
  number=0
  for size in $(echo "$1" | tr ' ' '\n'); do
    create_missing_claim "data-$NODES-$number" "$size" || exit
    number=$((number + 1))
  done
)

# create_missing_claim NAME [SIZE]: creates a node's claim unless it exists.
# Its label keeps start_nodes from using it before the restore has succeeded.
create_missing_claim() (
  found=$(kubectl get pvc "$1" --ignore-not-found --output='jsonpath={.metadata.name}{.metadata.deletionTimestamp}') || exit
  [ "$found" != "$1" ] || exit 0
  if [ -n "$found" ]; then kubectl wait --for=delete pvc "$1" --timeout=10m || exit; fi
  spec=$(of_nodes '.spec.volumeClaimTemplates[0].spec') || exit
  if [ -n "${2:-}" ]; then spec=$(printf '%s\n' "$spec" | sed "s/\"storage\":\"[^\"]*\"/\"storage\":\"$2\"/"); fi
  annotations=$(of_nodes '.spec.volumeClaimTemplates[0].metadata.annotations') || exit
  labels=$(of_nodes .spec.selector.matchLabels) || exit
  kubectl create --filename=- <<END
    {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": $spec,
     "metadata": {"name": "$1", "annotations": ${annotations:-null}, "labels": {"rollcall/restore": "unfinished", ${labels#?}}}
END
)

# start_recovery_pods COUNT OPTION…: starts a pod on every node's volume.
# A new volume is created where its first pod runs, so the pods must exist together to be spread as the nodes would be.
start_recovery_pods() (
  count=$1
  shift
  for number in $(node_numbers "$count"); do create_recovery_pod "$number" "$@" || exit; done
  for number in $(node_numbers "$count"); do wait_for_recovery_pod "$number" || exit; done
)

# create_recovery_pod NUMBER ARGUMENT…: creates an idle pod that has what a command with these arguments reads.
create_recovery_pod() (
  number=$1
  shift
  # It has the name of the node's pod, so the two cannot run at the same time.
  pod=$NODES-$number
  mounts_backups=false
  for argument in "$@"; do
    case $argument in /backups | /backups/* | --*=/backups/*) mounts_backups=true ;; esac
  done
  # The name is new each time, so that the pod cannot mount the files of an earlier one.
  secret=
  if [ -n "$(with_local_files echo : "$@")" ]; then secret=$pod-files-$(od -An -N4 -tx4 /dev/urandom | tr -d ' \n'); fi
  patch=$(recovery_pod_patch "$number" "$mounts_backups" "$secret") || exit
  uid=$(kubectl run "$pod" --image=none --restart=Never --override-type=json --overrides="$patch" --output='jsonpath={.metadata.uid}') || exit
  [ -n "$secret" ] || exit 0
  if ! files_secret "$secret" "$number" "$uid" "$@" | kubectl create --filename=- >/dev/null; then
    delete_recovery_pods "$number"
    exit 1
  fi
)

wait_for_recovery_pod() {
  kubectl wait --for=condition=Ready pod "$NODES-$1" --timeout=10m >/dev/null && return
  kubectl events --for="pod/$NODES-$1" >&2
  return 1
}

# in_recovery_pod NUMBER COMMAND…: runs a command of rollcall in a pod that was created for the same local files.
in_recovery_pod() { with_local_files : exec_rollcall "$@"; }

exec_rollcall() (
  pod=$NODES-$1
  shift
  stdin=false
  last_words=
  if [ "$1" = restore ]; then last_words='^Done'; fi
  for argument in "$@"; do
    case $1:$argument in
      *:- | *:--*=-) stdin=true ;;
      restore:--check) last_words='^The backup is complete' ;;
      recover:--accept-data-loss) last_words='^Done' ;;
      restore:--report | recover:--report) last_words='}$' ;;
      restore:--copy | restore:--help | restore:-h) last_words= ;;
    esac
  done
  set -- kubectl exec "$pod" --container=rollcall --stdin="$stdin" -- rollcall "$@" --config=/etc/rollcall/rollcall.toml
  if [ -z "$last_words" ]; then
    "$@"
    exit
  fi
  output=$("$@")
  result=$?
  if [ -n "$output" ]; then printf '%s\n' "$output"; fi
  [ "$result" = 0 ] || exit "$result"
  # `kubectl exec` can exit with 0 when its connection breaks, and the next step may delete volumes or start the nodes.
  if ! printf '%s\n' "$output" | grep -q "$last_words"; then
    echo "the connection to $pod has ended before the command has reported its result" >&2
    exit 1
  fi
)

# delete_recovery_pods [NUMBER]: deletes one or all of the release's recovery pods, and the Secrets with their files.
delete_recovery_pods() (
  selector="rollcall/recovery-of=$NODES${1:+,rollcall/recovery-number=$1}"
  secrets=$(kubectl get pods --selector="$selector" --output='jsonpath={.items[*].spec.volumes[?(@.name=="local-files")].secret.secretName}')
  for secret in $(echo "$secrets" | tr ' ' '\n'); do kubectl delete secret "$secret" --ignore-not-found >/dev/null; done
  kubectl delete pods --selector="$selector" >/dev/null
)

# with_local_files EACH COMMAND ARGUMENT…: calls `EACH FILE KEY` for every file that --identity or --nodes names, and then COMMAND
# with the arguments, in which those files have the paths that they have in a recovery pod.
with_local_files() (
  each=$1
  command=$2
  shift 2
  files=0
  remaining=$#
  while [ "$remaining" -gt 0 ]; do
    argument=$1
    shift
    remaining=$((remaining - 1))
    case $argument in
      --identity | --nodes)
        if [ "$remaining" = 0 ]; then echo "$argument needs a file" >&2 && exit 2; fi
        argument=$argument=$1
        shift
        remaining=$((remaining - 1))
        ;;
    esac
    case $argument in
      --identity=* | --nodes=*)
        files=$((files + 1))
        "$each" "${argument#*=}" "file-$files" || exit
        argument=${argument%%=*}=/local-files/file-$files
        ;;
    esac
    set -- "$@" "$argument"
  done
  "$command" "$@"
)

# A pipe would not do, because the file is read several times.
check_local_file() {
  [ -f "$1" ] && [ -r "$1" ] && return
  case $1 in
    *AGE-SECRET-KEY-*) echo "--identity needs the name of a file, not the key itself" >&2 ;;
    # A mistyped URL may contain credentials.
    *[:?@]*) echo "an argument is neither a URL such as s3://BUCKET/PATH nor a regular file that you can read" >&2 ;;
    *) echo "$1 is not a regular file that you can read" >&2 ;;
  esac
  return 1
}

# files_secret NAME NUMBER POD_UID ARGUMENT…: prints the Secret with the local files of a recovery pod.
# The pod owns it, so Kubernetes deletes it with the pod even if this shell is killed.
files_secret() (
  owner="{\"apiVersion\": \"v1\", \"kind\": \"Pod\", \"name\": \"$NODES-$2\", \"uid\": \"$3\"}"
  printf '{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "%s", "ownerReferences": [%s]}, "data": {' "$1" "$owner"
  shift 3
  with_local_files secret_entry : "$@" || exit
  echo '}}'
)

# The contents pass only through pipes, so that no list of processes and no trace of the shell shows a private key.
secret_entry() {
  [ "$2" = file-1 ] || printf ', '
  printf '"%s": "' "$2"
  base64 <"$1" | tr -d '\n'
  printf '"'
}

# recovery_pod_patch NUMBER MOUNTS_BACKUPS SECRET: prints the JSON patch for a pod with a node's configuration and volume, with the
# CronJob's access to the backups, and with the files in SECRET unless that is empty.
#
# The pod is idle, and the command runs in `kubectl exec`, which has no time limit and returns the exit status.
# The image has no `sleep`, so rollcall waits for a configuration on its standard input.
recovery_pod_patch() (
  spec=$(of_nodes .spec.template.spec) || exit
  # With the nodes' label, the pod would be a member of their Services. So the rules that spread the nodes get another label to count.
  spec=$(printf '%s\n' "$spec" | sed -e 's|"app.kubernetes.io/component":"node"|"rollcall/recovery-volume":"node"|g' \
    -e 's|"key":"app.kubernetes.io/component"|"key":"rollcall/recovery-volume"|g')
  container=/spec/containers/0
  printf '[{"op": "replace", "path": "/spec", "value": %s}' "$spec"
  patch_add /spec/restartPolicy '"Never"'
  patch_add /spec/terminationGracePeriodSeconds 1
  patch_add /spec/readinessGates null
  patch_add $container/args '["config", "--config=/dev/stdin"]'
  patch_add $container/stdin true
  for field in startupProbe readinessProbe livenessProbe lifecycle ports; do patch_add "$container/$field" null; done

  account=$(of_backups spec.serviceAccountName) || exit
  if [ -n "$account" ]; then
    patch_add /spec/serviceAccountName "\"$account\""
    backup_access_patch "$2" || exit
  else
    labels=$(of_nodes .spec.selector.matchLabels) || exit
    patch_add /metadata/labels "$labels"
  fi
  patch_add /metadata/labels/app.kubernetes.io~1component '"job"'
  patch_add /metadata/labels/rollcall~1recovery-of "\"$NODES\""
  patch_add /metadata/labels/rollcall~1recovery-number "\"$1\""

  if [ "$1" = none ]; then
    patch_add /spec/volumes/- '{"name": "data", "emptyDir": {}}'
    # It has to fit beside the running nodes.
    patch_add /spec/affinity null
    patch_add /spec/topologySpreadConstraints null
    patch_add $container/resources/requests '{"cpu": "10m", "memory": "32Mi"}'
  else
    patch_add /metadata/labels/rollcall~1recovery-volume '"node"'
    patch_add /spec/volumes/- "{\"name\": \"data\", \"persistentVolumeClaim\": {\"claimName\": \"data-$NODES-$1\"}}"
  fi
  if [ -n "$3" ]; then
    patch_add /spec/volumes/- "{\"name\": \"local-files\", \"secret\": {\"secretName\": \"$3\"}}"
    patch_add $container/volumeMounts/- '{"name": "local-files", "mountPath": "/local-files", "readOnly": true}'
  fi
  echo ']'
)

# backup_access_patch MOUNTS_BACKUPS: prints the steps of that patch that copy from the CronJob's pods.
backup_access_patch() (
  container=/spec/containers/0
  # Workload identities and service meshes select pods by these.
  for field in labels annotations; do
    value=$(of_backups "metadata.$field") || exit
    if [ -n "$value" ]; then patch_add "/metadata/$field" "$value"; fi
  done

  # A claim is mounted only if it is needed, because it may be in another zone than the node's volume.
  claim=$(of_backups 'spec.volumes[*].persistentVolumeClaim.claimName') || exit
  selection='*'
  if [ -n "$claim" ] && ! "$1"; then selection='?(@.name!="backups")'; fi
  patch_append_from_backups /spec/volumes "spec.volumes[$selection]" || exit
  patch_append_from_backups $container/volumeMounts "spec.containers[0].volumeMounts[$selection]" || exit

  sources=$(of_nodes '.spec.template.spec.containers[0].envFrom') || exit
  if [ -z "$sources" ]; then patch_add $container/envFrom '[]'; fi
  patch_append_from_backups $container/envFrom 'spec.containers[0].envFrom[*]' || exit
  # `env` takes precedence over `envFrom`, so the credentials that the nodes have for sinks would hide those of the Secret.
  keys=$(of_backups 'spec.containers[0].envFrom[0].secretRef.name') || exit
  names=$(of_nodes '.spec.template.spec.containers[0].env[*].name') || exit
  for name in $(echo "$names" | tr ' ' '\n' | grep -E '^(AWS|AZURE|GOOGLE)_'); do
    reference="{\"secretKeyRef\": {\"name\": \"$keys\", \"key\": \"$name\", \"optional\": true}}"
    if [ -n "$keys" ]; then patch_add $container/env/- "{\"name\": \"$name\", \"valueFrom\": $reference}"; fi
  done
  # The node's pod has the address and the token of the API already.
  variables=$(patch_append_from_backups $container/env 'spec.containers[0].env[*]') || exit
  printf '%s\n' "$variables" | sed -E '/"name":"ROLLCALL_(URL|TOKEN)"/d'
)

patch_add() { printf ', {"op": "add", "path": "%s", "value": %s}\n' "$1" "$2"; }

# patch_append_from_backups LIST ITEMS: appends these items of the CronJob's pods to a list.
patch_append_from_backups() (
  each="{range .spec.jobTemplate.spec.template.$2}{@}{\"\\n\"}{end}"
  items=$(kubectl get cronjob "$NODES-backup" --output="jsonpath=$each") || exit
  printf '%s\n' "$items" | while IFS= read -r item; do
    if [ -n "$item" ]; then patch_add "$1/-" "$item"; fi
  done
)

# Fields of the StatefulSet, and of the CronJob's pods.
of_nodes() { kubectl get statefulset "$NODES" --output="jsonpath={$1}"; }
of_backups() {
  kubectl get cronjob "$NODES-backup" --ignore-not-found --output="jsonpath={.spec.jobTemplate.spec.template.$1}"
}
