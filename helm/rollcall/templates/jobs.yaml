{{- $name := include "rollcall.name" . }}
{{- $secrets := include "rollcall.makesSecrets" . }}
{{- $found := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* Without a cluster to look at (`helm template`, Argo CD) the Job itself finds out whether a pod goes. */}}
{{- $isFewer := or (not $found) (gt (dig "spec" "replicas" 0 $found | int) (int .Values.replicaCount)) }}
{{- $scalesDown := .Values.scaleDown.enabled }}
{{- /* A rollback runs the hooks of the revision that it returns to, so every revision needs this one. */}}
{{- $scaleDownEvents := ternary "pre-upgrade,pre-rollback" "pre-rollback" $isFewer }}
{{- $events := list }}
{{- if $secrets }}{{ $events = list "pre-install" "pre-upgrade" }}{{ end }}
{{- if $scalesDown }}{{ $events = concat $events (splitList "," $scaleDownEvents) | uniq }}{{ end }}
{{- $account := .Values.jobs.serviceAccountName | default (print $name "-jobs") }}
{{- if and $events (not .Values.jobs.serviceAccountName) }}
{{- $annotations := include "rollcall.hook" (dict "on" (join "," $events) "weight" -10) | fromYaml }}
{{- $metadata := include "rollcall.metadata" (dict "root" . "name" $account "annotations" $annotations) }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
rules:
  {{- if $secrets }}
  # Kubernetes cannot restrict to names what does not exist yet.
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ include "rollcall.nodesSecret" . }}, {{ include "rollcall.listenersSecret" . }}, {{ include "rollcall.tokenSecret" . }}]
    verbs: [get, patch]
  {{- end }}
  {{- if $scalesDown }}
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $account }} }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote .Release.Namespace }} }
{{- end }}
{{- if $secrets }}
{{- $args := list "kube" "secrets" }}
{{- if eq .Values.tls.nodes.source "generated" }}
{{- $args = concat $args (list "--certificate" (printf "%s=*.%s" (include "rollcall.nodesSecret" .) (include "rollcall.podDomain" .))) }}
{{- end }}
{{- if and (eq .Values.tls.listeners.source "generated") (include "rollcall.hasTlsListener" .) }}
{{- $names := (include "rollcall.listenerNames" . | fromJson).names | join "," }}
{{- $args = concat $args (list "--certificate" (printf "%s=%s" (include "rollcall.listenersSecret" .) $names)) }}
{{- end }}
{{- if and .Values.http.token.enabled (not .Values.http.token.secretName) }}
{{- $keys := list .Values.http.token.key }}
{{- range $role := list "viewer" "metrics" }}{{ $keys = append $keys (include "rollcall.tokenKey" (dict "root" $ "role" $role)) }}{{ end }}
{{- $args = concat $args (list "--tokens" (printf "%s=%s" (include "rollcall.tokenSecret" .) (uniq $keys | join ","))) }}
{{- end }}
---
{{ include "rollcall.hookJob" (dict "root" . "name" (print $name "-secrets") "hook" "pre-install,pre-upgrade" "weight" -5 "seconds" 120 "account" $account "args" $args) }}
{{- end }}
{{- if $scalesDown }}
{{- $args := list "kube" "scale-down" $name "--to" (toString .Values.replicaCount) }}
---
{{ include "rollcall.hookJob" (dict "root" . "name" (print $name "-scale-down") "hook" $scaleDownEvents "weight" 0 "seconds" .Values.scaleDown.timeoutSeconds "account" $account "cluster" true "args" $args) }}
{{- end }}
{{- if and $scalesDown (not $isFewer) (include "rollcall.mayHaveNodesWithoutPods" (dict "root" . "found" $found)) }}
{{- $args := list "ctl" "node" "remove" (printf "%s-%d" $name (int .Values.replicaCount)) "--and-above" }}
{{- $env := include "rollcall.runningClusterEnv" (dict "root" . "found" $found) | fromJsonArray }}
---
{{ include "rollcall.hookJob" (dict "root" . "name" (print $name "-remove-nodes") "hook" "pre-upgrade" "weight" 0 "seconds" .Values.scaleDown.timeoutSeconds "serviceAccountName" $found.spec.template.spec.serviceAccountName "env" $env "args" $args) }}
{{- end }}
