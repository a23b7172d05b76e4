{{/*
"true" if a cluster has separate edge pods. Otherwise its core pods serve the clients.

`auto` keeps the installed layout. `helm template` cannot see that, so it must recognize values that were written for
earlier charts, which always had separate edges: those need cluster.secretName, and may change `edge`.
*/}}
{{- define "mast.hasEdges" -}}
{{- $setting := dig "enabled" "auto" .Values.edge | toString -}}
{{- if ne .Values.mode "cluster" -}}
  false
{{- else if ne $setting "auto" -}}
  {{- $setting -}}
{{- else -}}
  {{- with include "mast.installedCores" . | fromJson -}}
    {{- dig "metadata" "annotations" "mast/separate-edges" "true" . -}}
  {{- else -}}
    {{- or (ne .Values.cluster.secretName "") (eq (include "mast.edgeIsCustomized" .) "true") -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* "true" if `edge` differs from values.yaml, which a template cannot read. */}}
{{- define "mast.edgeIsCustomized" -}}
{{- $resources := dict "requests" (dict "cpu" "500m" "memory" "1Gi") "limits" (dict "memory" "1Gi") -}}
{{- $defaults := dict "kind" "auto" "replicas" "auto" "antiAffinity" "preferred" "minReadySeconds" 10
  "disruptionBudget" true "resources" $resources -}}
{{- ne (omit .Values.edge "enabled" | toJson) (toJson $defaults) -}}
{{- end }}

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
