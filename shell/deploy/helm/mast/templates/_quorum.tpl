{{/*
Keeps updates and scaling from stopping a second core node.

The StatefulSet must be Parallel, because no core node is ready before a majority has started. Its controller then
deletes surplus pods unconditionally, and outdated pods from the highest ordinal down, regardless of the state of
lower ones. It ignores disruption budgets, and maxUnavailable depends on a feature gate.
*/}}

{{/*
"true" if the release has the admission policies. `auto` does not add them to a release that was installed without
them, because its deployer may have no rights outside the namespace.
*/}}
{{- define "mast.hasAdmissionPolicy" -}}
{{- $setting := dig "admissionPolicy" "auto" .Values.core | toString -}}
{{- if eq $setting "auto" -}}
  {{- $installed := include "mast.installedCores" . | fromJson -}}
  {{- empty $installed | ternary "true" (dig "metadata" "annotations" "mast/admission-policy" "false" $installed) -}}
{{- else -}}
  {{- $setting -}}
{{- end -}}
{{- end }}

{{- define "mast.corePodChecksum" -}}
{{- include "mast.pod" (dict "root" . "role" "core") | fromYaml | toJson | sha256sum -}}
{{- end }}

{{/* The part of an admission policy that matches the controller deleting a ready pod. */}}
{{- define "mast.podDeletions" -}}
matchConstraints:
  resourceRules:
    - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
matchConditions:
  # The controller's user name depends on the distribution. Unlike kubectl, it sends no propagation policy.
  - name: by-controller
    expression: >-
      request.userInfo.username == 'system:serviceaccount:kube-system:statefulset-controller'
      || !has(request.options.propagationPolicy)
  - name: stops-a-ready-pod
    expression: >-
      !has(oldObject.metadata.deletionTimestamp)
      && oldObject.?status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
{{- end }}

{{/* Fails if applying the values to the installed core nodes could cost the quorum. */}}
{{- define "mast.checkQuorum" -}}
{{- $installed := include "mast.installedCores" . | fromJson -}}
{{- $from := dig "spec" "replicas" 0 $installed | int -}}
{{- $to := int .Values.core.replicas -}}
{{- if $from -}}
  {{- if lt $to (sub $from 1) -}}
    {{- fail (printf "cannot lower core.replicas from %d to %d: remove one core node at a time, or streams may lose their quorum" $from $to) -}}
  {{- else if ge $to (mul $from 2) -}}
    {{- fail (printf "cannot raise core.replicas from %d to %d in one step: the existing core nodes must remain a majority" $from $to) -}}
  {{- end -}}

  {{- $name := $installed.metadata.name -}}
  {{- $shrinks := lt $to $from -}}
  {{- $rolls := ne (.Values.core.updateStrategy | default "RollingUpdate") "OnDelete" -}}
  {{- $changed := ne (include "mast.corePodChecksum" .) (dig "metadata" "annotations" "checksum/pod" "" $installed) -}}
  {{- $resumes := eq (dig "spec" "updateStrategy" "type" "" $installed) "OnDelete" -}}
  {{- if or $shrinks (and $rolls (or $changed $resumes)) -}}
    {{- $down := list -}}
    {{- $outdated := false -}}
    {{- range $ordinal := until $from -}}
      {{- $podName := printf "%s-%d" $name $ordinal -}}
      {{- $pod := include "mast.installed" (dict "root" $ "kind" "Pod" "name" $podName) | fromJson -}}
      {{- $ready := false -}}
      {{- range dig "status" "conditions" list $pod -}}
        {{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = true }}{{ end -}}
      {{- end -}}
      {{- if or (not $ready) (dig "metadata" "deletionTimestamp" "" $pod) }}{{ $down = append $down $podName }}{{ end -}}
      {{- $revision := dig "metadata" "labels" "controller-revision-hash" "" $pod -}}
      {{- if and $pod (lt $ordinal $to) (ne $revision (dig "status" "updateRevision" "" $installed)) -}}
        {{- $outdated = true -}}
      {{- end -}}
    {{- end -}}
    {{- $restarts := and $rolls (or $changed $outdated) -}}
    {{- $last := printf "%s-%d" $name (sub $from 1) -}}
    {{- $stopsLast := and $shrinks (not (has $last $down)) -}}

    {{- /* If no core node is ready, there is no quorum to lose, and this upgrade may be the repair. */ -}}
    {{- if and (or $restarts $stopsLast) (lt (len $down) $from) -}}
      {{- if and $shrinks $restarts -}}
        {{- fail "cannot lower core.replicas while core nodes have to restart, because the stopped node counts towards the quorum until it is removed: finish the update with the current count first, or postpone it with core.updateStrategy=OnDelete" -}}
      {{- end -}}

      {{- /* A claim is the only trace in Kubernetes of a node that was stopped but may still be a member. */ -}}
      {{- $count := int (max $from $to) -}}
      {{- range $ordinal := untilStep $count (int (mul $count 2)) 1 -}}
        {{- $stopped := printf "%s-%d" $name $ordinal -}}
        {{- $claim := include "mast.installed" (dict "root" $ "kind" "PersistentVolumeClaim" "name" (printf "data-%s" $stopped)) | fromJson -}}
        {{- if and $claim (not $claim.metadata.deletionTimestamp) -}}
          {{- fail (printf "cannot stop a core node while %s may still count towards the quorum: run `mast cluster remove %s` unless it has already left, then delete the PersistentVolumeClaim data-%s" $stopped $stopped $stopped) -}}
        {{- end -}}
      {{- end -}}

      {{- /* The controller begins with the last pod, and waits for it, so that one may be down. */ -}}
      {{- with without $down $last -}}
        {{- $advice := $shrinks | ternary "" ", or set core.updateStrategy=OnDelete (on Helm 4, with --server-side=false) and delete the failing pod to apply a fix" -}}
        {{- fail (printf "cannot stop a core node while another is not ready (%s): wait until it is%s" (join ", " .) $advice) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}
