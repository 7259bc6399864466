{{/* Renders a nested map as TOML lines of the form `section.key = value`. */}}
{{- define "rollcall.lines" -}}
{{- range $key, $value := .values }}
{{- $name := printf "%s%s" $.prefix $key }}
{{- if kindIs "map" $value }}
{{- include "rollcall.lines" (dict "prefix" (printf "%s." $name) "values" $value) }}
{{- else if kindIs "float64" $value }}
{{ $name }} = {{ printf "%.0f" $value }}
{{- else if not (kindIs "invalid" $value) }}
{{ $name }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The configuration that all pods share, including secrets. What differs between pods is in their environment. */}}
{{- define "rollcall.configuration" -}}
{{- $listeners := dict }}
{{- range $name, $listener := include "rollcall.listeners" . | fromJson }}
{{- $tls := dict }}
{{- if has $listener.type (list "tls" "wss") }}
{{- $tls = dict "cert" "/etc/rollcall/listeners/tls.crt" "key" "/etc/rollcall/listeners/tls.key" }}
{{- $asks := ne (dig "tls" "client_auth" "none" $listener) "none" }}
{{- if and $.Values.tls.clients.secretName $asks }}{{ $_ := set $tls "client_ca" "/etc/rollcall/clients/ca.crt" }}{{ end }}
{{- end }}
{{- $bind := printf "%s:%d" $.Values.bindAddress (int $listener.port) }}
{{- $own := dict "bind" $bind "tls" (merge $tls (default dict $listener.tls)) }}
{{- $_ := set $listeners $name (merge $own (omit $listener "enabled" "port" "hostPort" "tls")) }}
{{- end }}
{{- $cluster := dict "rpc_bind" (printf "%s:7400" .Values.bindAddress) }}
{{- if eq .Values.tls.nodes.source "off" }}
{{- $_ := set $cluster "plaintext" true }}
{{- else }}
{{- $folder := "/etc/rollcall/nodes" }}
{{- $files := dict "ca" (print $folder "/ca.crt") "cert" (print $folder "/tls.crt") "key" (print $folder "/tls.key") }}
{{- $_ := set $cluster "tls" $files }}
{{- end }}
{{- $http := dict "bind" (printf "%s:%d" .Values.bindAddress (int .Values.http.port)) }}
{{- if not .Values.http.token.enabled }}{{ $_ := set $http "allow_unauthenticated" true }}{{ end }}
{{- $devices := dict }}
{{- if .Values.deviceHttp.enabled }}
{{- $files := dict "cert" "/etc/rollcall/listeners/tls.crt" "key" "/etc/rollcall/listeners/tls.key" }}
{{- $devices = dict "bind" (printf "%s:%d" .Values.bindAddress (int .Values.deviceHttp.port)) "tls" $files }}
{{- end }}
{{- $access := dict }}
{{- range $kind, $file := .Values.accessFiles }}
{{- if or $file.secretName $file.configMapName }}{{ $_ := set $access (print $kind "_file") (print "/etc/rollcall/access/" $kind) }}{{ end }}
{{- end }}
{{- $own := dict
  "access" $access
  "device_http" $devices
  "node" (dict "data_dir" "/var/lib/rollcall")
  "http" $http
  "cluster" $cluster
  "listeners" $listeners }}
{{- $config := deepCopy .Values.config }}
{{- $_ := set $config "drain" (merge (default dict $config.drain) (dict "timeout" (printf "%ds" (include "rollcall.drainSeconds" . | int)))) }}
{{- with include "rollcall.exitDelaySeconds" . }}
{{- $_ := set $config "node" (merge (dict "exit_delay" (print . "s")) (default dict $config.node)) }}
{{- end }}
{{- /* `auto` is the default. */}}
{{- if eq (dig "cluster" "shards" "" $config | toString) "auto" }}{{ $_ := unset $config.cluster "shards" }}{{ end }}
{{- with include "rollcall.messageMemory" . }}
{{- $_ := set $config "inbox" (merge (default dict $config.inbox) (dict "max_memory" .)) }}
{{- end }}
{{- if eq (include "rollcall.isClosed" .) "true" }}
{{- $_ := set $config "access" (merge (dict "anonymous" false) (default dict $config.access)) }}
{{- end }}
{{- include "rollcall.lines" (dict "prefix" "" "values" (merge $own $config)) | trim }}
{{- end }}

{{/* The key of a TOML line, with NAME in place of the name of a listener or a bridge. */}}
{{- define "rollcall.keyOf" -}}
{{- regexReplaceAll "^(listeners|bridges)\\.[^.]+" (first (splitList " = " .)) "${1}.NAME" }}
{{- end }}

{{/* The secrets in the configuration, as a JSON object of environment variables. */}}
{{- define "rollcall.secrets" -}}
{{- $secrets := dict }}
{{- range $line := splitList "\n" (include "rollcall.configuration" .) }}
{{- $parts := splitn " = " 2 $line }}
{{- if has (include "rollcall.keyOf" $line) ($.Files.Lines "files/secret-keys") }}
{{- $_ := set $secrets (printf "ROLLCALL__%s" ($parts._0 | upper | replace "." "__")) (printf "[%s]" $parts._1 | fromJsonArray | first) }}
{{- end }}
{{- end }}
{{- toJson $secrets }}
{{- end }}

