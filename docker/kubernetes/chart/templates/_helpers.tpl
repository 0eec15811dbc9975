{{/* Names and labels. A pod's name and its revision label add up to 11 characters to the 63 that Kubernetes allows. */}}
{{- define "keyval.name" -}}
{{- $name := contains "keyval" .Release.Name | ternary .Release.Name (printf "%s-keyval" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "keyval.secretName" -}}
{{- .Values.auth.existingSecret | default (include "keyval.name" .) -}}
{{- end -}}

{{/* A StatefulSet's selector is immutable, so this must never change. */}}
{{- define "keyval.selector" -}}
app: {{ include "keyval.name" . }}
{{- end -}}

{{- define "keyval.labels" -}}
{{ include "keyval.selector" . }}
app.kubernetes.io/name: keyval
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Empty for the namespace's default account. */}}
{{- define "keyval.serviceAccountName" -}}
{{- .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary (include "keyval.name" .) "") -}}
{{- end -}}

{{/* Restarts the pods when auth.password changes. The digest is too short to identify a password. */}}
{{- define "keyval.passwordAnnotation" -}}
{{- if and .Values.auth.password (not .Values.auth.existingSecret) -}}
checksum/password: {{ sha256sum .Values.auth.password | trunc 5 | quote }}
{{- end -}}
{{- end -}}
