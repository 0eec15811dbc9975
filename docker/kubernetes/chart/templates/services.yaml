{{- include "keyval.completeValues" . -}}
# Gives each pod its DNS name. Pods must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "keyval.name" . }}
  labels:
    {{- include "keyval.labels" . | nindent 4 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "keyval.selector" . | nindent 4 }}
  ports:
    - {name: plain, port: 6234}
    - {name: cluster, port: 7234}
    - {name: replica, port: 9234}
    - {name: console, port: 8234}
    - {name: peer, port: 16234}
---
# Leads clients to the ready pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "keyval.name" . }}-client
  labels:
    {{- include "keyval.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "keyval.selector" . | nindent 4 }}
  ports:
    - {name: plain, port: {{ .Values.service.port }}, targetPort: 6234}
    - {name: cluster, port: 7234}
