# The chart's values at their defaults. docs/kubernetes.md explains installation, scaling and upgrades.

# The number of pods. Three tolerate the loss of one. Change it at any time: pods hand over their data before they go.
replicas: 3

image:
  # Build and push the image yourself: docker build -f docker/Dockerfile -t IMAGE . && docker push IMAGE
  repository: registry.example/keyval
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # The names of Secrets with registry credentials.
  pullSecrets: []

# The name of the StatefulSet and of the other objects. Empty: the release's name, followed by "-keyval" unless it contains that.
fullnameOverride: ""

# Pods announce themselves as POD.NAME.NAMESPACE.svc.CLUSTERDOMAIN.
clusterDomain: cluster.local

auth:
  # A Secret of your own. Empty: the chart creates one with random values, and keeps them across upgrades.
  existingSecret: ""
  # The password for the Secret that the chart creates. Empty: the current one, or a random one. A change restarts the pods.
  password: ""
  # The Secret's key for client.password.
  passwordKey: password
  # The Secret's key for mesh.secret. If your own Secret lacks it, the password protects the peer port.
  # For a rotation, the same key with -next and -previous holds mesh.next_secret and mesh.previous_secret.
  meshSecretKey: mesh-secret
  # Mount these three keys as files, so that a rotation needs no restart. The Secret must then have the first. Before you turn it on
  # for a running mesh, check that the secret does not end with a line break: that counts in a variable, but not in a file.
  reloadMeshSecret: false

tls:
  # A Secret with tls.crt and tls.key, such as cert-manager creates. Setting it turns TLS on for all ports.
  existingSecret: ""
  # The Secret's key for the CA certificates. Empty: none, and peers accept only the very same certificate.
  caKey: ca.crt

# A node runs one worker per whole CPU that it requests. There is no CPU limit, because throttling delays heartbeats.
resources:
  requests:
    cpu: 1
    memory: 2Gi
  limits:
    memory: 2Gi

# Shares of resources.limits.memory. The rest is for replication, the archive and the allocator (docs/sizing.md).
# "auto" is 50 and 15. In a pod below about 512Mi these do not fit, so there the node derives its own (docs/memory.md).
memory:
  # memory.max: keys and values.
  dataPercent: auto
  # client.memory_limit: client buffers.
  clientPercent: auto

# Kubernetes does not let an upgrade change these.
persistence:
  # Five times the node's data plus 1.5 GiB.
  size: 8Gi
  # Empty: the cluster's default.
  storageClass: ""

# Scheduled backups (docs/backups.md). Any pod may take one, so all must reach the same target.
backup:
  # backup.schedule. Empty: no backups.
  schedule: ""
  # backup.target: s3://BUCKET/PREFIX, or a directory on a volume that all pods share. Empty: the volume of existingClaim.
  target: ""
  # backup.keep. Null: keyval's default.
  keep: null
  # A Secret whose keys become environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL.
  # With a role for the service account, you need none.
  existingSecret: ""
  # A ReadWriteMany PersistentVolumeClaim, which is mounted at /var/backups/keyval.
  existingClaim: ""

# A pod that runs `keyval mirror` from this mesh to another site (docs/mirror.md).
mirror:
  # The target, with further nodes after commas. Empty: no mirror.
  to: ""
  # A Secret whose keys become environment variables, such as KEYVAL_TO_PASSWORD.
  existingSecret: ""
  # For example, ["--name", "east"].
  flags: []
  resources: {}

# Any settings of config/default.toml, nested or with dotted keys. They override those that the chart derives. Example:
#   settings:
#     memory.policy: allkeys-lru
#     replication: {factor: 3}
settings: {}

# More environment variables, in the form of a container's `env`. Use them for settings that come from a Secret.
extraEnv: []

# More volumes, and their mounts in the keyval container, in the form of a pod's `volumes` and a container's `volumeMounts`.
extraVolumes: []
extraVolumeMounts: []

# The pods' account. Its token is not mounted, but IRSA and the like add their own.
serviceAccount:
  # true, false or "auto". That creates one, unless the pods already run under the namespace's default account and no other value
  # needs one. A created account does not have the default one's pull secrets: list them in image.pullSecrets.
  create: auto
  # Empty: the name of the StatefulSet, or the namespace's default account if create is false.
  name: ""
  # For example, eks.amazonaws.com/role-arn: arn:aws:iam::123456789012:role/keyval-backups
  annotations: {}

# How long a pod may take to stop. It needs about ten seconds, unless it has a last replica to hand over. If that fits no other pod,
# the pod keeps serving for three quarters of this time. node.grace is three seconds less. "auto" is 3600 for a new
# release, and keeps what the pods have in an upgrade.
terminationGracePeriodSeconds: auto

# The Service NAME-client, which leads to the ready pods.
service:
  type: ClusterIP
  # The port for ordinary clients, such as 6379. Cluster clients use 7234.
  port: 6234
  annotations: {}

# The mesh's pods always reach each other, and nothing else reaches the peer port. The lists have the form of a NetworkPolicy's `from`.
networkPolicy:
  enabled: true
  # Who may reach the client, cluster and replica ports. The default is every pod in the cluster.
  clients:
    - namespaceSelector: {}
  # Who may reach the HTTP console and its metrics. The default is every pod in the namespace.
  console:
    - podSelector: {}

podDisruptionBudget:
  enabled: true
  # Keep it below replication.factor.
  maxUnavailable: 1

# Whether pods must run on different hosts and in different zones: "required", "preferred" or "none". Where pods
# share a host, the replicas of a range still go to different hosts.
spread:
  hosts: preferred
  zones: preferred

# How a pod learns node.zone, its host's label topology.kubernetes.io/zone. The replicas of a range then go to different zones.
zone:
  # "podLabel": Kubernetes 1.35 and later copy the label to the pod. On earlier versions, pods have no zone.
  # "nodeLabel": an init container asks the Kubernetes API, on any version.
  # "none": pods have no zone.
  # "auto": podLabel, unless the pods already run without zones.
  from: auto
  # For "nodeLabel": an image with sh, sed and curl.
  image: curlimages/curl:8.11.1
  # For "nodeLabel": create the ClusterRole that lets the service account get nodes.
  createRole: true

# Needs the Prometheus Operator. Add Prometheus to networkPolicy.console if it runs in another namespace.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

# These two meet the "restricted" Pod Security Standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 6234
  runAsGroup: 6234
  fsGroup: 6234
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
