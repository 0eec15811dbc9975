# Every value that was added after the first chart, 0.2.0, set so that an older release keeps its behaviour.
#
# `helm upgrade --reuse-values` replaces values.yaml with that of the installed chart, and templates cannot read the new one. They take
# the missing values from here. Add each new value to both files.

auth:
  reloadMeshSecret: false
backup:
  schedule: ""
  target: ""
  keep: null
  existingSecret: ""
  existingClaim: ""
extraVolumes: []
extraVolumeMounts: []
service:
  port: 6234
serviceAccount:
  create: false
  name: ""
  annotations: {}
zone:
  from: none
  image: curlimages/curl:8.11.1
  createRole: true
mirror:
  to: ""
  existingSecret: ""
  flags: []
  resources: {}
