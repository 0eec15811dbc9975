{{- include "keyval.completeValues" . -}}
{{- $name := include "keyval.name" . -}}
# What depends on the number of replicas. In the pods' template, it would restart the pods that stay while the others leave.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-join
  labels:
    {{- include "keyval.labels" . | nindent 4 }}
data:
  # Pod 0 founds a mesh only if pods 1 and 2 have none. Each prefix is empty if there is no such pod.
  {{- range list 1 2 }}
  POD_{{ . }}_PREFIX: {{ lt . (int $.Values.replicas) | ternary (printf "%s-%d." $name .) "" | quote }}
  {{- end }}
  HAS_OTHER_PODS: {{ gt (int .Values.replicas) 1 | quote }}
