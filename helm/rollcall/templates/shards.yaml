{{- /*
The Job that applies `config.cluster.shards` and `config.cluster.replicas` to a cluster that has formed.

It runs if an upgrade changes them, so that other upgrades keep what `rollcall ctl shards set` has set. Without a cluster to look at
(`helm template`, Argo CD), it applies whichever of them is set. A Job that has failed stays, and makes later upgrades try again.
*/}}
{{- $name := print (include "rollcall.name" .) "-shards" }}
{{- $found := lookup "v1" "ConfigMap" .Release.Namespace (include "rollcall.name" .) | default dict }}
{{- $failedArgs := list }}
{{- if $found }}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items }}
{{- if hasPrefix (print $name "-") .metadata.name }}{{ $failedArgs = concat $failedArgs (first .spec.template.spec.containers).args }}{{ end }}
{{- end }}
{{- end }}
{{- $options := list }}
{{- range $setting := list (dict "key" "shards" "option" "--count" "default" "auto") (dict "key" "replicas" "option" "--replicas" "default" "3") }}
{{- $given := dig "cluster" $setting.key "" $.Values.config }}
{{- $value := default $setting.default $given | toString }}
{{- $line := regexFind (printf "(?m)^cluster\\.%s = .*$" $setting.key) (dig "data" "rollcall.toml" "" $found) }}
{{- $before := regexFind "[0-9]+" $line | default $setting.default }}
{{- if or (ne $value $before) (has $setting.option $failedArgs) (and $given (not $found)) }}
{{- $options = concat $options (list $setting.option $value) }}
{{- end }}
{{- end }}
{{- if $options }}
{{- $args := concat (list "ctl" "shards" "set" "--no-wait" "--wait-for-nodes" (toString .Values.replicaCount)) $options }}
{{ include "rollcall.hookJob" (dict "root" . "name" $name "hook" "post-upgrade" "weight" 0 "seconds" 900 "cluster" true "keepsFailure" true "args" $args) }}
{{- end }}
