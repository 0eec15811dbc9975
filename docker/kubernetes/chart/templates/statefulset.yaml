{{- include "keyval.completeValues" . -}}
{{- $settings := include "keyval.settings" . | fromJson -}}
{{- $zoneSource := include "keyval.zoneSource" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "keyval.name" . }}
  labels:
    {{- include "keyval.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "keyval.name" . }}
  replicas: {{ .Values.replicas }}
  # After a full stop, no pod is ready until a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "keyval.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "keyval.labels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with merge (include "keyval.passwordAnnotation" . | fromYaml) (.Values.podAnnotations | default dict) }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with include "keyval.serviceAccountName" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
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
      {{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{- dict $key . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- if ne .Values.spread.hosts "none" }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.spread.hosts "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "keyval.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "keyval.selector" . | nindent 20 }}
          {{- end }}
      {{- end }}
      {{- if ne .Values.spread.zones "none" }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels:
              {{- include "keyval.selector" . | nindent 14 }}
      {{- end }}
      {{- if eq $zoneSource "nodeLabel" }}
      initContainers:
        {{- include "keyval.zoneContainer" . | nindent 8 }}
      {{- end }}
      containers:
        - name: keyval
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # Only pod 0 may found a mesh. Kubernetes expands "$(POD)"; the shell expands "$POD".
          command: ["/bin/sh", "-c"]
          args:
            - case "$POD" in *-0) export KEYVAL__MESH__FOUND=true;; esac; {{ if eq $zoneSource "nodeLabel" }}read -r zone </run/keyval/zone; export KEYVAL__NODE__ZONE="$zone"; {{ end }}exec keyval node
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Variables, because a mounted file would give the probes a new password before the node has it.
            - name: KEYVAL__CLIENT__PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ include "keyval.secretName" . | quote }}
                  key: {{ quote .Values.auth.passwordKey }}
            {{- if .Values.auth.reloadMeshSecret }}
            - {name: KEYVAL__MESH__SECRET_FILE, value: /etc/keyval/mesh/secret}
            - {name: KEYVAL__MESH__NEXT_SECRET_FILE, value: /etc/keyval/mesh/next}
            - {name: KEYVAL__MESH__PREVIOUS_SECRET_FILE, value: /etc/keyval/mesh/previous}
            {{- else }}
            - name: KEYVAL__MESH__SECRET
              valueFrom:
                secretKeyRef:
                  name: {{ include "keyval.secretName" . | quote }}
                  key: {{ quote .Values.auth.meshSecretKey }}
                  optional: {{ not (empty .Values.auth.existingSecret) }}
            {{- range list "next" "previous" }}
            - name: KEYVAL__MESH__{{ upper . }}_SECRET
              valueFrom:
                secretKeyRef:
                  name: {{ include "keyval.secretName" $ | quote }}
                  key: {{ print $.Values.auth.meshSecretKey "-" . | quote }}
                  optional: true
            {{- end }}
            {{- end }}
            {{- if not (hasKey $settings "node.host") }}
            - name: KEYVAL__NODE__HOST
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- end }}
            {{- if eq $zoneSource "podLabel" }}
            - name: KEYVAL__NODE__ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- range $key, $value := $settings }}
            - {name: {{ print "KEYVAL__" ($key | replace "." "__" | upper) | quote }}, value: {{ quote $value }}}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          envFrom:
            - configMapRef: {name: {{ include "keyval.name" . }}-join}
            {{- with .Values.backup.existingSecret }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
          ports:
            - {name: plain, containerPort: 6234}
            - {name: cluster, containerPort: 7234}
            - {name: replica, containerPort: 9234}
            - {name: console, containerPort: 8234}
            - {name: peer, containerPort: 16234}
          # Holds back a rolling update until every range has its replicas again. A restart would not help, so it does not time out.
          startupProbe:
            exec: {command: ["keyval", "ctl", "ready"]}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1000000
          # After the start, only this pod's own health counts. Three failures must fit into node.linger.
          readinessProbe:
            {{- if has (get $settings "acl.protect_monitoring" | lower) (list "" "false" "no" "off" "0") }}
            httpGet: {path: /health, port: console, scheme: {{ get $settings "tls.cert" | empty | ternary "HTTP" "HTTPS" }}}
            {{- else }}
            exec: {command: ["keyval", "ctl", "health"]}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: 3
          # A drained node keeps this port open while it idles.
          livenessProbe:
            tcpSocket: {port: console}
            periodSeconds: 10
            terminationGracePeriodSeconds: 30
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/keyval}
            - {name: run, mountPath: /run/keyval}
            - {name: tmp, mountPath: /var/tmp}
            {{- if .Values.auth.reloadMeshSecret }}
            - {name: mesh-secret, mountPath: /etc/keyval/mesh, readOnly: true}
            {{- end }}
            {{- if .Values.tls.existingSecret }}
            - {name: tls, mountPath: /etc/keyval/tls, readOnly: true}
            {{- end }}
            {{- if .Values.backup.existingClaim }}
            - {name: backups, mountPath: /var/backups/keyval}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        # Holds node.drained_file: a drain lasts through restarts of the container, and ends with the pod.
        - {name: run, emptyDir: {}}
        # Backups to S3 are staged here.
        - {name: tmp, emptyDir: {}}
        {{- if .Values.auth.reloadMeshSecret }}
        - name: mesh-secret
          secret:
            secretName: {{ include "keyval.secretName" . | quote }}
            defaultMode: 288 # 0440
            # Two of the keys exist only during a rotation.
            optional: true
            items:
              - {key: {{ quote .Values.auth.meshSecretKey }}, path: secret}
              - {key: {{ print .Values.auth.meshSecretKey "-next" | quote }}, path: next}
              - {key: {{ print .Values.auth.meshSecretKey "-previous" | quote }}, path: previous}
        {{- end }}
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
        {{- end }}
        {{- with .Values.backup.existingClaim }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- if eq $zoneSource "nodeLabel" }}
        - name: zone-access
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 600}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
