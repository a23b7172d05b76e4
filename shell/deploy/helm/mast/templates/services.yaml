{{- $fullname := include "mast.fullname" . }}
{{- $brokers := include "mast.selector" (dict "root" . "role" (include "mast.clientRole" .)) }}
apiVersion: v1
kind: Service
metadata:
  {{- include "mast.metadata" (dict "root" . "name" $fullname "role" "mqtt") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- $brokers | nindent 4 }}
  ports:
    {{- range $name, $listener := .Values.listeners }}
    {{- if $listener.enabled }}
    - {name: {{ $name }}, port: {{ $listener.servicePort | default $listener.port | int }}, targetPort: {{ $name }}}
    {{- end }}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "mast.metadata" (dict "root" . "name" (printf "%s-admin" $fullname) "role" "admin") | nindent 2 }}
spec:
  selector:
    {{- $brokers | nindent 4 }}
  ports:
    - {name: admin, port: {{ int .Values.admin.port }}, targetPort: admin}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "mast.metadata" (dict "root" . "name" (printf "%s-metrics" $fullname) "role" "metrics") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "mast.selector" (dict "root" .) | nindent 4 }}
  ports:
    - {name: admin, port: {{ int .Values.admin.port }}, targetPort: admin}
{{- if eq .Values.mode "cluster" }}
{{- $context := dict "root" . "role" "core" }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "mast.metadata" (set $context "name" (include "mast.workload" $context)) | nindent 2 }}
spec:
  clusterIP: None
  # Core nodes must resolve each other to become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "mast.selector" $context | nindent 4 }}
  ports:
    - {name: route, port: {{ int .Values.cluster.routePort }}, targetPort: route}
    - {name: leaf, port: {{ int .Values.cluster.leafPort }}, targetPort: leaf}
{{- end }}
{{- if eq (include "mast.hasEdges" .) "true" }}
{{- $edge := dict "root" . "role" "edge" }}
---
# Names each edge for a load balancer, which checks readiness itself.
apiVersion: v1
kind: Service
metadata:
  {{- include "mast.metadata" (set $edge "name" (include "mast.workload" $edge)) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- $brokers | nindent 4 }}
  ports:
    {{- range $name, $listener := .Values.listeners }}
    {{- if $listener.enabled }}
    - {name: {{ $name }}, port: {{ int $listener.port }}, targetPort: {{ $name }}}
    {{- end }}
    {{- end }}
{{- end }}
