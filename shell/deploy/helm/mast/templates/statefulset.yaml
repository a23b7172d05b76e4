{{- $role := eq .Values.mode "cluster" | ternary "core" "standalone" }}
{{- $own := get .Values $role }}
{{- $context := dict "root" . "role" $role }}
{{- $name := include "mast.workload" $context }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "mast.metadata" (set $context "name" $name) | nindent 2 }}
  {{- if eq $role "core" }}
  # Read by the next upgrade.
  annotations:
    checksum/pod: {{ include "mast.corePodChecksum" . | quote }}
    mast/separate-edges: {{ include "mast.hasEdges" . | quote }}
    mast/admission-policy: {{ include "mast.hasAdmissionPolicy" . | quote }}
  {{- end }}
spec:
  {{- if eq $role "core" }}
  replicas: {{ int $own.replicas }}
  serviceName: {{ $name }}
  minReadySeconds: {{ int $own.minReadySeconds }}
  {{- if eq ($own.updateStrategy | default "") "OnDelete" }}
  # null clears the default that the API server filled in, which it rejects with OnDelete.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  {{- else }}
  # The default, but server-side apply can later remove only a field that it has set.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  {{- end }}
  {{- else }}
  replicas: 1
  serviceName: {{ $name }}-metrics
  {{- end }}
  # No core node is ready until the others have started. This field cannot change in an installed release.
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
