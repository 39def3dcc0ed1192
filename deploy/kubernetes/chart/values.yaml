image:
  repository: ticketing
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# 3 or 5. Changing it does not change the cluster's membership: see "Change the number of nodes" in the README.
replicas: 3
# The Raft ids of replaced nodes, by pod number, as in {2: 12}. Every other pod's id is its number.
nodeIds: {}
# The `cluster` and `election-timeout` of the cluster file.
clusterName: locks
electionTimeout: 1
# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# IPv4 or IPv6, for the listeners and the Services. On a dual-stack cluster, choose its primary family. Kubernetes does not allow
# a Service to change it.
ipFamily: IPv4

secrets:
  # A Secret with the client secret (`clients`), the admin token (`operators`) and the read-only admin token (`monitoring`).
  # If empty, `helm install` generates one. It is mounted at /etc/ticketing/secrets.
  existingSecret: ""
  # Set to false if the Secret has no `monitoring` key.
  monitoring: true

tls:
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`. If empty, cert-manager or `helm install` generates one.
  # The certificate must allow serverAuth and clientAuth, and cover *.NAME.NAMESPACE.svc.cluster.local and the client Service.
  existingSecret: ""
  certManager:
    enabled: false
    # As in {name: locks, kind: ClusterIssuer}. If empty, the chart creates a CA. Use an issuer that provides `ca.crt` and
    # signs nothing else, because the nodes trust it to identify their peers.
    issuerRef: {}
  # The lifetime of the certificate, and additional DNS names or IP addresses for it. Not used with existingSecret.
  days: 365
  extraNames: []
  # An upgrade that raises this number renews the certificate that Helm generated. The CA stays the same.
  renewal: 0
  # Whether the client, HTTP and admin ports use TLS. The peer port always does. With false, the admin tokens cross the network
  # unencrypted.
  clients: true
  # A Secret like existingSecret, to use another certificate on those three ports.
  clientSecret: ""

http:
  # The HTTP lock API, which the Go, Java and Node libraries need.
  enabled: true
  # Allows it with tls.clients=false. Secrets then cross the network unencrypted.
  allowPlaintext: false

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}

# Kubernetes does not allow these to change after the installation.
storage:
  size: 1Gi
  # If empty, the default class.
  className: ""

# Under memory pressure, the kubelet first evicts pods that use more than they request. Raise the memory for many locks or
# connections. With a memory limit below 900 MB, the server refuses new work near that limit (docs/minimal-hosts.md).
# Set no CPU limit, because a throttled leader misses heartbeats.
resources:
  requests: {cpu: 250m, memory: 256Mi}

# Requires one machine per node, so that a machine failure does not lose quorum. Set to false only for a trial.
requireSeparateMachines: true
# The scheduler prefers to spread the nodes evenly over zones. This requires it, with at least three zones. Set it before you
# install, because a pod cannot leave its volume's zone.
requireSeparateZones: false
nodeSelector: {}
tolerations: []
# If neither machines nor zones must be separate, a preferred podAntiAffinity here replaces the preference for separate zones.
affinity: {}
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# Leaves the user and the groups to OpenShift, which assigns them. Otherwise they are 65532.
openShift: false
# Each field replaces the chart's own in the security context of the pod or of the container, as in {runAsUser: 1000}.
podSecurityContext: {}
securityContext: {}
# An existing service account. The nodes do not mount its token.
serviceAccountName: ""
# Additional volumes and their mounts, such as for TICKETING_CREDENTIALS_FILE.
extraVolumes: []
extraVolumeMounts: []

# A Job that replaces outdated pods after each installation, upgrade and rollback: see "Roll out with a Job" in the README.
rollout:
  # An image with bash, sleep and kubectl. If empty, there is no Job.
  image: ""
  # The Job fails after this many seconds.
  timeout: 900

# Additional server options, as in {TICKETING_MAX_KEYS: "5000"}.
env: {}

networkPolicy:
  enabled: true
  # The only namespace that may reach the admin API.
  monitoringNamespace: monitoring
  # Admits the tunnel and the probes of Istio's ambient mode. Every workload in the mesh can then reach every port.
  istioAmbient: false

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  labels: {}
