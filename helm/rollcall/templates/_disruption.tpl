{{/* Not empty if the release has a disruption budget. A single pod has none: it has to stop whenever its machine does. */}}
{{- define "rollcall.hasDisruptionBudget" -}}
{{- if and .Values.podDisruptionBudget.enabled (gt (int .Values.replicaCount) 1) }}yes{{ end }}
{{- end }}

{{/* How many pods may be missing, whichever they are, while the roster and every shard keep their majority. */}}
{{- define "rollcall.toleratedFailures" -}}
{{- $members := int .Values.replicaCount }}
{{- range $key, $default := dict "replicas" 3 "voters" 5 }}
{{- $size := dig "cluster" $key "" $.Values.config | default $default }}
{{- range $.Values.extraEnv }}
{{- if and (eq .name (print "ROLLCALL__CLUSTER__" (upper $key))) .value }}{{ $size = .value }}{{ end }}
{{- end }}
{{- $members = min $members (int $size) }}
{{- end }}
{{- div (sub $members 1) 2 }}
{{- end }}

{{/* `podDisruptionBudget.maxUnavailable` in pods, or empty. Kubernetes rounds a percentage up. */}}
{{- define "rollcall.requestedUnavailable" -}}
{{- $requested := .Values.podDisruptionBudget.maxUnavailable }}
{{- if kindIs "string" $requested }}{{ div (add (mul (trimSuffix "%" $requested | atoi) .Values.replicaCount) 99) 100 }}
{{- else if not (kindIs "invalid" $requested) }}{{ int $requested }}
{{- end }}
{{- end }}

{{/*
The budget's `maxUnavailable`. Too high a value is lowered instead of refused, so that a release which has one can be upgraded.

An upgrade does not raise it above 1 by itself, because the new values may overstate the groups: further replicas are copied after the
upgrade, and added pods are ready before they have theirs.
*/}}
{{- define "rollcall.maxUnavailable" -}}
{{- $allowed := include "rollcall.toleratedFailures" . | int }}
{{- $requested := include "rollcall.requestedUnavailable" . }}
{{- if $requested }}
{{- $allowed = min $allowed (int $requested) }}
{{- else if .Release.IsUpgrade }}
{{- $found := lookup "policy/v1" "PodDisruptionBudget" .Release.Namespace (include "rollcall.name" .) | default dict }}
{{- $allowed = min $allowed (max 1 (dig "spec" "maxUnavailable" 0 $found | int)) }}
{{- end }}
{{- $allowed }}
{{- end }}
