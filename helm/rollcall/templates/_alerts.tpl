{{/* `metrics.serviceMonitor.interval` in seconds, rounded up. Without one, the Prometheus Operator's default. */}}
{{- define "rollcall.scrapeSeconds" -}}
{{- $interval := (default dict .Values.metrics.serviceMonitor).interval | default "30s" }}
{{- div (add (include "rollcall.milliseconds" $interval) 999) 1000 }}
{{- end }}

{{/*
The chart's `node.exit_delay` in seconds, or empty if the values set it: long enough for a scrape of a failed node.

It is the same for all intervals up to the Prometheus Operator's default of 30 s, so changing between those restarts no pod. It does
not follow intervals above five minutes, after which Prometheus takes every sample as outdated.
*/}}
{{- define "rollcall.exitDelaySeconds" -}}
{{- $isSet := dig "node" "exit_delay" "" .Values.config }}
{{- range .Values.extraEnv }}
{{- if eq .name "ROLLCALL__NODE__EXIT_DELAY" }}{{ $isSet = true }}{{ end }}
{{- end }}
{{- if not $isSet }}{{ include "rollcall.scrapeSeconds" . | max 30 | min 300 | add 10 }}{{ end }}
{{- end }}

{{/* The settings of the liveness probe. A failed node fails it, so by default the kubelet waits for the end of the exit delay. */}}
{{- define "rollcall.livenessSettings" -}}
{{- $probe := deepCopy (default dict .Values.probes.liveness) }}
{{- if not $probe.failureThreshold }}
{{- $delay := include "rollcall.exitDelaySeconds" . | int }}
{{- /* N failures span N - 1 periods. */}}
{{- $failures := divf $delay (default 10 $probe.periodSeconds) | ceil | int | add1 }}
{{- $_ := set $probe "failureThreshold" (max 6 $failures) }}
{{- end }}
{{- toYaml $probe }}
{{- end }}

{{/* `true` if the relabeling `.rule` can change or remove the label `.label`, given the chart's `.values`. */}}
{{- define "rollcall.changesLabel" -}}
{{- $action := default "replace" .rule.action | lower }}
{{- if has $action (list "labeldrop" "labelkeep") }}
{{- if eq (regexMatch (printf "^(?:%s)$" (default ".*" .rule.regex)) .label) (eq $action "labeldrop") }}true{{ end }}
{{- else if eq $action "labelmap" }}
{{- /* It usually copies the labels of the pod or the Service under their own names. */}}
{{- if or (eq (default "" .rule.replacement) .label) (hasKey (default dict .values.podLabels) .label) (hasKey (default dict .values.commonLabels) .label) }}true{{ end }}
{{- else if and (eq (default "" .rule.targetLabel) .label) (not (has $action (list "keep" "drop" "keepequal" "dropequal"))) }}true
{{- end }}
{{- end }}

{{/* The labels whose values are known for all series of this release, as JSON. A relabeling may change them, or make them unknown. */}}
{{- define "rollcall.targetLabels" -}}
{{- $monitor := default dict .Values.metrics.serviceMonitor }}
{{- $labels := dict }}
{{- if $monitor.enabled }}
{{- $service := print (include "rollcall.name" .) "-http" }}
{{- $sources := dict "__meta_kubernetes_namespace" .Release.Namespace "__meta_kubernetes_service_name" $service }}
{{- $labels = dict "namespace" .Release.Namespace "job" $service }}
{{- range $label := list "namespace" "job" }}
{{- range $rule := $monitor.relabelings }}
{{- if include "rollcall.changesLabel" (dict "values" $.Values "rule" $rule "label" $label) }}
{{- $value := "" }}
{{- if and (eq (default "replace" $rule.action | lower) "replace") (not $rule.regex) }}
{{- if and (not $rule.sourceLabels) (not (contains "$" (default "" $rule.replacement))) }}{{ $value = $rule.replacement }}
{{- else if not $rule.replacement }}{{ $value = get $sources (join "," $rule.sourceLabels) }}
{{- end }}
{{- end }}
{{- if $value }}{{ $_ := set $labels $label $value }}{{ else }}{{ $_ := unset $labels $label }}{{ end }}
{{- end }}
{{- end }}
{{- /* These do not apply to `up`, so no value fits all series. */}}
{{- range $rule := $monitor.metricRelabelings }}
{{- if include "rollcall.changesLabel" (dict "values" $.Values "rule" $rule "label" $label) }}{{ $_ := unset $labels $label }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson (merge (deepCopy (default dict .Values.metrics.rules.targetLabels)) $labels) }}
{{- end }}

