{{- $annotations := include "rollcall.hook" (dict "on" "test" "weight" 0) | fromYaml }}
{{- /* The pod stays until the next test, because Helm 3 would delete it before `helm test --logs` reads its log. */}}
{{- $_ := set $annotations "helm.sh/hook-delete-policy" "before-hook-creation" }}
{{- $args := list "ctl" "wait" "--nodes" (toString .Values.replicaCount) }}
{{- $pod := include "rollcall.jobPod" (dict "root" . "cluster" true "args" $args) | fromYaml }}
apiVersion: v1
kind: Pod
metadata: {{- include "rollcall.metadata" (dict "root" . "name" (print (include "rollcall.name" .) "-test") "labels" $pod.metadata.labels "annotations" (merge $annotations (default dict $pod.metadata.annotations))) | nindent 2 }}
spec: {{- toYaml $pod.spec | nindent 2 }}
