{{- $name := include "rollcall.name" . }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "rollcall.metadata" (dict "root" . "name" $name) | nindent 2 }}
data:
  rollcall.toml: |
    {{- include "rollcall.toml" . | nindent 4 }}
{{- with include "rollcall.secrets" . | fromJson }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "rollcall.metadata" (dict "root" $ "name" (print $name "-config")) | nindent 2 }}
data:
  {{- range $variable, $value := . }}
  {{ $variable }}: {{ $value | b64enc }}
  {{- end }}
{{- end }}