{{/*
The PromQL matchers for this release's series, as a JSON object by label.

If the job is not the chart's own, the release is recognized by the labels that Kubernetes discovery usually adds. A series without
them matches too, because judging another cluster is less harmful than judging none.
*/}}
{{- define "rollcall.seriesMatchers" -}}
{{- $name := include "rollcall.name" . }}
{{- $monitor := default dict .Values.metrics.serviceMonitor }}
{{- $labels := include "rollcall.targetLabels" . | fromJson }}
{{- $matchers := dict }}
{{- if not .Values.metrics.rules.targetLabels }}
{{- if ne (get $labels "job") (print $name "-http") }}
{{- $_ := set $matchers "pod" (printf "pod=~%q" (print (regexQuoteMeta $name) "-[0-9]+|")) }}
{{- end }}
{{- if $monitor.enabled }}
{{- range $rule := concat (default list $monitor.relabelings) (default list $monitor.metricRelabelings) }}
{{- if include "rollcall.changesLabel" (dict "values" $.Values "rule" $rule "label" "pod") }}{{ $_ := unset $matchers "pod" }}{{ end }}
{{- end }}
{{- else }}
{{- $_ := set $matchers "namespace" (printf "namespace=~\"%s|\"" .Release.Namespace) }}
{{- end }}
{{- end }}
{{- range $label, $value := $labels }}{{ $_ := set $matchers $label (printf "%s=%q" $label $value) }}{{ end }}
{{- toJson $matchers }}
{{- end }}

{{/* Adds `.matchers` to each selector in `.expr` whose metric matches the regular expression `.metrics`. */}}
{{- define "rollcall.addMatchers" -}}
{{- $matchers := values .matchers | sortAlpha | join "," }}
{{- if $matchers }}
{{- $expr := regexReplaceAll (printf `\b(%s)\b([^{:]|$)` .metrics) .expr "${1}{}${2}" }}
{{- $expr = regexReplaceAll (printf `\b(%s)\{` .metrics) $expr "${1}{MATCHERS," }}
{{- $expr | replace "{MATCHERS,}" "{MATCHERS}" | replace "{MATCHERS" (print "{" $matchers) }}
{{- else }}{{ .expr }}
{{- end }}
{{- end }}

{{/* Returns the expression of `.rule`, limited to the series with these `.matchers`, which are those of rollcall.seriesMatchers. */}}
{{- define "rollcall.limitToRelease" -}}
{{- $expr := .rule.expr }}
{{- $targetMatchers := .matchers }}
{{- /* Recorded series keep only the namespace and the job of their targets. Without a job, the release's nodes identify them. */}}
{{- if and (not .matchers.job) (contains "rollcall:" $expr) }}
{{- if eq (default "" .rule.alert) "RollcallNoTargets" }}
{{- /* There may be no nodes. A neighbour's expected nodes are read too then, so its targets must count as found. */}}
{{- $targetMatchers = omit .matchers "pod" }}
{{- else }}
{{- $expr = printf "(\n%s\n) and on (namespace, job) last_over_time(rollcall_build_info[1d])" (trim $expr) }}
{{- end }}
{{- end }}
{{- $expr = include "rollcall.addMatchers" (dict "expr" $expr "metrics" `rollcall_\w+|process_\w+` "matchers" .matchers) }}
{{- $expr = include "rollcall.addMatchers" (dict "expr" $expr "metrics" "up" "matchers" $targetMatchers) }}
{{- include "rollcall.addMatchers" (dict "expr" $expr "metrics" `rollcall(?::\w+)+|ALERTS` "matchers" (pick .matchers "namespace" "job")) }}
{{- end }}

