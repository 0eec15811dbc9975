{{- include "keyval.completeValues" . -}}
{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "keyval.name" . }}
  labels:
    {{- include "keyval.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "keyval.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 6234}, {port: 7234}, {port: 8234}, {port: 9234}, {port: 16234}]
      from:
        - podSelector:
            matchLabels:
              {{- include "keyval.selector" . | nindent 14 }}
    {{- if .Values.mirror.to }}
    - ports: [{port: 6234}]
      from:
        - podSelector:
            matchLabels: {app: {{ include "keyval.name" . }}-mirror}
    {{- end }}
    {{- /* A rule with an empty `from` would admit everyone. */}}
    {{- with .Values.networkPolicy.clients }}
    - ports: [{port: 6234}, {port: 7234}, {port: 9234}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with .Values.networkPolicy.console }}
    - ports: [{port: 8234}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
