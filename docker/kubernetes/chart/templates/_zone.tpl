{{/* zone.from, unless the settings give all pods one zone. */}}
{{- define "keyval.zoneSource" -}}
{{- hasKey (include "keyval.settings" . | fromJson) "node.zone" | ternary "none" .Values.zone.from -}}
{{- end -}}

{{/* The init container that writes the zone of the pod's host to /run/keyval/zone. Only this container gets a token for the API. */}}
{{- define "keyval.zoneContainer" -}}
- name: zone
  image: {{ quote .Values.zone.image }}
  command: ["/bin/sh", "-ec"]
  # Kubernetes reads "$$" as "$".
  args:
    - |
      token=$$(cat "$ACCESS/token")
      host=$$(curl --silent --show-error --fail --max-time 20 --retry 5 --cacert "$ACCESS/ca.crt" \
        --header "Authorization: Bearer $token" "https://kubernetes.default.svc/api/v1/nodes/$HOST")
      printf '%s\n' "$host" | sed -n 's|.*"topology\.kubernetes\.io/zone": *"\([^"]*\)".*|\1|p' >"$ZONE_FILE"
      [ -s "$ZONE_FILE" ] || echo "$HOST has no label topology.kubernetes.io/zone, so this pod has no zone"
  env:
    - name: HOST
      valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
    - {name: ACCESS, value: /run/kubernetes}
    - {name: ZONE_FILE, value: /run/keyval/zone}
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 32Mi}
  securityContext:
    {{- toYaml .Values.securityContext | nindent 4 }}
  volumeMounts:
    - {name: run, mountPath: /run/keyval}
    - {name: zone-access, mountPath: /run/kubernetes, readOnly: true}
{{- end -}}
