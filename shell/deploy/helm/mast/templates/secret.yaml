{{- if and (eq .Values.mode "cluster") (not .Values.cluster.secretName) }}
{{- $name := include "mast.clusterSecret" . }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace $name }}
{{- /*
A cluster token, as `mast cluster init` prints it: version, cluster name, core nodes, generation, secret and checksum.
The pods' configuration overrides the addresses, so scaling needs no new token.
*/}}
{{- $cores := (include "mast.chartConfig" (dict "root" . "role" "core") | fromYaml).cluster.cores }}
{{- $clusterName := dig "cluster" "name" "mast" (.Values.config | default dict) | toString }}
{{- $body := printf "mast-cluster-v1/%s/%s/1/%s" $clusterName (join "," $cores) (randBytes 32 | sha256sum) }}
{{- $token := printf "%s/%s" $body (sha256sum $body | trunc 8) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "mast.metadata" (dict "root" . "name" $name) | nindent 2 }}
data:
  secret: {{ dig "data" "secret" (b64enc $token) $installed | quote }}
{{- end }}
