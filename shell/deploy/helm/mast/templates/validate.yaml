{{- /* Checks that values.schema.json cannot express, or cannot explain. Renders nothing. */ -}}
{{- $fullname := include "mast.fullname" . -}}
{{- if not .Values.image.repository -}}
  {{- fail "image.repository is required: build a mast image and push it to your registry" -}}
{{- end -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,45}[a-z0-9])?$" $fullname) -}}
  {{- fail (printf "%q cannot prefix object names: set fullnameOverride to at most 47 lowercase letters, digits and hyphens, starting with a letter" $fullname) -}}
{{- end -}}

{{- $ports := dict (toString (int .Values.admin.port)) "admin.port" -}}
{{- range $name, $listener := .Values.listeners -}}
  {{- if $listener.enabled -}}
    {{- $port := toString (int $listener.port) -}}
    {{- if hasKey $ports $port -}}
      {{- fail (printf "listeners.%s.port and %s are both %s" $name (get $ports $port) $port) -}}
    {{- end -}}
    {{- $_ := set $ports $port (printf "listeners.%s.port" $name) -}}
    {{- if and (has $name (list "mqtts" "wss")) (not $.Values.tls.secretName) -}}
      {{- fail (printf "listeners.%s needs a certificate: set tls.secretName" $name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if eq (len $ports) 1 -}}
  {{- fail "all listeners are disabled: enable at least one" -}}
{{- end -}}
{{- if and .Values.tls.secretName (not (or .Values.listeners.mqtts.enabled .Values.listeners.wss.enabled)) -}}
  {{- fail "tls.secretName is set, but no listener uses it: enable listeners.mqtts or listeners.wss" -}}
{{- end -}}
{{- if and .Values.tls.clientCASecretName (not .Values.tls.secretName) -}}
  {{- fail "tls.clientCASecretName needs tls.secretName" -}}
{{- end -}}
{{- with .Values.metrics.serviceMonitor -}}
  {{- if and .enabled $.Values.admin.tlsSecretName (not .tlsConfig) -}}
    {{- fail "admin.tlsSecretName is set, so Prometheus needs metrics.serviceMonitor.tlsConfig to verify the pods" -}}
  {{- end -}}
{{- end -}}

{{- $config := .Values.config | default dict -}}
{{- range $key, $advice := dict
  "node.name" "each pod uses its own name"
  "cluster.secret" "use cluster.secretName"
  "admin.token" "use metrics.tokenSecretName"
  "oidc.client_secret" "set MAST__OIDC__CLIENT_SECRET from a Secret in extraEnv" -}}
  {{- $path := splitList "." $key -}}
  {{- if hasKey (get $config (first $path) | default dict) (last $path) -}}
    {{- fail (printf "config.%s does not belong in a ConfigMap: %s" $key $advice) -}}
  {{- end -}}
{{- end -}}

{{- /* These need the installed release, so `helm template` skips them. */ -}}
{{- $cores := include "mast.installedCores" . | fromJson -}}
{{- $standalone := lookup "apps/v1" "StatefulSet" .Release.Namespace $fullname -}}
{{- if and .Release.IsUpgrade (eq .Values.mode "cluster" | ternary $standalone $cores) -}}
  {{- fail (printf "cannot change mode to %s: the broker would start without its data; install a new release instead" .Values.mode) -}}
{{- end -}}
{{- $isAutomatic := eq (dig "enabled" "auto" .Values.edge | toString) "auto" -}}
{{- if and $isAutomatic (eq (include "mast.clientRole" .) "core") (eq (include "mast.edgeIsCustomized" .) "true") -}}
  {{- fail "the values under `edge` would have no effect, because this release has no separate edges: set edge.enabled=true to add them, or change the values under `core`" -}}
{{- end -}}
{{- if eq .Values.mode "cluster" }}{{ include "mast.checkQuorum" . }}{{ end -}}
