{{- /* Kubernetes would accept some of these mistakes in a StatefulSet, and then fail to replace its pod. Renders nothing. */ -}}
{{- range $role := include "mast.roles" . | splitList " " -}}
  {{- $own := get $.Values $role -}}
  {{- $names := list "config" "data" -}}
  {{- range $own.extraVolumes -}}
    {{- if or (has .name $names) (regexMatch "^secret-[0-9]+$" .name) -}}
      {{- fail (printf "%s.extraVolumes: the name %s is already in use" $role .name) -}}
    {{- end -}}
    {{- $names = append $names .name -}}
  {{- end -}}
  {{- $paths := list -}}
  {{- $pod := include "mast.pod" (dict "root" $ "role" $role) | fromYaml -}}
  {{- range (first $pod.spec.containers).volumeMounts -}}
    {{- if has (clean .mountPath) $paths -}}
      {{- fail (printf "%s.extraVolumeMounts: %s is already mounted" $role .mountPath) -}}
    {{- end -}}
    {{- $paths = append $paths (clean .mountPath) -}}
  {{- end -}}
  {{- range $own.extraVolumeMounts -}}
    {{- if not (has .name $names) -}}
      {{- fail (printf "%s.extraVolumeMounts: add the volume %s to %s.extraVolumes" $role .name $role) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
