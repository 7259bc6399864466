{{- if include "rollcall.hasDisruptionBudget" . }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "rollcall.metadata" (dict "root" . "name" (include "rollcall.name" .)) | nindent 2 }}
spec:
  maxUnavailable: {{ include "rollcall.maxUnavailable" . }}
  selector:
    matchLabels: {{- include "rollcall.podSelector" . | nindent 6 }}
{{- end }}
