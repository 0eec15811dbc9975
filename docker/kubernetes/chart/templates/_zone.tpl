{{/* zone.from, unless the settings or extraEnv give the pods a zone. */}}
{{- define "keyval.zoneSource" -}}
{{- $isGiven := hasKey (include "keyval.settings" . | fromJson) "node.zone" -}}
{{- $variable := `"name":"KEYVAL__NODE__ZONE"` -}}
{{- if and (eq .Values.zone.from "podLabel") (contains $variable (toJson .Values.extraEnv)) -}}
  {{- /* Helm 4 refuses a variable that occurs twice. One that is installed twice must stay so: the patch of Helm 3 would remove both. */ -}}
  {{- $installed := regexFindAll $variable (include "keyval.installedPod" .) -1 -}}
  {{- $isGiven = or $isGiven (lt (len $installed) 2) -}}
{{- end -}}
{{- $isGiven | ternary "none" .Values.zone.from -}}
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
