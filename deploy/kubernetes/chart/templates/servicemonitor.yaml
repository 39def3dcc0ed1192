{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "ticketing.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ merge (dict) .Values.serviceMonitor.labels (include "ticketing.labels" . | fromYaml) | toJson }}
spec:
  # The alerts and the dashboard expect the job name `ticketing`.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {app: {{ $name }}}
  endpoints:
    # Only the headless Service has this port, and it includes pods that are not ready.
    - port: admin
      authorization:
        credentials: {name: {{ include "ticketing.secret" . | quote }}, key: monitoring}
      {{- if .Values.tls.clients }}
      scheme: https
      tlsConfig:
        # Prometheus connects to IP addresses. All pods have the same certificate.
        serverName: {{ $name }}-1.{{ include "ticketing.domain" . }}
        ca:
          secret: {name: {{ include "ticketing.clientTlsSecret" . | quote }}, key: ca.crt}
      {{- end }}
{{- end }}