{{/* files/alerts.yaml, with the ranges and waits that are too short for the scrape interval made longer. */}}
{{- define "rollcall.rulesForInterval" -}}
{{- $rules := .Files.Get "files/alerts.yaml" }}
{{- $interval := include "rollcall.scrapeSeconds" . | int }}
{{- /* A range always holds two samples. Those under five minutes need none: see RollcallMemoryLow. */}}
{{- $minRange := div (mul $interval 5) 2 }}
{{- range $range := regexFindAll `\[\d+m\]` $rules -1 | uniq }}
{{- $seconds := trimAll "[m]" $range | atoi | mul 60 }}
{{- if and (ge $seconds 300) (lt $seconds $minRange) }}
{{- /* The thresholds are for the original range. */}}
{{- $change := printf `\b((?:increase|delta)\([^()]*)%s\)` (regexQuoteMeta $range) }}
{{- $rules = regexReplaceAll $change $rules (printf "${1}%s) * %d / %d" $range $seconds $minRange) }}
{{- $rules = replace $range (printf "[%ds]" $minRange) $rules }}
{{- end }}
{{- end }}
{{- /* An alert with `for` must not fire on a single sample, such as one taken during an election. */}}
{{- $minWait := add $interval 30 }}
{{- range $wait := regexFindAll `for: \d+m` $rules -1 | uniq }}
{{- if lt (regexFind `\d+` $wait | atoi | mul 60) $minWait }}{{ $rules = replace $wait (printf "for: %ds" $minWait) $rules }}{{ end }}
{{- end }}
{{- $rules }}
{{- end }}

{{/* The `spec` of the PrometheusRule. The file is no Helm template: its braces are for Prometheus. */}}
{{- define "rollcall.ruleGroups" -}}
{{- $settings := .Values.metrics.rules }}
{{- $page := "/docs/runbooks" }}
{{- $local := print "http://127.0.0.1:8080" $page }}
{{- $public := dig "http" "url" "" .Values.config }}
{{- $runbooks := $settings.runbookUrl | default (ternary (print (trimSuffix "/" $public) $page) $local (ne $public "")) }}
{{- $text := include "rollcall.rulesForInterval" . | replace $local $runbooks }}
{{- with $settings.groupOffline }}
{{- $text = regexReplaceAll `\S+ # ratio` $text (printf "%v # ratio" .ratio) }}
{{- $text = regexReplaceAll `\S+( # minClients\s+for:) \S+` $text (printf "%d${1} %s" (int .minClients) .for) }}
{{- end }}
{{- $groups := (fromYaml $text).groups | required "metrics.rules: the rules are not valid YAML with these values" }}
{{- $matchers := include "rollcall.seriesMatchers" . | fromJson }}
{{- range $group := $groups }}
{{- range $rule := $group.rules }}
{{- $_ := set $rule "expr" (include "rollcall.limitToRelease" (dict "rule" $rule "matchers" $matchers)) }}
{{- end }}
{{- end }}
{{- $labels := pick (include "rollcall.targetLabels" . | fromJson) "namespace" "job" }}
{{- /* With other labels than the targets', this would report them as missing. */}}
{{- if eq (len $labels) 2 }}
{{- $expected := dict "record" "rollcall:expected_nodes" "expr" (printf "vector(%d)" (int .Values.replicaCount)) "labels" $labels }}
{{- $groups = append $groups (dict "name" "rollcall-nodes" "rules" (list $expected)) }}
{{- end }}
{{- toYaml (dict "groups" $groups) }}
{{- end }}
