{{/* Copies the entries of the map `from` that the map `into` lacks. Unlike `merge`, it keeps false and "". */}}
{{- define "keyval.fill" -}}
{{- range $key, $value := .from -}}
  {{- $present := index $.into $key -}}
  {{- if kindIs "invalid" $present -}}
    {{- $_ := set $.into $key $value -}}
  {{- else if and (kindIs "map" $value) (kindIs "map" $present) -}}
    {{- include "keyval.fill" (dict "from" $value "into" $present) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* The pod specification in the cluster, as JSON. It is empty for a new release, and for `helm template`. */}}
{{- define "keyval.installedPod" -}}
{{- lookup "apps/v1" "StatefulSet" .Release.Namespace (include "keyval.name" .) | dig "spec" "template" "spec" dict | toJson -}}
{{- end -}}

{{/* Adds the values that an older release lacks, and resolves "auto". Every template begins with this. */}}
{{- define "keyval.completeValues" -}}
{{- include "keyval.fill" (dict "from" (.Files.Get "added-values.yaml" | fromYaml) "into" .Values) -}}
{{- if eq (toString .Values.terminationGracePeriodSeconds) "auto" -}}
  {{- $installed := include "keyval.installedPod" . | fromJson | dig "terminationGracePeriodSeconds" 3600 -}}
  {{- $_ := set .Values "terminationGracePeriodSeconds" (int $installed) -}}
{{- end -}}
{{- $account := .Values.serviceAccount -}}
{{- $zone := .Values.zone -}}
{{- if has "auto" (list $account.create $zone.from) -}}
  {{- $pod := include "keyval.installedPod" . | fromJson -}}
  {{- if eq $zone.from "auto" -}}
    {{- $hasZone := contains "KEYVAL__NODE__ZONE" (toJson $pod) -}}
    {{- $_ := set $zone "from" (or (empty $pod) $hasZone | ternary "podLabel" "none") -}}
  {{- end -}}
  {{- if eq (toString $account.create) "auto" -}}
    {{- /* Pods inherit pull secrets and roles from the default account, and would lose them with another. */ -}}
    {{- $usesDefault := and (not (empty $pod)) (eq ($pod.serviceAccountName | default "default") "default") -}}
    {{- $isNeeded := or $account.name $account.annotations (eq $zone.from "nodeLabel") -}}
    {{- $_ := set $account "create" (or (not $usesDefault) (not (empty $isNeeded))) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
