{{- include "keyval.completeValues" . -}}
{{- if .Values.serviceAccount.create -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "keyval.serviceAccountName" . | quote }}
  labels:
    {{- include "keyval.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- else if .Values.serviceAccount.annotations -}}
{{- fail "serviceAccount.annotations needs serviceAccount.create; annotate an account of your own yourself" -}}
{{- end }}
