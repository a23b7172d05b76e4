{{- define "mast.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{ .Values.fullnameOverride }}
{{- else if has "mast" (splitList "-" .Release.Name) -}}
{{ .Release.Name }}
{{- else -}}
{{ .Release.Name }}-mast
{{- end -}}
{{- end }}

{{/* The role of the pods that serve clients. */}}
{{- define "mast.clientRole" -}}
{{ include "mast.roles" . | splitList " " | last }}
{{- end }}

{{/* The roles that have pods, separated by spaces. The last one serves clients. */}}
{{- define "mast.roles" -}}
{{- if ne .Values.mode "cluster" -}}
  standalone
{{- else if eq (include "mast.hasEdges" .) "true" -}}
  core edge
{{- else -}}
  core
{{- end -}}
{{- end }}

{{/* Name of a role's workload and ConfigMap. Takes root and role. */}}
{{- define "mast.workload" -}}
{{ include "mast.fullname" .root }}{{ if ne .role "standalone" }}-{{ .role }}{{ end }}
{{- end }}

{{- define "mast.clusterSecret" -}}
{{ .Values.cluster.secretName | default (printf "%s-cluster" (include "mast.fullname" .)) }}
{{- end }}

{{/* Takes root and, optionally, role. */}}
{{- define "mast.selector" -}}
app.kubernetes.io/name: mast
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
{{- with .role }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{/* Object metadata. Takes root, name and, optionally, role. */}}
{{- define "mast.metadata" -}}
name: {{ .name }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "mast.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .root.Release.Service }}
  helm.sh/chart: {{ printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_" }}
{{- end }}
