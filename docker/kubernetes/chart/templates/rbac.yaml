{{- include "keyval.completeValues" . -}}
{{- if and (eq (include "keyval.zoneSource" .) "nodeLabel") .Values.zone.createRole -}}
{{- if not (include "keyval.serviceAccountName" .) -}}
{{- fail "zone.from=nodeLabel needs serviceAccount.create or serviceAccount.name" -}}
{{- end -}}
{{- /* These objects have no namespace, so their name includes it. */ -}}
{{- $name := printf "%s:%s:zone" .Release.Namespace (include "keyval.name" .) -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "keyval.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "keyval.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $name }}}
subjects:
  - kind: ServiceAccount
    name: {{ include "keyval.serviceAccountName" . | quote }}
    namespace: {{ quote .Release.Namespace }}
{{- end }}
