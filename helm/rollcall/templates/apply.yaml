{{- /* The Job that applies `apply.document`. The document is in a Secret, because it may have password hashes. */}}
{{- with dig "document" "" (.Values.apply | default dict) }}
{{- $name := print (include "rollcall.name" $) "-apply" }}
{{- $text := ternary . (toPrettyJson .) (kindIs "string" .) }}
apiVersion: v1
kind: Secret
metadata: {{- include "rollcall.metadata" (dict "root" $ "name" $name) | nindent 2 }}
data:
  document: {{ b64enc $text }}
---
{{- $args := list "ctl" "apply" "--file=/apply/document" "--owner=helm" "--retry-for=10m" }}
{{- if $.Values.apply.prune }}{{ $args = append $args "--prune" }}{{ end }}
{{- if $.Values.apply.force }}{{ $args = append $args "--force" }}{{ end }}
{{- /* Gives the Job a new name for each document. The hash is slow, so that secrets cannot be brute-forced from it. */}}
{{- $checksum := derivePassword 1 "maximum" (sha256sum $text) "rollcall" "document" | sha256sum }}
{{- $job := dict "root" $ "name" $name "hook" "post-install,post-upgrade,post-rollback" "weight" 1 "seconds" 900 "retries" 1 "cluster" true "args" $args
  "env" (list (dict "name" "DOCUMENT_CHECKSUM" "value" $checksum))
  "volumes" (list (dict "name" "document" "secret" (dict "secretName" $name)))
  "mounts" (list (dict "name" "document" "mountPath" "/apply" "readOnly" true)) }}
{{- with $.Values.apply.secretName }}{{ $_ := set $job "envFrom" (list (dict "secretRef" (dict "name" .))) }}{{ end }}
{{ include "rollcall.hookJob" $job }}
{{- end }}
