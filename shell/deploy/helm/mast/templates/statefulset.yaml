{{- $role := eq .Values.mode "cluster" | ternary "core" "standalone" }}
{{- $own := get .Values $role }}
{{- $context := dict "root" . "role" $role }}
{{- $name := include "mast.workload" $context }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "mast.metadata" (set $context "name" $name) | nindent 2 }}
spec:
  {{- if eq $role "core" }}
  replicas: {{ int $own.replicas }}
  serviceName: {{ $name }}
  minReadySeconds: {{ int $own.minReadySeconds }}
  {{- else }}
  replicas: 1
  serviceName: {{ $name }}-metrics
  {{- end }}
  # No core node is ready until the others have started. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "mast.selector" $context | nindent 6 }}
  template:
    {{- include "mast.pod" $context | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $own.storage.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote $own.storage.size }}}
