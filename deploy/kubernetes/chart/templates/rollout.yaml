{{- if (.Values.rollout).image }}
{{- $name := include "ticketing.name" . }}
{{- $timeout := .Values.rollout.timeout | default 900 | int }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
  {{- $pods = append $pods (printf "%s-%d" $name (add1 .)) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-rollout
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ticketing.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-rollout
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ticketing.labels" . | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [get, list]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create]}
  # For `ticketing cluster status`. Over WebSockets, kubectl needs `get`.
  - {apiGroups: [""], resources: [pods/exec], resourceNames: {{ toJson $pods }}, verbs: [get, create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-rollout
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ticketing.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-rollout}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-rollout, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-rollout
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ticketing.labels" . | nindent 4 }}
data:
  rollout: | {{- .Files.Get "files/rollout" | trim | nindent 4 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-rollout
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "ticketing.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    # Argo CD would otherwise use PostSync, which waits until every pod is ready, and so could never replace a broken one. It
    # applies a StatefulSet before a Job of the same wave.
    argocd.argoproj.io/hook: Sync
spec:
  # The script retries by itself. Only a pod that was evicted is replaced.
  backoffLimit: 0
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions: [{type: DisruptionTarget, status: "True"}]
  # For a pod that never starts. The script's own timeout comes first, because it keeps the log.
  activeDeadlineSeconds: {{ add $timeout 120 }}
  # Uninstalling does not delete a hook.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- /* With the nodes' labels, this pod would count in their disruption budget. A sidecar could keep it running. */}}
      labels: {{ merge (dict "app" (print $name "-rollout") "sidecar.istio.io/inject" "false") (.Values.podLabels | default (dict)) | toJson }}
      annotations: {{ merge (dict "linkerd.io/inject" "disabled") (.Values.podAnnotations | default (dict)) | toJson }}
    spec:
      {{- include "ticketing.sharedPodSpec" . | nindent 6 }}
      serviceAccountName: {{ $name }}-rollout
      restartPolicy: Never
      # As process 1, bash ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
        - name: rollout
          image: {{ quote .Values.rollout.image }}
          command: [bash, /etc/ticketing/rollout, --namespace, {{ quote .Release.Namespace }}, --name, {{ $name }}, {{ quote $timeout }}]
          env: [{name: HOME, value: /tmp}]
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {cpu: 500m, memory: 256Mi}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext: {{ include "ticketing.securityContext" . }}
          volumeMounts:
            - {name: script, mountPath: /etc/ticketing}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: script, configMap: {name: {{ $name }}-rollout}}
        - {name: tmp, emptyDir: {}}
{{- end }}
