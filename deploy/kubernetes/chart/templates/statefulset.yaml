{{- $name := include "ticketing.name" . }}
{{- $host := print "$(POD)." (include "ticketing.domain" .) }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.clients }}
{{- $wildcard := ternary "[::]" "0.0.0.0" (eq (include "ticketing.ipFamily" .) "IPv6") }}

{{- /* The peer address selects the node, because its id changes when it is replaced. The name may not resolve yet at startup. */}}
{{- $env := dict
  "TICKETING_NODE" (print $host ":5301")
  "TICKETING_LISTEN" (print $wildcard ":5225")
  "TICKETING_LISTEN_PEERS" (print $wildcard ":5301")
  "TICKETING_ADMIN" (print $wildcard ":5226")
  "TICKETING_SECRET_FILE" "/etc/ticketing/secrets/clients"
  "TICKETING_ADMIN_TOKEN_FILE" "/etc/ticketing/secrets/operators"
  "TICKETING_RELOAD_ON_CHANGE" "true" }}
{{- if .Values.secrets.monitoring }}
  {{- $_ := set $env "TICKETING_ADMIN_READ_TOKEN_FILE" "/etc/ticketing/secrets/monitoring" }}
{{- end }}
{{- if .Values.tls.clients }}
  {{- /* With one path for both, a node does not give clients a certificate that it has rejected for peers. */}}
  {{- $directory := ternary "/etc/ticketing/peers" "/etc/ticketing/tls" (empty .Values.tls.clientSecret) }}
  {{- /* The CA and the name are for commands that run in the pod. */}}
  {{- $_ := merge $env (dict
    "TICKETING_TLS_CERT" (print $directory "/tls.crt")
    "TICKETING_TLS_KEY" (print $directory "/tls.key")
    "TICKETING_TLS_CA" (print $directory "/ca.crt")
    "TICKETING_TLS_NAME" $host) }}
{{- else }}
  {{- /* The admin API listens on the pod's address even if the HTTP API is off. */}}
  {{- $_ := set $env "TICKETING_HTTP_ALLOW_PLAINTEXT" "true" }}
{{- end }}
{{- if .Values.http.enabled }}
  {{- $_ := set $env "TICKETING_LISTEN_HTTP" (print $wildcard ":5280") }}
{{- end }}
{{- range $key, $value := .Values.env }}
  {{- if hasPrefix $wildcard (get $env $key) }}
    {{- fail (printf "the chart sets %s: remove it from env, and set ipFamily to choose IPv4 or IPv6" $key) }}
  {{- end }}
  {{- if or (hasKey $env $key) (eq $key "POD") }}{{ fail (printf "the chart sets %s: remove it from env" $key) }}{{ end }}
  {{- /* toString would print a large number with an exponent. */}}
  {{- $_ := set $env $key (ternary $value (toJson $value) (kindIs "string" $value)) }}
{{- end }}

{{- /* Without a required spread, anti-affinity prefers separate zones. Unlike a constraint, it suits machines without a zone. */}}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- if not (or .Values.requireSeparateMachines .Values.requireSeparateZones) }}
  {{- $term := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" (dict "matchLabels" (dict "app" $name)) }}
  {{- $preferences := list (dict "weight" 1 "podAffinityTerm" $term) }}
  {{- $_ := merge $affinity (dict "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" $preferences)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ticketing.labels" . | nindent 4 }}
data:
  cluster.toml: | {{- include "ticketing.clusterFile" . | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ticketing.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int .Values.replicas }}
  # Pod ordinals match the initial node ids.
  ordinals: {start: 1}
  # No node is ready without its peers, so OrderedReady would deadlock at bootstrap and after a full outage.
  podManagementPolicy: Parallel
  # With Parallel, RollingUpdate can stop a second node while one is down, and ignores the disruption budget.
  updateStrategy: {type: OnDelete}
  # DNS caches can return a restarted pod's old address for this long.
  minReadySeconds: 30
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels:
        {{- include "ticketing.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        {{- /* A changed cluster file makes the pods outdated. kubectl would default to an injected sidecar that comes first. */}}
        {{- $default := dict "kubectl.kubernetes.io/default-container" "ticketing" }}
        {{- merge (dict "ticketing/cluster-file" (include "ticketing.clusterFile" . | sha256sum)) .Values.podAnnotations $default | toYaml | nindent 8 }}
    spec:
      {{- include "ticketing.sharedPodSpec" . | nindent 6 }}
      # A node drains HTTP and TCP clients for up to 6 s each. In between, a leadership transfer takes up to two election timeouts,
      # or six on a slow disk.
      terminationGracePeriodSeconds: {{ mulf .Values.electionTimeout 6 | ceil | add 14 | max 20 }}
      automountServiceAccountToken: false
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          {{- if .Values.requireSeparateMachines }}
          minDomains: {{ int .Values.replicas }}
          whenUnsatisfiable: DoNotSchedule
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: {{ $name }}}
        {{- /* The scheduler ignores all preferences on a machine without a zone, which would include the one above. */}}
        {{- if or .Values.requireSeparateMachines .Values.requireSeparateZones }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          {{- if .Values.requireSeparateZones }}
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: {{ $name }}}
        {{- end }}
      {{- range $key, $value := dict "affinity" $affinity "serviceAccountName" .Values.serviceAccountName }}
      {{- with $value }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      containers:
        - name: ticketing
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve, --cluster, /etc/ticketing/cluster/cluster.toml, --state-dir, /var/lib/ticketing/state]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- range $key, $value := $env }}
            - {name: {{ quote $key }}, value: {{ quote $value }}}
            {{- end }}
          resources: {{ toJson .Values.resources }}
          ports:
            - {name: clients, containerPort: 5225}
            - {name: peers, containerPort: 5301}
            - {name: admin, containerPort: 5226}
            {{- if .Values.http.enabled }}
            - {name: http, containerPort: 5280}
            {{- end }}
          # Ready means that this node or the leader can grant a lock.
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            timeoutSeconds: 10
            failureThreshold: 6
          securityContext: {{ include "ticketing.securityContext" . }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/ticketing}
            - {name: cluster, mountPath: /etc/ticketing/cluster}
            - {name: peers, mountPath: /etc/ticketing/peers}
            - {name: secrets, mountPath: /etc/ticketing/secrets}
            {{- if .Values.tls.clientSecret }}
            - {name: tls, mountPath: /etc/ticketing/tls}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: cluster
          configMap: {name: {{ $name }}}
        # Mode 288 is 0440 in octal, which YAML parsers disagree about.
        - name: peers
          secret: {secretName: {{ include "ticketing.peerTlsSecret" . | quote }}, defaultMode: 288}
        - name: secrets
          secret: {secretName: {{ include "ticketing.secret" . | quote }}, defaultMode: 288}
        {{- with .Values.tls.clientSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  # Immutable, like the selector. A label here would prevent upgrades.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
---
# Drains and `rollout` can evict only one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ticketing.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ $name }}}
