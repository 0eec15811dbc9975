{{- include "keyval.completeValues" . -}}
{{- if .Values.mirror.to -}}
{{- $name := include "keyval.name" . -}}
{{- $settings := include "keyval.settings" . | fromJson -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-mirror
  labels:
    {{- include "keyval.labels" . | nindent 4 }}
spec:
  # A second mirror would take the target over from the first.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: {{ $name }}-mirror}
  template:
    metadata:
      labels: {app: {{ $name }}-mirror}
      {{- with include "keyval.passwordAnnotation" . }}
      annotations:
        {{- . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      containers:
        - name: mirror
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: ["keyval", "mirror"]
          args: {{ toJson .Values.mirror.flags }}
          env:
            - {name: KEYVAL_AT, value: "{{ $name }}-client:{{ .Values.service.port }}"}
            - {name: KEYVAL_TO, value: {{ quote .Values.mirror.to }}}
            - name: KEYVAL__CLIENT__PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ include "keyval.secretName" . | quote }}
                  key: {{ quote .Values.auth.passwordKey }}
            {{- range $key := list "tls.cert" "tls.key" "tls.ca" }}
            {{- with get $settings $key }}
            - {name: {{ print "KEYVAL__" ($key | replace "." "__" | upper) | quote }}, value: {{ quote . }}}
            {{- end }}
            {{- end }}
          {{- with .Values.mirror.existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          resources:
            {{- toYaml .Values.mirror.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            {{- if .Values.tls.existingSecret }}
            - {name: tls, mountPath: /etc/keyval/tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
