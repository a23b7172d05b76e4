{{- if and (eq .Values.mode "cluster") (not .Values.cluster.secretName) }}
{{- $name := include "mast.clusterSecret" . }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace $name }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "mast.metadata" (dict "root" . "name" $name) | nindent 2 }}
data:
  secret: {{ dig "data" "secret" (randAlphaNum 48 | b64enc) $installed | quote }}
{{- end }}
