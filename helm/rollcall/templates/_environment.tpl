{{/* The variables that the chart gives a node, as a YAML list. */}}
{{- define "rollcall.nodeEnv" -}}
- { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
- { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
- { name: POD_INDEX, valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } } }
- { name: ROLLCALL__NODE__NAME, value: $(POD_NAME) }
# With it a node that was removed knows that it is wanted again.
- { name: ROLLCALL__NODE__HOST_ID, valueFrom: { fieldRef: { fieldPath: metadata.uid } } }
{{- if not (dig "node" "zone" "" .Values.config) }}
# Kubernetes copies this label from the pod's node, by default from 1.35 on. Without it, the value is empty.
- { name: ROLLCALL__NODE__ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
{{- end }}
- { name: ROLLCALL__NODE__ADVERTISE_MQTT, value: {{ include "rollcall.advertised" . | quote }} }
{{- $nodeFormat := dig "events" "node_format" "" .Values.config }}
{{- if not (or $nodeFormat (contains "$(" (include "rollcall.advertised" .))) }}
{{- /* All pods advertise the same address. */}}
- { name: ROLLCALL__EVENTS__NODE_FORMAT, value: name }
{{- end }}
- { name: ROLLCALL__CLUSTER__RPC_ADVERTISE, value: "$(POD_NAME).{{ include "rollcall.podDomain" . }}:7400" }
# Those that form the cluster, and the pod itself, which may be one of them.
- name: ROLLCALL__CLUSTER__PEERS
  value: {{ include "rollcall.peers" . | quote }}
{{- include "rollcall.tokenEnv" (dict "root" . "name" "ROLLCALL__HTTP__TOKEN" "optional" false) | nindent 0 }}
{{- range $role := list "viewer" "metrics" }}
{{- with include "rollcall.tokenKey" (dict "root" $ "role" $role) }}
{{- $name := printf "ROLLCALL__HTTP__%s_TOKEN" (upper $role) }}
{{- include "rollcall.tokenEnv" (dict "root" $ "name" $name "key" . "optional" false) | nindent 0 }}
{{- end }}
{{- end }}
{{- range $role, $key := .Values.http.token.extraKeys }}
{{- if $key }}
- { name: ROLLCALL__HTTP__{{ print (upper $role) "_TOKEN_FILE" | trimPrefix "ADMIN_" }}, value: /etc/rollcall/tokens/{{ $role }} }
{{- end }}
{{- end }}
# For `kubectl exec NAME-0 -- rollcall ctl …`.
- { name: ROLLCALL_URL, value: "http://127.0.0.1:{{ .Values.http.port }}" }
{{- include "rollcall.tokenEnv" (dict "root" . "name" "ROLLCALL_TOKEN" "optional" false) | nindent 0 }}
{{- end }}

{{/* The variables with which a Job reaches the cluster, as a YAML list. */}}
{{- define "rollcall.clientEnv" -}}
- { name: ROLLCALL_URL, value: {{ include "rollcall.httpUrl" . | quote }} }
{{- include "rollcall.tokenEnv" (dict "root" . "name" "ROLLCALL_TOKEN" "optional" true) | nindent 0 }}
{{- end }}

{{/*
The variables `.own` and then `.extra` as a YAML list in which each name occurs once, as server-side apply requires.

The last definition wins and keeps its position, so that it can refer to those before it. The fields of the pod are an exception: a
node's name and addresses refer to them, so they stay first and must not change.
*/}}
{{- define "rollcall.mergeEnv" -}}
{{- $podFields := dict }}
{{- range .own }}
{{- if hasPrefix "POD_" .name }}{{ $_ := set $podFields .name .valueFrom.fieldRef.fieldPath }}{{ end }}
{{- end }}
{{- $merged := .own }}
{{- range $variable := .extra }}
{{- $name := $variable.name | required "extraEnv: every variable needs a name" | toString }}
{{- $field := get $podFields $name }}
{{- if not $field }}
{{- $others := list }}
{{- range $merged }}
{{- if ne (toString .name) $name }}{{ $others = append $others . }}{{ end }}
{{- end }}
{{- $merged = append $others $variable }}
{{- else if ne $field (dig "fieldRef" "fieldPath" "" (default dict $variable.valueFrom)) }}
{{- fail (printf "extraEnv: the chart sets %s to the pod's %s, and depends on that value: use another name" $name $field) }}
{{- end }}
{{- end }}
{{- toYaml $merged }}
{{- end }}
