{{- range $role := include "mast.roles" . | splitList " " }}
{{- $context := dict "root" $ "role" $role }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "mast.metadata" (set $context "name" (include "mast.workload" $context)) | nindent 2 }}
data:
  mast.toml: |
    {{- include "mast.config" $context | nindent 4 }}
{{- end }}
