{{/*
The entries of extraEnv for a role, as JSON under `list`. A core pod without clients gets only the AWS_* variables,
with which `mast restore` reads S3 while no edge may run. Takes root and role.
*/}}
{{- define "mast.extraEnv" -}}
{{- $servesClients := eq .role (include "mast.clientRole" .root) -}}
{{- $variables := list -}}
{{- range .root.Values.extraEnv -}}
  {{- if or $servesClients (hasPrefix "AWS_" .name) }}{{ $variables = append $variables . }}{{ end -}}
{{- end -}}
{{- dict "list" $variables | toJson -}}
{{- end }}

{{/*
The Secrets that a role mounts, as YAML: directory -> Secret name. The chart's own directories begin with an
underscore, which no name in extraSecrets can. Takes root and role.
*/}}
{{- define "mast.secretMounts" -}}
{{- $values := .root.Values -}}
_admin-tls: {{ quote $values.admin.tlsSecretName }}
{{- if ne .role "standalone" }}
_cluster: {{ include "mast.clusterSecret" .root | quote }}
_cluster-tls: {{ quote $values.cluster.tlsSecretName }}
{{- end }}
{{- if eq .role (include "mast.clientRole" .root) }}
_tls: {{ quote $values.tls.secretName }}
_client-ca: {{ quote $values.tls.clientCASecretName }}
_passwords: {{ quote $values.auth.passwordSecretName }}
{{- range $values.extraSecrets }}
{{ quote . }}: {{ quote . }}
{{- end }}
{{- else }}
{{- /* Only those that a variable names, such as AWS_CA_BUNDLE. */}}
{{- $variables := include "mast.extraEnv" . }}
{{- range $values.extraSecrets }}
{{- if contains (printf "/etc/mast-secrets/%s/" .) $variables }}
{{ quote . }}: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* A role's pod template. Takes root and role. */}}
{{- define "mast.pod" -}}
{{- $values := .root.Values -}}
{{- $own := get $values .role -}}
{{- $isCore := eq .role "core" -}}
{{- $servesClients := eq .role (include "mast.clientRole" .root) -}}
{{- $delay := $servesClients | ternary (int $values.shutdown.delaySeconds) 0 -}}
{{- $scheme := empty $values.admin.tlsSecretName | ternary "HTTP" "HTTPS" -}}
{{- $secrets := list -}}
{{- range $directory, $name := include "mast.secretMounts" . | fromYaml -}}
  {{- if $name }}{{ $secrets = append $secrets (dict "directory" $directory "name" $name) }}{{ end -}}
{{- end -}}
metadata:
  labels:
    {{- merge (include "mast.selector" . | fromYaml) ($own.podLabels | default dict) | toYaml | nindent 4 }}
  annotations:
    {{- /* Scaling must restart no pod. Running nodes learn of new core nodes from the cluster. */}}
    checksum/config: {{ include "mast.config" (dict "root" .root "role" .role "cores" 3) | sha256sum | quote }}
    {{- with $own.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  automountServiceAccountToken: false
  # A Service named mast would otherwise add MAST_* variables to the environment.
  enableServiceLinks: false
  # The last 15 seconds are for releasing the lease and stopping a core node's nats-server.
  terminationGracePeriodSeconds: {{ add $delay $values.shutdown.drainSeconds 15 }}
  securityContext:
    {{- toYaml $values.podSecurityContext | nindent 4 }}
  {{- with $values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  {{- with pick $own "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- if and (not (hasKey $own "affinity")) (has $own.antiAffinity (list "required" "preferred")) }}
  {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "mast.selector" . | fromYaml)) }}
  affinity:
    podAntiAffinity:
      {{ $own.antiAffinity }}DuringSchedulingIgnoredDuringExecution:
        {{- eq $own.antiAffinity "required" | ternary $term (dict "weight" 100 "podAffinityTerm" $term) | list | toYaml | nindent 8 }}
  {{- end }}
  containers:
    - name: mast
      image: {{ printf "%s:%s" $values.image.repository ($values.image.tag | default .root.Chart.AppVersion) | quote }}
      imagePullPolicy: {{ $values.image.pullPolicy }}
      args: [-c, /etc/mast/mast.toml]
      env:
        - name: MAST__NODE__NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        # For admin commands run with `kubectl exec`.
        - name: MAST_ADMIN
          value: {{ lower $scheme }}://localhost:{{ int $values.admin.port }}
        {{- if $values.admin.tlsSecretName }}
        - name: MAST_ADMIN_CA
          value: /etc/mast-secrets/_admin-tls/ca.crt
        {{- end }}
        {{- with $values.metrics.tokenSecretName }}
        - name: MAST__ADMIN__TOKEN
          valueFrom:
            secretKeyRef: {name: {{ quote . }}, key: token}
        {{- end }}
        {{- with include "mast.goMemoryLimit" . }}
        - name: GOMEMLIMIT
          value: {{ . }}
        {{- end }}
        {{- with (include "mast.extraEnv" . | fromJson).list }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {name: admin, containerPort: {{ int $values.admin.port }}}
        {{- if $isCore }}
        - {name: route, containerPort: {{ int $values.cluster.routePort }}}
        - {name: leaf, containerPort: {{ int $values.cluster.leafPort }}}
        {{- end }}
        {{- if $servesClients }}
        {{- range $name, $listener := $values.listeners }}
        {{- if $listener.enabled }}
        - {name: {{ $name }}, containerPort: {{ int $listener.port }}}
        {{- end }}
        {{- end }}
        {{- end }}
      # Allows ten minutes to open a large store.
      startupProbe:
        httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 300
      livenessProbe:
        httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        {{- if eq .role "edge" }}
        # Passes without a quorum too, because clean sessions still work then.
        httpGet: {path: "/readyz?clients", port: admin, scheme: {{ $scheme }}}
        # Fails within the five seconds in which a drained edge still accepts clients.
        periodSeconds: 2
        failureThreshold: 2
        {{- else }}
        # Updates and disruption budgets rely on this to keep the quorum, even if the pod also serves clients.
        httpGet: {path: /readyz, port: admin, scheme: {{ $scheme }}}
        # Tolerates a leader election, which affects all pods at once.
        periodSeconds: 5
        failureThreshold: 4
        {{- end }}
        timeoutSeconds: 3
      {{- if $delay }}
      lifecycle:
        preStop:
          sleep: {seconds: {{ $delay }}}
      {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      resources:
        {{- toYaml ($own.resources | default dict) | nindent 8 }}
      volumeMounts:
        - {name: config, mountPath: /etc/mast, readOnly: true}
        - {name: data, mountPath: /var/lib/mast}
        {{- range $index, $secret := $secrets }}
        - {name: secret-{{ $index }}, mountPath: /etc/mast-secrets/{{ $secret.directory }}, readOnly: true}
        {{- end }}
        {{- with $own.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: config
      configMap: {name: {{ include "mast.workload" . }}}
    {{- if eq .role "edge" }}
    - name: data
      emptyDir: {}
    {{- end }}
    {{- range $index, $secret := $secrets }}
    - name: secret-{{ $index }}
      # Mode 0440: readable through fsGroup.
      secret: {secretName: {{ quote $secret.name }}, defaultMode: 288}
    {{- end }}
    {{- with $own.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
