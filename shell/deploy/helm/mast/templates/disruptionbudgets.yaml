{{- range $role := include "mast.roles" . | splitList " " }}
{{- if and (eq $.Values.mode "cluster") (get $.Values $role).disruptionBudget }}
{{- $context := dict "root" $ "role" $role }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "mast.metadata" (set $context "name" (include "mast.workload" $context)) | nindent 2 }}
spec:
  maxUnavailable: 1
  {{- if eq $role "edge" }}
  # An edge stores nothing, so one that is not ready need not block maintenance.
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector:
    matchLabels:
      {{- include "mast.selector" $context | nindent 6 }}
{{- end }}
{{- end }}
