{{/* A Kubernetes quantity, such as 1.5Gi or 500m, as an integer, rounded down. */}}
{{- define "keyval.quantity" -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $text := toJson . | trimAll "\"" -}}
{{- $number := regexFind "^[0-9.]+" $text -}}
{{- mulf $number (get $units (trimPrefix $number $text)) | int64 -}}
{{- end -}}

{{/* Copies the map `from` into the map `into`, with dotted keys and text values. Kubernetes reads "$$" as "$". */}}
{{- define "keyval.flatten" -}}
{{- range $key, $value := .from -}}
  {{- $name := print $.prefix $key -}}
  {{- if kindIs "map" $value -}}
    {{- include "keyval.flatten" (dict "from" $value "into" $.into "prefix" (print $name ".")) -}}
  {{- else if kindIs "slice" $value -}}
    {{- $_ := set $.into $name (join "," $value | replace "$" "$$") -}}
  {{- else if kindIs "string" $value -}}
    {{- $_ := set $.into $name (replace "$" "$$" $value) -}}
  {{- else if not (kindIs "invalid" $value) -}}
    {{- $_ := set $.into $name (toJson $value) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Refuses a schedule without a target, and a directory that would be read-only or belong to one pod. */}}
{{- define "keyval.checkBackup" -}}
{{- if and .Values.backup.schedule (not .target) -}}
  {{- fail "backup.schedule needs backup.target or backup.existingClaim" -}}
{{- end -}}
{{- $mounts := .Values.backup.existingClaim | empty | ternary list (list (dict "mountPath" "/var/backups/keyval")) -}}
{{- $isReachable := not (hasPrefix "/" .target) -}}
{{- range concat $mounts .Values.extraVolumeMounts -}}
  {{- if and (not .readOnly) (hasPrefix (print (clean .mountPath) "/") (print $.target "/")) -}}
    {{- $isReachable = true -}}
  {{- end -}}
{{- end -}}
{{- if not $isReachable -}}
  {{- fail (printf "backup.target %s is on no shared volume; set backup.existingClaim, or add one to extraVolumeMounts" .target) -}}
{{- end -}}
{{- end -}}

{{/* Sets memory.max and client.memory_limit in the map `into`, as shares of `mebibytes`. */}}
{{- define "keyval.memoryLimits" -}}
{{- $data := toString .root.Values.memory.dataPercent -}}
{{- $clients := toString .root.Values.memory.clientPercent -}}
{{- if gt (add (replace "auto" "50" $data) (replace "auto" "15" $clients)) 95 -}}
  {{- fail "memory.dataPercent and memory.clientPercent must add up to at most 95" -}}
{{- end -}}
{{- $max := printf "%dMiB" (div (mul .mebibytes (replace "auto" "50" $data)) 100) -}}
{{- $clientLimit := printf "%dMiB" (div (mul .mebibytes (replace "auto" "15" $clients)) 100) -}}
{{- /* The process and each worker need some memory of their own, which the shares of a small pod do not leave. */ -}}
{{- $usesShares := ge .mebibytes (add 448 (mul 64 (get .into "node.workers" | default 1))) -}}
{{- if not $usesShares -}}
  {{- /* Running pods keep their limits, because lower ones could evict keys. */ -}}
  {{- $usesShares = contains (toJson (dict "name" "KEYVAL__MEMORY__MAX" "value" $max)) (include "keyval.installedPod" .root) -}}
{{- end -}}
{{- if or $usesShares (ne $data "auto") -}}
  {{- $_ := set .into "memory.max" $max -}}
{{- end -}}
{{- if or $usesShares (ne $clients "auto") -}}
  {{- $_ := set .into "client.memory_limit" $clientLimit -}}
{{- end -}}
{{- end -}}

{{/* All settings of a node except its secrets, as JSON with dotted keys. */}}
{{- define "keyval.settings" -}}
{{- $service := printf "%s.$(NAMESPACE).svc.%s" (include "keyval.name" .) .Values.clusterDomain -}}
{{- /* configmap.yaml has the prefixes. */ -}}
{{- $join := list -}}
{{- range list "" "$(POD_1_PREFIX)" "$(POD_2_PREFIX)" -}}
  {{- $join = append $join (printf "%s%s:16234" . $service) -}}
{{- end -}}
{{- $settings := dict
  "node.name" "$(POD)"
  "node.data_dir" "/var/lib/keyval/data"
  "node.drained_file" "/run/keyval/drained"
  "node.rejoin_after_drop" "true"
  "node.grace" (printf "%ds" (sub .Values.terminationGracePeriodSeconds 3 | min 3600))
  "node.linger" "8s"
  "node.return_within" "1m"
  "mesh.join" (join "," $join)
  "mesh.found_needs_all" "$(HAS_OTHER_PODS)"
  "client.announce" (printf "$(POD).%s:6234" $service)
  "cluster.announce" (printf "$(POD).%s:7234" $service)
  "console.announce" (printf "$(POD).%s:8234" $service)
  "peer.announce" (printf "$(POD).%s:16234" $service)
-}}

{{- $resources := .Values.resources | default dict -}}
{{- with dig "requests" "cpu" "" $resources -}}
  {{- $_ := set $settings "node.workers" (include "keyval.quantity" . | max 1 | toString) -}}
{{- end -}}
{{- with dig "limits" "memory" "" $resources -}}
  {{- $mebibytes := div (include "keyval.quantity" .) 1048576 -}}
  {{- if lt $mebibytes 128 -}}
    {{- fail (printf "resources.limits.memory is %v; a node needs at least 128Mi" .) -}}
  {{- end -}}
  {{- include "keyval.memoryLimits" (dict "root" $ "mebibytes" $mebibytes "into" $settings) -}}
{{- end -}}

{{- if .Values.tls.existingSecret -}}
  {{- $_ := set $settings "tls.cert" "/etc/keyval/tls/tls.crt" -}}
  {{- $_ := set $settings "tls.key" "/etc/keyval/tls/tls.key" -}}
  {{- with .Values.tls.caKey -}}
    {{- $_ := set $settings "tls.ca" (print "/etc/keyval/tls/" .) -}}
  {{- end -}}
{{- end -}}

{{- if .Values.backup.existingClaim -}}
  {{- $_ := set $settings "backup.target" "/var/backups/keyval" -}}
{{- end -}}
{{- range $key := list "schedule" "target" "keep" -}}
  {{- with get $.Values.backup $key -}}
    {{- include "keyval.flatten" (dict "from" (dict $key .) "into" $settings "prefix" "backup.") -}}
  {{- end -}}
{{- end -}}

{{- include "keyval.flatten" (dict "from" .Values.settings "into" $settings "prefix" "") -}}
{{- include "keyval.checkBackup" (dict "target" (get $settings "backup.target") "Values" .Values) -}}
{{- range list "client.password" "client.password_file" "mesh.secret" "mesh.secret_file" "mesh.next_secret" "mesh.next_secret_file" "mesh.previous_secret" "mesh.previous_secret_file" -}}
  {{- if hasKey $settings . -}}
    {{- fail (printf "settings: %s comes from a Secret; use the auth values" .) -}}
  {{- end -}}
{{- end -}}
{{- range list "mesh.found" "client.listen" "cluster.listen" "console.listen" -}}
  {{- if hasKey $settings . -}}
    {{- fail (printf "settings: the chart depends on %s, so it cannot be set" .) -}}
  {{- end -}}
{{- end -}}
{{- toJson $settings -}}
{{- end -}}
