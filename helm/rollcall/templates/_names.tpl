{{/* Helm's `--reuse-values` leaves out the defaults that a new chart brings. To be included before them. */}}
{{- define "rollcall.hasDefaults" -}}
{{- if not .Values.jobs }}
{{- fail "the defaults of this chart are missing: in `helm upgrade`, use --reset-then-reuse-values in place of --reuse-values" }}
{{- end }}
{{- end }}

{{- define "rollcall.name" -}}
{{- include "rollcall.hasDefaults" . }}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride | trunc 40 | trimSuffix "-" }}
{{- else }}
{{- $name := default .Chart.Name .Values.nameOverride }}
{{- ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) | trunc 40 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{- define "rollcall.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride }}
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{/* Makes a version a valid value of a label. */}}
{{- define "rollcall.labelValue" -}}
{{ regexReplaceAll "[^A-Za-z0-9_.-]" . "_" | trunc 63 | trimAll "_.-" }}
{{- end }}

{{- define "rollcall.labels" -}}
{{- $own := dict
  "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | include "rollcall.labelValue")
  "app.kubernetes.io/version" (default "" .Values.image.tag | splitList "@" | first | default .Chart.AppVersion | include "rollcall.labelValue")
  "app.kubernetes.io/managed-by" .Release.Service }}
{{- merge $own (include "rollcall.selector" . | fromYaml) .Values.commonLabels | toYaml }}
{{- end }}

{{/*
An object's metadata: its `name`, and `labels` and `annotations` of its own. The namespace is there for those who apply what
`helm template` prints.
*/}}
{{- define "rollcall.metadata" -}}
name: {{ .name }}
namespace: {{ quote .root.Release.Namespace }}
labels: {{- merge (default dict .labels) (include "rollcall.labels" .root | fromYaml) | toYaml | nindent 2 }}
{{- with merge (default dict .annotations) .root.Values.commonAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* What the nodes' pods are selected by: those of Jobs are none of them. */}}
{{- define "rollcall.podSelector" -}}
{{ include "rollcall.selector" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "rollcall.image" -}}
{{- with .Values.image }}
{{- if .digest }}{{ .repository }}@{{ .digest }}{{ else }}{{ .repository }}:{{ default $.Chart.AppVersion .tag }}{{ end }}
{{- end }}
{{- end }}

{{- define "rollcall.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (ternary (include "rollcall.name" .) "default" .Values.serviceAccount.create) }}
{{- end }}

{{/* The storage class of a claim: empty is the default one, `-` none. */}}
{{- define "rollcall.storageClass" -}}
{{- if eq . "-" }}storageClassName: ""
{{- else if . }}storageClassName: {{ . }}
{{- end }}
{{- end }}

{{/* The domain below which every pod has a name. */}}
{{- define "rollcall.podDomain" -}}
{{ include "rollcall.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "rollcall.serviceName" -}}
{{- if eq .key "mqtt" }}{{ include "rollcall.name" .root }}{{ else }}{{ include "rollcall.name" .root }}-{{ .key }}{{ end }}
{{- end }}

{{- define "rollcall.httpUrl" -}}
http://{{ include "rollcall.name" . }}-http.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ .Values.http.port }}
{{- end }}

{{/* The Secrets that hold certificates and the token, whoever makes them. */}}
{{- define "rollcall.nodesSecret" -}}
{{ .Values.tls.nodes.secretName | default (printf "%s-nodes" (include "rollcall.name" .)) }}
{{- end }}

{{- define "rollcall.listenersSecret" -}}
{{ .Values.tls.listeners.secretName | default (printf "%s-listeners" (include "rollcall.name" .)) }}
{{- end }}

{{- define "rollcall.tokenSecret" -}}
{{ .Values.http.token.secretName | default (printf "%s-http" (include "rollcall.name" .)) }}
{{- end }}

{{/* The key in that Secret of a role's token; empty where there is none. */}}
{{- define "rollcall.tokenKey" -}}
{{- with .root.Values.http.token }}
{{- if .enabled }}{{ get . (print $.role "Key") | default (ternary "" $.role (ne .secretName "")) }}{{ end }}
{{- end }}
{{- end }}

{{/* The enabled listeners, as JSON. */}}
{{- define "rollcall.listeners" -}}
{{- $enabled := dict }}
{{- range $name, $listener := .Values.listeners }}
{{- if and $listener (ne (toString $listener.enabled) "false") }}{{ $_ := set $enabled $name $listener }}{{ end }}
{{- end }}
{{- toJson $enabled }}
{{- end }}

{{/* Not empty where a listener speaks TLS, or devices are served over HTTPS. */}}
{{- define "rollcall.hasTlsListener" -}}
{{- range $listener := include "rollcall.listeners" . | fromJson }}
{{- if has $listener.type (list "tls" "wss") }}yes{{ end }}
{{- end }}
{{- if .Values.deviceHttp.enabled }}yes{{ end }}
{{- end }}

{{/* Not empty where a Job makes Secrets. */}}
{{- define "rollcall.makesSecrets" -}}
{{- if eq .Values.tls.nodes.source "generated" }}yes{{ end }}
{{- if and (eq .Values.tls.listeners.source "generated") (include "rollcall.hasTlsListener" .) }}yes{{ end }}
{{- if and .Values.http.token.enabled (not .Values.http.token.secretName) }}yes{{ end }}
{{- end }}

{{/* Milliseconds of a duration as the configuration has them. */}}
{{- define "rollcall.milliseconds" -}}
{{- $unit := regexFind "[a-z]+$" . }}
{{- mul (trimSuffix $unit . | int64) (get (dict "ms" 1 "s" 1000 "m" 60000 "h" 3600000 "d" 86400000) $unit) }}
{{- end }}

{{/* A token of the HTTP interface, the administrator's if no key is given; there may be none yet. */}}
{{- define "rollcall.tokenEnv" -}}
{{- if .root.Values.http.token.enabled -}}
- name: {{ .name }}
  valueFrom:
    secretKeyRef:
      name: {{ include "rollcall.tokenSecret" .root }}
      key: {{ .key | default .root.Values.http.token.key }}
      optional: {{ .optional }}
{{- end }}
{{- end }}
