# A mesh in Kubernetes without Helm. Generated from the chart by render.sh; docs/kubernetes.md explains it.
#
# Set `image` below, then:
#   kubectl create secret generic keyval --from-literal=password="$(openssl rand -hex 16)" --from-literal=mesh-secret="$(openssl rand -hex 32)"
#   kubectl apply -f statefulset.yaml
# For a mesh that is already running, read docs/upgrading.md first.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: keyval
  labels:
    app: keyval
    app.kubernetes.io/name: keyval
    app.kubernetes.io/instance: "keyval"
spec:
  podSelector:
    matchLabels:
      app: keyval
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 6234}, {port: 7234}, {port: 8234}, {port: 9234}, {port: 16234}]
      from:
        - podSelector:
            matchLabels:
              app: keyval
    - ports: [{port: 6234}, {port: 7234}, {port: 9234}]
      from:
        - namespaceSelector: {}
    - ports: [{port: 8234}]
      from:
        - podSelector: {}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: keyval
  labels:
    app: keyval
    app.kubernetes.io/name: keyval
    app.kubernetes.io/instance: "keyval"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: keyval
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "keyval"
  labels:
    app: keyval
    app.kubernetes.io/name: keyval
    app.kubernetes.io/instance: "keyval"
automountServiceAccountToken: false
---
# What depends on the number of replicas. In the pods' template, it would restart the pods that stay while the others leave.
apiVersion: v1
kind: ConfigMap
metadata:
  name: keyval-join
  labels:
    app: keyval
    app.kubernetes.io/name: keyval
    app.kubernetes.io/instance: "keyval"
data:
  # Pod 0 founds a mesh only if pods 1 and 2 have none. Each prefix is empty if there is no such pod.
  POD_1_PREFIX: "keyval-1."
  POD_2_PREFIX: "keyval-2."
  HAS_OTHER_PODS: "true"
---
# Gives each pod its DNS name. Pods must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: keyval
  labels:
    app: keyval
    app.kubernetes.io/name: keyval
    app.kubernetes.io/instance: "keyval"
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: keyval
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
  name: keyval-client
  labels:
    app: keyval
    app.kubernetes.io/name: keyval
    app.kubernetes.io/instance: "keyval"
spec:
  type: ClusterIP
  selector:
    app: keyval
  ports:
    - {name: plain, port: 6234, targetPort: 6234}
    - {name: cluster, port: 7234}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: keyval
  labels:
    app: keyval
    app.kubernetes.io/name: keyval
    app.kubernetes.io/instance: "keyval"
spec:
  serviceName: keyval
  replicas: 3
  # After a full stop, no pod is ready until a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: keyval
  template:
    metadata:
      labels:
        app: keyval
        app.kubernetes.io/instance: keyval
        app.kubernetes.io/name: keyval
    spec:
      terminationGracePeriodSeconds: 3600
      serviceAccountName: "keyval"
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 6234
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 6234
        runAsNonRoot: true
        runAsUser: 6234
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: keyval
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: keyval
      containers:
        - name: keyval
          image: "registry.example/keyval:0.8.0"
          imagePullPolicy: IfNotPresent
          # Only pod 0 may found a mesh. Kubernetes expands "$(POD)"; the shell expands "$POD".
          command: ["/bin/sh", "-c"]
          args:
            - case "$POD" in *-0) export KEYVAL__MESH__FOUND=true;; esac; exec keyval node
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Variables, because a mounted file would give the probes a new password before the node has it.
            - name: KEYVAL__CLIENT__PASSWORD
              valueFrom:
                secretKeyRef:
                  name: "keyval"
                  key: "password"
            - name: KEYVAL__MESH__SECRET
              valueFrom:
                secretKeyRef:
                  name: "keyval"
                  key: "mesh-secret"
                  optional: true
            - name: KEYVAL__MESH__NEXT_SECRET
              valueFrom:
                secretKeyRef:
                  name: "keyval"
                  key: "mesh-secret-next"
                  optional: true
            - name: KEYVAL__MESH__PREVIOUS_SECRET
              valueFrom:
                secretKeyRef:
                  name: "keyval"
                  key: "mesh-secret-previous"
                  optional: true
            - name: KEYVAL__NODE__HOST
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: KEYVAL__NODE__ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: "KEYVAL__CLIENT__ANNOUNCE", value: "$(POD).keyval.$(NAMESPACE).svc.cluster.local:6234"}
            - {name: "KEYVAL__CLIENT__MEMORY_LIMIT", value: "307MiB"}
            - {name: "KEYVAL__CLUSTER__ANNOUNCE", value: "$(POD).keyval.$(NAMESPACE).svc.cluster.local:7234"}
            - {name: "KEYVAL__CONSOLE__ANNOUNCE", value: "$(POD).keyval.$(NAMESPACE).svc.cluster.local:8234"}
            - {name: "KEYVAL__MEMORY__MAX", value: "1024MiB"}
            - {name: "KEYVAL__MESH__FOUND_NEEDS_ALL", value: "$(HAS_OTHER_PODS)"}
            - {name: "KEYVAL__MESH__JOIN", value: "keyval.$(NAMESPACE).svc.cluster.local:16234,$(POD_1_PREFIX)keyval.$(NAMESPACE).svc.cluster.local:16234,$(POD_2_PREFIX)keyval.$(NAMESPACE).svc.cluster.local:16234"}
            - {name: "KEYVAL__NODE__DATA_DIR", value: "/var/lib/keyval/data"}
            - {name: "KEYVAL__NODE__DRAINED_FILE", value: "/run/keyval/drained"}
            - {name: "KEYVAL__NODE__GRACE", value: "3597s"}
            - {name: "KEYVAL__NODE__LINGER", value: "8s"}
            - {name: "KEYVAL__NODE__NAME", value: "$(POD)"}
            - {name: "KEYVAL__NODE__REJOIN_AFTER_DROP", value: "true"}
            - {name: "KEYVAL__NODE__RETURN_WITHIN", value: "1m"}
            - {name: "KEYVAL__NODE__WORKERS", value: "1"}
            - {name: "KEYVAL__PEER__ANNOUNCE", value: "$(POD).keyval.$(NAMESPACE).svc.cluster.local:16234"}
          envFrom:
            - configMapRef: {name: keyval-join}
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
            httpGet: {path: /health, port: console, scheme: HTTP}
            periodSeconds: 2
            timeoutSeconds: 3
          # A drained node keeps this port open while it idles.
          livenessProbe:
            tcpSocket: {port: console}
            periodSeconds: 10
            terminationGracePeriodSeconds: 30
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 1
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /var/lib/keyval}
            - {name: run, mountPath: /run/keyval}
            - {name: tmp, mountPath: /var/tmp}
      volumes:
        # Holds node.drained_file: a drain lasts through restarts of the container, and ends with the pod.
        - {name: run, emptyDir: {}}
        # Backups to S3 are staged here.
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests: {storage: 8Gi}
