{{- /*
The checks in _quorum.tpl see only the moment of `helm upgrade`. These policies also apply during the rolling update
that follows, and to `helm rollback` and `helm template`.
*/ -}}
{{- if and (eq .Values.mode "cluster") (eq (include "mast.hasAdmissionPolicy" .) "true") }}
{{- $context := dict "root" . "role" "core" }}
{{- $core := include "mast.workload" $context }}
{{- $metadata := omit (include "mast.metadata" (set $context "name" $core) | fromYaml) "name" "namespace" }}
{{- $pods := printf "%s.%s.pods" $core .Release.Namespace }}
{{- $count := printf "%s.%s.count" $core .Release.Namespace }}
{{- $scaling := printf "%s.%s.scaling" $core .Release.Namespace }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $pods }}
  {{- toYaml $metadata | nindent 2 }}
spec:
  # Evaluated once for each core pod.
  paramKind: {apiVersion: v1, kind: Pod}
  {{- include "mast.podDeletions" . | nindent 2 }}
  validations:
    - expression: >-
        params.metadata.name == oldObject.metadata.name
        || !has(params.metadata.deletionTimestamp)
        && params.?status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
      messageExpression: "'cannot stop a core node while another is not ready (' + params.metadata.name + ')'"
      reason: Forbidden
---
# The policy above cannot see a pod that the controller has recreated just before it deletes the next.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $count }}
  {{- toYaml $metadata | nindent 2 }}
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  # Some API servers stop caching StatefulSets, until they restart, once the last such policy is deleted. Neither a
  # missing cache nor an outdated object may block updates. The cache of pods is not affected.
  failurePolicy: Ignore
  {{- include "mast.podDeletions" . | nindent 2 }}
    - name: cache-is-current
      expression: >-
        oldObject.metadata.ownerReferences.exists(owner, owner.uid == params.metadata.uid)
        && params.metadata.annotations['checksum/pod'] == '{{ include "mast.corePodChecksum" . }}'
  variables:
    - {name: ready, expression: "params.status.?readyReplicas.orValue(0)"}
    - {name: ordinal, expression: "int(oldObject.metadata.name.substring({{ add1 (len $core) }}))"}
  validations:
    - expression: variables.ready >= params.spec.replicas && variables.ready > variables.ordinal
      message: cannot stop a core node while another is not ready
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $scaling }}
  {{- toYaml $metadata | nindent 2 }}
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], operations: [UPDATE]}
  matchConditions:
    - name: removes-some-ready-pods
      expression: >-
        object.spec.replicas > 0 && object.spec.replicas < oldObject.spec.replicas
        && oldObject.status.?readyReplicas.orValue(0) > 0
  validations:
    - expression: object.spec.replicas == oldObject.spec.replicas - 1
      message: "cannot lower core.replicas by more than one: remove one core node at a time"
    - expression: >-
        object.spec.updateStrategy.type == 'OnDelete'
        || object.spec.template == oldObject.spec.template
        && (oldObject.status.currentRevision == oldObject.status.updateRevision
        || oldObject.status.?updatedReplicas.orValue(0) == oldObject.status.replicas)
      message: "cannot lower core.replicas while core nodes have to restart: finish the update with the current count first"
{{- range $policy := list $pods $count $scaling }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  {{- toYaml $metadata | nindent 2 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
  matchResources:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote $.Release.Namespace }}}
    objectSelector:
      matchLabels:
        {{- include "mast.selector" $context | nindent 8 }}
  {{- if ne $policy $scaling }}
  paramRef:
    namespace: {{ quote $.Release.Namespace }}
    selector:
      matchLabels:
        {{- include "mast.selector" $context | nindent 8 }}
    parameterNotFoundAction: Allow
  {{- end }}
{{- end }}
{{- end }}
