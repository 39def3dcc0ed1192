# A three-node Ticketing cluster for Kubernetes 1.31 or later. See README.md for the namespace, secrets and upgrades.
apiVersion: v1
kind: ConfigMap
metadata:
  name: ticketing
  namespace: locks
data:
  cluster.toml: |
    cluster = "locks"

    [tls]
    cert = "/etc/ticketing/peers/tls.crt"
    key = "/etc/ticketing/peers/tls.key"
    ca = "/etc/ticketing/peers/ca.crt"

    [[node]]
    id = 1
    peer = "ticketing-1.ticketing.locks.svc.cluster.local:5301"
    client = "ticketing-1.ticketing.locks.svc.cluster.local:5225"

    [[node]]
    id = 2
    peer = "ticketing-2.ticketing.locks.svc.cluster.local:5301"
    client = "ticketing-2.ticketing.locks.svc.cluster.local:5225"

    [[node]]
    id = 3
    peer = "ticketing-3.ticketing.locks.svc.cluster.local:5301"
    client = "ticketing-3.ticketing.locks.svc.cluster.local:5225"
---
# A headless Service gives each node a DNS name. Clients are configured with all three and find the leader themselves.
apiVersion: v1
kind: Service
metadata:
  name: ticketing
  namespace: locks
  labels: {app: ticketing}
spec:
  clusterIP: None
  # Nodes must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {app: ticketing}
  ports:
    - {name: clients, port: 5225}
    - {name: peers, port: 5301}
    - {name: admin, port: 5226}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ticketing
  namespace: locks
spec:
  serviceName: ticketing
  replicas: 3
  # Pod ordinals match the initial node ids.
  ordinals: {start: 1}
  # No node is ready without its peers, so OrderedReady would deadlock at bootstrap and after a full outage.
  podManagementPolicy: Parallel
  # With Parallel, RollingUpdate can stop a second node while one is down. Run ./rollout after changing the template.
  updateStrategy:
    type: OnDelete
    # Clears the default of an existing StatefulSet, which would otherwise reject the change of type.
    rollingUpdate: null
  # DNS caches can return a restarted pod's old address for this long.
  minReadySeconds: 30
  selector:
    matchLabels: {app: ticketing}
  template:
    metadata:
      labels: {app: ticketing}
    spec:
      # A graceful shutdown transfers leadership first.
      terminationGracePeriodSeconds: 20
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      # One node per machine, so that a machine failure does not lose quorum.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: ticketing}
      containers:
        - name: ticketing
          image: ticketing
          args: [serve, --cluster, /etc/ticketing/cluster/cluster.toml, --state-dir, /var/lib/ticketing/state]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Select the node by peer address, because its id changes when it is replaced.
            - {name: TICKETING_NODE, value: "$(POD).ticketing.locks.svc.cluster.local:5301"}
            - {name: TICKETING_LISTEN, value: "0.0.0.0:5225"}
            # The pod's DNS name may not resolve yet at startup.
            - {name: TICKETING_LISTEN_PEERS, value: "0.0.0.0:5301"}
            - {name: TICKETING_SECRET_FILE, value: /etc/ticketing/secrets/clients}
            - {name: TICKETING_ADMIN, value: "0.0.0.0:5226"}
            - {name: TICKETING_ADMIN_TOKEN_FILE, value: /etc/ticketing/secrets/operators}
            # Enables the read-only token for Prometheus. The Secret must have the key `monitoring`.
            # - {name: TICKETING_ADMIN_READ_TOKEN_FILE, value: /etc/ticketing/secrets/monitoring}
          # Under memory pressure, the kubelet first evicts pods that use more than they request. Raise the memory for many
          # locks or connections. There is no CPU limit, because a throttled leader misses heartbeats.
          resources:
            requests: {cpu: 250m, memory: 256Mi}
          ports:
            - {name: clients, containerPort: 5225}
            - {name: peers, containerPort: 5301}
            - {name: admin, containerPort: 5226}
          # Ready means that this node or the leader can grant a lock.
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            timeoutSeconds: 10
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/ticketing}
            - {name: cluster, mountPath: /etc/ticketing/cluster}
            - {name: peers, mountPath: /etc/ticketing/peers}
            - {name: secrets, mountPath: /etc/ticketing/secrets}
      volumes:
        - name: cluster
          configMap: {name: ticketing}
        - name: peers
          secret: {secretName: ticketing-peers, defaultMode: 0440}
        - name: secrets
          secret: {secretName: ticketing, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
# Drains and ./rollout can evict only one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ticketing
  namespace: locks
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: ticketing}
---
# Only nodes may reach the peer port, and only the monitoring namespace may reach the admin API. Kubernetes always admits
# the pod's own machine, so probes still work.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ticketing
  namespace: locks
spec:
  podSelector:
    matchLabels: {app: ticketing}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: clients}]
    - ports: [{port: peers}]
      from:
        - podSelector:
            matchLabels: {app: ticketing}
    - ports: [{port: admin}]
      from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
