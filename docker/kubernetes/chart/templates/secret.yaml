{{- include "keyval.completeValues" . -}}
{{- if not .Values.auth.existingSecret }}
{{- $name := include "keyval.name" . }}
{{- $current := lookup "v1" "Secret" .Release.Namespace $name | dig "data" dict }}
{{- $auth := .Values.auth -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "keyval.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, so their credentials do too.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{ $auth.passwordKey }}: {{ b64enc $auth.password | default (get $current $auth.passwordKey) | default (randAlphaNum 32 | b64enc) | quote }}
  {{ $auth.meshSecretKey }}: {{ get $current $auth.meshSecretKey | default (randAlphaNum 48 | b64enc) | quote }}
{{- end }}
