# A mesh in Kubernetes: kubectl apply -f docker/kubernetes/statefulset.yaml. docs/install.md explains scaling up and down.
#
# All pods share one image and configuration. Pod 0 founds the mesh if there is none. Each pod announces its stable DNS name and
# has a volume for its Raft log and archive; docs/sizing.md says how large to make it.
# A restarting pod stays on the roster (node.on_term = restart). No pod is ready until every range has all its replicas again,
# which holds back the next step of a rolling update.
apiVersion: v1
kind: Service
metadata:
  name: keyval
  labels: {app: keyval}
spec:
  clusterIP: None
  # Pods must find each other before they are ready. A Service for clients needs this too: no pod is ready while one is missing.
  publishNotReadyAddresses: true
  selector: {app: keyval}
  ports:
    - {name: plain, port: 6234}
    - {name: cluster, port: 7234}
    - {name: peer, port: 16234}
    - {name: console, port: 8234}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: keyval
spec:
  maxUnavailable: 1 # two replicas tolerate one missing pod
  selector:
    matchLabels: {app: keyval}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: keyval
  labels: {app: keyval}
spec:
  serviceName: keyval
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: keyval}
  template:
    metadata:
      labels: {app: keyval}
    spec:
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: keyval}
      containers:
        - name: keyval
          image: registry.example/keyval:0.1.0 # replace: docker build -f docker/Dockerfile -t IMAGE . && docker push IMAGE
          # Only pod 0 may found a mesh. Kubernetes expands "$(POD)"; the shell expands "$POD".
          command: ["/bin/sh", "-c"]
          args:
            - case "$POD" in *-0) export KEYVAL__MESH__FOUND=true;; esac; exec keyval node
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: KEYVAL__NODE__NAME, value: "$(POD)"}
            - {name: KEYVAL__MESH__JOIN, value: "keyval:16234"}
            - {name: KEYVAL__CLIENT__ANNOUNCE, value: "$(POD).keyval:6234"}
            - {name: KEYVAL__CLUSTER__ANNOUNCE, value: "$(POD).keyval:7234"}
            - {name: KEYVAL__PEER__ANNOUNCE, value: "$(POD).keyval:16234"}
            - {name: KEYVAL__NODE__GRACE, value: 27s} # less than terminationGracePeriodSeconds
            - {name: KEYVAL__NODE__REJOIN_AFTER_DROP, value: "true"} # a volume outlives a scale-down
          ports:
            - {name: plain, containerPort: 6234}
            - {name: cluster, containerPort: 7234}
            - {name: console, containerPort: 8234}
            - {name: peer, containerPort: 16234}
          # Ready means that the next pod may restart, so a rolling update never stops the last replica of a range.
          readinessProbe:
            exec: {command: ["keyval", "ctl", "rolling", "--check"]}
            periodSeconds: 2
            timeoutSeconds: 3
          livenessProbe:
            tcpSocket: {port: plain}
            initialDelaySeconds: 30
            periodSeconds: 10
          volumeMounts:
            - {name: data, mountPath: /var/lib/keyval}
      securityContext:
        runAsUser: 6234
        fsGroup: 6234
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests: {storage: 8Gi}
