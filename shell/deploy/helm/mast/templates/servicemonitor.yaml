{{- $monitor := .Values.metrics.serviceMonitor }}
{{- if $monitor.enabled }}
{{- $metadata := include "mast.metadata" (dict "root" . "name" (include "mast.fullname" .)) | fromYaml }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- mergeOverwrite $metadata (dict "labels" ($monitor.labels | default dict)) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "mast.selector" (dict "root" . "role" "metrics") | nindent 6 }}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ $monitor.interval }}
      {{- if .Values.admin.tlsSecretName }}
      scheme: https
      tlsConfig:
        {{- toYaml $monitor.tlsConfig | nindent 8 }}
      {{- end }}
      {{- with .Values.metrics.tokenSecretName }}
      authorization:
        credentials: {name: {{ quote . }}, key: token}
      {{- end }}
      # The dashboard and the alert rules expect one job per deployment, named mast or mast/<anything>.
      relabelings:
        - action: replace
          targetLabel: job
          replacement: mast/{{ .Release.Namespace }}/{{ .Release.Name }}
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
{{- end }}
