{{/*
The kind of the edges' workload. `auto` keeps the installed kind, because changing it replaces all edges at once.
`helm template` cannot see what is installed, so the fallback must remain the Deployment of earlier charts.
*/}}
{{- define "mast.edgeKind" -}}
{{- $name := include "mast.workload" (dict "root" . "role" "edge") -}}
{{- $kind := .Values.edge.kind | default "auto" -}}
{{- if ne $kind "auto" -}}
  {{- $kind -}}
{{- else if include "mast.installedWorkload" (dict "root" . "kind" "Deployment" "name" $name) | fromJson -}}
  Deployment
{{- else if include "mast.installedWorkload" (dict "root" . "kind" "StatefulSet" "name" $name) | fromJson -}}
  StatefulSet
{{- else -}}
  Deployment
{{- end -}}
{{- end }}
