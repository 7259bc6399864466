{{/*
Fails if the upgrade would restart the pods of a degraded cluster. `.checksum` is that of the new pod template.

With `podManagementPolicy: Parallel`, the StatefulSet controller deletes the highest outdated pod even while a lower one is down, and
it ignores disruption budgets. Without a StatefulSet (an install, an orphaned release, `helm template`) nothing is checked.
*/}}
{{- define "rollcall.checkUpgrade" -}}
{{- $name := include "rollcall.name" .root }}
{{- $release := .root.Release }}
{{- $found := lookup "apps/v1" "StatefulSet" $release.Namespace $name | default dict }}
{{- $replicas := dig "spec" "replicas" 0 $found | int }}
{{- $restartsPods := ne .checksum (dig "metadata" "annotations" "rollcall/pod-template" "" $found) }}
{{- $isAllowed := include "rollcall.allowsDegradedUpgrade" .root }}
{{- /* Fewer than three nodes do not tolerate a restart in any case. */}}
{{- if and $restartsPods (ge $replicas 3) (not $isAllowed) }}
{{- $notReady := list }}
{{- range $ordinal := until $replicas }}
{{- $podName := printf "%s-%d" $name $ordinal }}
{{- $pod := lookup "v1" "Pod" $release.Namespace $podName | default dict }}
{{- if not (include "rollcall.isPodReady" $pod) }}{{ $notReady = append $notReady $podName }}{{ end }}
{{- end }}
{{- /* If no pod is ready, there is no majority to lose. */}}
{{- if and $notReady (lt (len $notReady) $replicas) }}
{{- $reason := printf "the cluster is degraded (not ready: %s), and this upgrade restarts pods, which can end its majority" (join ", " $notReady) }}
{{- fail (printf "%s. Wait until all pods are ready, or upgrade anyway with --set allowDegradedUpgrade=%d" $reason $release.Revision) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if the override applies. It can name one revision, because `--reset-then-reuse-values` would keep `true` for later upgrades. */}}
{{- define "rollcall.allowsDegradedUpgrade" -}}
{{- if has (toString .Values.allowDegradedUpgrade) (list "true" (toString .Release.Revision)) }}yes{{ end }}
{{- end }}

{{/*
Not empty if all pods of the StatefulSet `.found` are ready, but a volume shows that there were more than `replicaCount`.

After `kubectl scale` or a rollback without the hook, their nodes still vote, and restarting a pod can end the majority. Only the
cluster knows whether they were removed. If pods are not ready it may not respond, and rollcall.checkUpgrade applies instead.
*/}}
{{- define "rollcall.mayHaveNodesWithoutPods" -}}
{{- $ready := dig "status" "readyReplicas" 0 .found | int }}
{{- if and $ready (ge $ready (int .found.spec.replicas)) (not (include "rollcall.allowsDegradedUpgrade" .root)) }}
{{- $claim := printf "data-%s-%d" .found.metadata.name (int .root.Values.replicaCount) }}
{{- if lookup "v1" "PersistentVolumeClaim" .root.Release.Namespace $claim }}yes{{ end }}
{{- end }}
{{- end }}

{{/* The environment for `rollcall ctl` as JSON, from the StatefulSet `.found`: the new values may change the port or the token. */}}
{{- define "rollcall.runningClusterEnv" -}}
{{- $host := regexReplaceAll ":[0-9]+$" (include "rollcall.httpUrl" .root) "" }}
{{- $env := list }}
{{- range (first .found.spec.template.spec.containers).env }}
{{- if eq .name "ROLLCALL_TOKEN" }}{{ $env = append $env . }}{{ end }}
{{- if eq .name "ROLLCALL_URL" }}{{ $env = append $env (dict "name" .name "value" (replace "http://127.0.0.1" $host .value)) }}{{ end }}
{{- end }}
{{- toJson $env }}
{{- end }}

{{/* Not empty if the pod exists, is ready and is not terminating. */}}
{{- define "rollcall.isPodReady" -}}
{{- if not (dig "metadata" "deletionTimestamp" "" .) }}
{{- range dig "status" "conditions" list . }}
{{- if and (eq .type "Ready") (eq .status "True") }}yes{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
The `successThreshold` with which a pod becomes ready only after its node has served for `minReadySeconds` without a break.

Up to Kubernetes 1.33, the controller ignores that field with `podManagementPolicy: Parallel`, and the policy is immutable. It deletes
the next pod as soon as the last is ready, so readiness itself has to wait. This does not depend on the version, which `helm template`
does not know. It is empty for a single pod, which has no next one.

N successes span N - 1 periods, and one less if the kubelet probes out of turn, as it does after the startup probe.
*/}}
{{- define "rollcall.readinessSuccesses" -}}
{{- $period := dig "readiness" "periodSeconds" "" .Values.probes | default 10 | int }}
{{- if and .Values.minReadySeconds (gt (int .Values.replicaCount) 1) }}
{{- add (divf .Values.minReadySeconds $period | ceil | int) 2 }}
{{- end }}
{{- end }}
