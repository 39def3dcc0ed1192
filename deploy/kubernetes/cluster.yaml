# Three nodes as one lock service for a Kubernetes cluster, 1.31 or later. README.md says how its namespace and secrets are made.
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
# Gives each node its name. There is no address for all of them: clients know the three, and find the one that leads.
apiVersion: v1
kind: Service
metadata:
  name: ticketing
  namespace: locks
  labels: {app: ticketing}
spec:
  clusterIP: None
  # Nodes are ready only when they have found each other.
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
  # So a pod's number is the first id of its node.
  ordinals: {start: 1}
  # The first start needs all of them. Updates go one by one all the same.
  podManagementPolicy: Parallel
  # For so long the name of a pod that has started again may stand for its old address.
  minReadySeconds: 30
  selector:
    matchLabels: {app: ticketing}
  template:
    metadata:
      labels: {app: ticketing}
    spec:
      # An end in good order hands over the lead first.
      terminationGracePeriodSeconds: 20
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      # Two nodes on one machine are lost together.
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
            # By its address, which stays: a node that has lost its volume gets another id.
            - {name: TICKETING_NODE, value: "$(POD).ticketing.locks.svc.cluster.local:5301"}
            - {name: TICKETING_LISTEN, value: "0.0.0.0:5225"}
            # A pod's name may not be known yet when it starts.
            - {name: TICKETING_LISTEN_PEERS, value: "0.0.0.0:5301"}
            - {name: TICKETING_SECRET_FILE, value: /etc/ticketing/secrets/clients}
            - {name: TICKETING_ADMIN, value: "0.0.0.0:5226"}
            - {name: TICKETING_ADMIN_TOKEN_FILE, value: /etc/ticketing/secrets/operators}
          ports:
            - {name: clients, containerPort: 5225}
            - {name: peers, containerPort: 5301}
            - {name: admin, containerPort: 5226}
          # Would a free lock be granted now, here or by the node that leads?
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
# Whoever empties machines waits until the node before is well again.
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
# Nodes are reached by nodes, and the endpoint for operators, which the probes need, by who looks after them. The machine that a pod
# runs on is always let in.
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
