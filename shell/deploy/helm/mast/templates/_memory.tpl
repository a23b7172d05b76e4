{{/* The bytes in a Kubernetes quantity, such as 2Gi, 1.5G or 1e9. */}}
{{- define "mast.bytes" -}}
{{- $units := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18
  "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 "Ei" 1152921504606846976 -}}
{{- $text := toString . | trim -}}
{{- $unit := regexFind "[A-Za-z]+$" $text -}}
{{- mulf (trimSuffix $unit $text | float64) (get $units $unit | default 1) | int64 -}}
{{- end }}

{{/*
GOMEMLIMIT for the nats-server of a core pod, which inherits mast's environment. Go does not read the
container's limit, and would let its heap grow to twice the live data. A pod that serves clients needs more for mast itself.
Empty for other pods, if there is no limit, or if extraEnv sets the variable. Takes root and role.
*/}}
{{- define "mast.goMemoryLimit" -}}
{{- $limits := ((get .root.Values .role).resources | default dict).limits | default dict -}}
{{- $servesClients := eq .role (include "mast.clientRole" .root) -}}
{{- $percent := eq .role "core" | ternary ($servesClients | ternary 50 80) 0 -}}
{{- if $servesClients -}}
  {{- range .root.Values.extraEnv }}{{ if eq .name "GOMEMLIMIT" }}{{ $percent = 0 }}{{ end }}{{ end -}}
{{- end -}}
{{- with div (mul (div (include "mast.bytes" ($limits.memory | default 0)) 1048576) $percent) 100 }}{{ . }}MiB{{ end -}}
{{- end }}
