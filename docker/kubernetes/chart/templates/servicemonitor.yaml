{{- include "keyval.completeValues" . -}}
{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "keyval.name" . }}
  labels:
    {{- merge (include "keyval.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "keyval.selector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: console
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- with .Values.tls.existingSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "keyval.name" $ }}-client.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
        ca:
          secret: {name: {{ quote . }}, key: {{ $.Values.tls.caKey | default "tls.crt" | quote }}}
      {{- end }}
{{- end }}
