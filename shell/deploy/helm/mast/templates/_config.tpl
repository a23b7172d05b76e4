{{/*
Renders `table` as TOML below `path`. Helm reads every number as a float and toToml can print it with a fraction,
which mast rejects, so values are written as JSON instead.
*/}}
{{- define "mast.toml" -}}
{{- $tables := dict -}}
{{- range $key, $value := .table -}}
  {{- $name := regexMatch "^[A-Za-z0-9_-]+$" $key | ternary $key (toJson $key) -}}
  {{- if or (kindIs "map" $value) (and (kindIs "slice" $value) $value (kindIs "map" (first $value))) -}}
    {{- $_ := set $tables $name $value -}}
  {{- else if not (kindIs "invalid" $value) -}}
    {{- printf "%s = %s\n" $name (toJson $value) -}}
  {{- end -}}
{{- end -}}
{{- range $name, $value := $tables -}}
  {{- $path := append $.path $name -}}
  {{- if kindIs "map" $value -}}
    {{- printf "\n[%s]\n" (join "." $path) -}}
    {{- include "mast.toml" (dict "path" $path "table" $value) -}}
  {{- else -}}
    {{- range $value -}}
      {{- printf "\n[[%s]]\n" (join "." $path) -}}
      {{- include "mast.toml" (dict "path" $path "table" .) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Fails if `user` sets a key of `chart`, which probes, Services and mounts depend on. */}}
{{- define "mast.rejectOverrides" -}}
{{- range $key, $value := .chart -}}
  {{- if hasKey $.user $key -}}
    {{- $path := printf "%s.%s" $.path $key -}}
    {{- if and (kindIs "map" $value) (kindIs "map" (get $.user $key)) -}}
      {{- include "mast.rejectOverrides" (dict "path" $path "chart" $value "user" (get $.user $key)) -}}
    {{- else -}}
      {{- fail (printf "%s is set by the chart: remove it and use the matching setting in values.yaml" $path) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* The keys that the chart derives from its values, as YAML. Takes root, role and, optionally, a count of cores. */}}
{{- define "mast.chartConfig" -}}
{{- $values := .root.Values -}}
{{- $servesClients := eq .role (include "mast.clientRole" .root) -}}
node:
  data_dir: /var/lib/mast
  drain_timeout: {{ int $values.shutdown.drainSeconds }}s
admin:
  bind:
    - 0.0.0.0:{{ int $values.admin.port }}
    {{- if $values.ipv6 }}
    - "[::]:{{ int $values.admin.port }}"
    {{- end }}
  {{- if $values.admin.tlsSecretName }}
  tls_cert: /etc/mast-secrets/_admin-tls/tls.crt
  tls_key: /etc/mast-secrets/_admin-tls/tls.key
  {{- end }}
cluster:
  {{- if eq .role "standalone" }}
  role: all-in-one
  {{- else }}
  {{- $core := include "mast.workload" (dict "root" .root "role" "core") }}
  role: {{ .role }}{{ if and (eq .role "core") $servesClients }},edge{{ end }}
  secret_file: /etc/mast-secrets/_cluster/secret
  leaf_port: {{ int $values.cluster.leafPort }}
  {{- if eq .role "core" }}
  route_port: {{ int $values.cluster.routePort }}
  {{- /* Unlike mast's own listeners, nats-server accepts IPv4 on "::" too. */}}
  bind: {{ $values.ipv6 | ternary "::" "0.0.0.0" | quote }}
  {{- end }}
  {{ eq .role "core" | ternary "cores" "join" }}:
    {{- range until (int (.cores | default $values.core.replicas)) }}
    - {{ $core }}-{{ . }}.{{ $core }}.{{ $.root.Release.Namespace }}.svc.{{ $values.clusterDomain }}
    {{- end }}
  {{- if $values.cluster.tlsSecretName }}
  tls_cert: /etc/mast-secrets/_cluster-tls/tls.crt
  tls_key: /etc/mast-secrets/_cluster-tls/tls.key
  tls_ca: /etc/mast-secrets/_cluster-tls/ca.crt
  {{- end }}
  {{- end }}
{{- if $servesClients }}
auth:
  allow_anonymous: {{ $values.auth.allowAnonymous }}
  {{- if $values.auth.passwordSecretName }}
  password_file: /etc/mast-secrets/_passwords/passwd
  {{- end }}
listener:
  {{- range $name, $listener := $values.listeners }}
  {{- if $listener.enabled }}
  {{ $name }}:
    kind: {{ hasPrefix "ws" $name | ternary "ws" "mqtt" }}
    bind: ["0.0.0.0"{{ if $values.ipv6 }}, "::"{{ end }}]
    port: {{ int $listener.port }}
    secure: {{ has $name (list "mqtts" "wss") }}
  {{- end }}
  {{- end }}
{{- if $values.tls.secretName }}
tls:
  cert: /etc/mast-secrets/_tls/tls.crt
  key: /etc/mast-secrets/_tls/tls.key
  {{- if $values.tls.clientCASecretName }}
  client_ca: /etc/mast-secrets/_client-ca/ca.crt
  {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* A role's mast.toml. Takes root, role and, optionally, a count of cores. */}}
{{- define "mast.config" -}}
{{- $chart := include "mast.chartConfig" . | fromYaml -}}
{{- $user := deepCopy (.root.Values.config | default dict) -}}
{{- include "mast.rejectOverrides" (dict "path" "config" "chart" $chart "user" $user) -}}
{{- if ne .role (include "mast.clientRole" .root) -}}
  {{- /* Changes to client settings must not restart the core nodes. */ -}}
  {{- $user = dict
    "node" (pick ($user.node | default dict) "log_level" "log_format")
    "mqtt" (pick ($user.mqtt | default dict) "max_packet_size" "max_topic_bytes")
    "cluster" (pick ($user.cluster | default dict) "name" "replicas" "max_bytes" "server" "client_port") -}}
{{- end -}}
{{- include "mast.toml" (dict "path" list "table" (mergeOverwrite $user $chart)) | trim -}}
{{- end }}
