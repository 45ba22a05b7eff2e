# Three members without TLS or accounts, so every pod can read and write all keys;
# kubernetes-tls.yaml has both.  Before you apply it, build the image from Containerfile,
# push it to a registry, and set its name below.  See docs/guides/containers.md.

# Gives each pod a DNS name at which the other members reach it, even before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: kvdb
  labels: {app: kvdb}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: kvdb}
  ports:
    - {name: peers, port: 12379}
    - {name: clients, port: 12380}
---
# The address for clients, which leads only to members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kvdb-client
  labels: {app: kvdb}
spec:
  selector: {app: kvdb}
  ports:
    - {name: clients, port: 12380}
---
# Lets maintenance of Kubernetes nodes evict only one member at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvdb
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: kvdb}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvdb
  labels: {app: kvdb}
spec:
  serviceName: kvdb
  replicas: 3
  # Start all pods together, because no pod becomes ready alone: a new cluster waits for all
  # its members, and one that restarts waits for a majority.
  # An update may then stop a pod while another is down, so begin one only when all are ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: kvdb}
  template:
    metadata:
      labels: {app: kvdb}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 70  # includes the preStop delay
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: kvdb}
      containers:
        - name: kvdb
          image: kvdb:0.14.0
          args: ["--peer-url", "http://$(POD_NAME).kvdb:12379"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # The initial members.  A further pod joins through them, so this list stays
            # as it is when the number of pods changes.
            - name: KVDB_CLUSTER
              value: http://kvdb-0.kvdb:12379,http://kvdb-1.kvdb:12379,http://kvdb-2.kvdb:12379
            # A member whose volume is lost or corrupt returns by itself.
            - name: KVDB_REJOIN
              value: "true"
            # The member stays within this many MiB.  The limit below adds room for many
            # connections, or for one large deletion.
            - name: KVDB_MEMORY
              value: "256"
            # Deployments in all namespaces have the same peer URLs, so the token gives
            # each its own cluster id.  If pods of several Kubernetes clusters can reach
            # each other, set a value here that is unique among all of them.
            - name: KVDB_CLUSTER_TOKEN
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          ports:
            - {name: peers, containerPort: 12379}
            - {name: clients, containerPort: 12380}
          # Go on serving until the Service routes no new connections here.  If your load
          # balancer takes longer, raise this delay and terminationGracePeriodSeconds.
          lifecycle:
            preStop:
              exec: {command: [sleep, "10"]}
          # A member listens only once its data is open, which can be slow after a crash,
          # and not while it waits to rejoin.
          startupProbe:
            httpGet: {path: /_/live, port: clients}
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /_/live, port: clients}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /_/ready, port: clients}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 256Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvdb}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