{{/* The configuration without its secrets. */}}
{{- define "rollcall.toml" -}}
{{- $lines := list }}
{{- range $line := splitList "\n" (include "rollcall.configuration" .) }}
{{- if not (has (include "rollcall.keyOf" $line) ($.Files.Lines "files/secret-keys")) }}{{ $lines = append $lines $line }}{{ end }}
{{- end }}
{{- $lines | join "\n" }}
{{- end }}

{{/*
The drain timeout: `config.drain.timeout`, or else the rest of the grace period, or else the time to disconnect a node's maximum of
clients at `drain.rate`. Clients are disconnected within the first four fifths of the timeout.
*/}}
{{- define "rollcall.drainSeconds" -}}
{{- $drain := default dict .Values.config.drain }}
{{- if $drain.timeout }}{{ max 1 (div (add (include "rollcall.milliseconds" $drain.timeout) 999) 1000) }}
{{- else if .Values.terminationGracePeriodSeconds }}
{{- max 1 (sub .Values.terminationGracePeriodSeconds (add .Values.preStopSeconds (include "rollcall.closingSeconds" .))) }}
{{- else }}
{{- $limits := default dict .Values.config.limits }}
{{- $clients := list }}
{{- $unlimited := list "" "<nil>" "unlimited" }}
{{- range list $limits.max_connections_per_node $limits.max_connections }}
{{- if not (has (toString .) $unlimited) }}{{ $clients = append $clients (int64 .) }}{{ end }}
{{- end }}
{{- $ofListeners := 0 }}
{{- $isLimited := true }}
{{- range include "rollcall.listeners" . | fromJson }}
{{- if has (toString .max_connections) $unlimited }}{{ $isLimited = false }}{{ else }}{{ $ofListeners = add $ofListeners .max_connections }}{{ end }}
{{- end }}
{{- if $isLimited }}{{ $clients = append $clients $ofListeners }}{{ end }}
{{- $clients = $clients | default (list 0) }}
{{- $fewest := first $clients }}
{{- range $clients }}{{ $fewest = min $fewest . }}{{ end }}
{{- $rate := hasKey $drain "rate" | ternary $drain.rate 1000 | int64 }}
{{- $needed := 0 }}
{{- if $rate }}{{ $needed = div (add (mul $fewest 5) (mul $rate 4) -1) (mul $rate 4) }}{{ end }}
{{- /* The program allows an hour. */}}
{{- min 3600 (max 30 $needed) }}
{{- end }}
{{- end }}

{{/* The time that a drained node needs to leave its Raft groups and to close its storage. */}}
{{- define "rollcall.closingSeconds" -}}15{{- end }}

{{/* The maximum time that a pod needs to stop. */}}
{{- define "rollcall.stopSeconds" -}}
{{ add .Values.preStopSeconds (include "rollcall.drainSeconds" .) (include "rollcall.closingSeconds" .) }}
{{- end }}

{{- define "rollcall.gracePeriodSeconds" -}}
{{ .Values.terminationGracePeriodSeconds | default (include "rollcall.stopSeconds" .) }}
{{- end }}

{{/* `inbox.max_memory`: a quarter of the memory limit, or empty if the broker's default fits. */}}
{{- define "rollcall.messageMemory" -}}
{{- $limit := dig "limits" "memory" "" .Values.resources | toString }}
{{- $unit := regexFind "[A-Za-z]*$" $limit }}
{{- $bytes := get (dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824) $unit }}
{{- if and $limit $bytes }}
{{- $quarter := divf (mulf (trimSuffix $unit $limit | float64) $bytes) 4194304 | floor | int }}
{{- if lt $quarter 256 }}{{ max 1 $quarter }}MiB{{ end }}
{{- end }}
{{- end }}

{{/* Whether the chart disables anonymous access by default. A release that was installed before that default existed is left unchanged. */}}
{{- define "rollcall.isClosed" -}}
{{- $found := lookup "v1" "ConfigMap" .Release.Namespace (include "rollcall.name" .) | default dict }}
{{- $before := dig "data" "rollcall.toml" "" $found }}
{{- $isSaid := hasKey (default dict .Values.config.access) "anonymous" }}
{{- and (not $isSaid) (or (not $before) (contains "access.anonymous" $before)) }}
{{- end }}

{{/* A checksum of exactly those values whose change needs a restart of the pods. */}}
{{- define "rollcall.restartChecksum" -}}
{{- $live := .Files.Lines "files/live-keys" }}
{{- /* A Job applies these. */}}
{{- $live = concat $live (list "cluster.shards" "cluster.replicas") }}
{{- $lasting := list }}
{{- range $line := splitList "\n" (include "rollcall.toml" .) }}
{{- if not (has (include "rollcall.keyOf" $line) $live) }}{{ $lasting = append $lasting $line }}{{ end }}
{{- end }}
{{- with include "rollcall.secrets" . }}
{{- /* A slow hash, so that secrets cannot be brute-forced from the readable checksum. */}}
{{- if ne . "{}" }}{{ $lasting = append $lasting (derivePassword 1 "maximum" (sha256sum .) "rollcall" "secrets") }}{{ end }}
{{- end }}
{{- $lasting | join "\n" | sha256sum }}
{{- end }}
