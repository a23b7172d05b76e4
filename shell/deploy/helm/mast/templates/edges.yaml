{{- if eq (include "mast.hasEdges" .) "true" }}
{{- $context := dict "root" . "role" "edge" }}
{{- $kind := include "mast.edgeKind" . }}
apiVersion: apps/v1
kind: {{ $kind }}
metadata:
  {{- include "mast.metadata" (set $context "name" (include "mast.workload" $context)) | nindent 2 }}
spec:
  {{- if not (kindIs "invalid" .Values.edge.replicas) }}
  replicas: {{ eq (toString .Values.edge.replicas) "auto" | ternary 2 .Values.edge.replicas | int }}
  {{- end }}
  minReadySeconds: {{ int .Values.edge.minReadySeconds }}
  {{- if eq $kind "StatefulSet" }}
  serviceName: {{ $context.name }}
  podManagementPolicy: Parallel
  {{- else }}
  # A new edge is ready before an old one drains, so that its clients have somewhere to go.
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  {{- end }}
  selector:
    matchLabels:
      {{- include "mast.selector" $context | nindent 6 }}
  template:
    {{- include "mast.pod" $context | nindent 4 }}
{{- end }}
