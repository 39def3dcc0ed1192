{{- /*
Generated Secrets are hooks, which are rendered only if the Secret does not exist. They are therefore not part of the release: an
upgrade, a rollback or an uninstallation leaves them alone, and a later installation finds them.
*/}}
{{- define "ticketing.generatedSecret" }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  namespace: {{ quote .root.Release.Namespace }}
  labels: {{- include "ticketing.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    {{- /* By default, Helm first deletes an object of the same name. Any other value turns that off. */}}
    helm.sh/hook-delete-policy: {{ if .replace }}before-hook-creation{{ else }}never{{ end }}
    {{- with .annotations }}{{ toYaml . | nindent 4 }}{{ end }}
type: {{ if hasKey .data "tls.crt" }}kubernetes.io/tls{{ else }}Opaque{{ end }}
data:
  {{- range $key, $value := .data }}
  {{ $key }}: {{ b64enc $value }}
  {{- end }}
{{- end }}

{{- $name := include "ticketing.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $tls := .Values.tls }}
{{- $wantsTokens := not .Values.secrets.existingSecret }}
{{- $wantsCertificate := not (or $tls.existingSecret $tls.certManager.enabled) }}
{{- $missing := "the Secret %s is missing, and an upgrade never regenerates it: restore it, or set %s.existingSecret" }}

{{- /* With a connection to the cluster, even an empty list has fields. */}}
{{- if not (lookup "v1" "ConfigMap" $namespace "") }}
  {{- if or $wantsTokens $wantsCertificate }}
# Rendered without a connection to the cluster, where generated Secrets would differ each time. The pods wait until you create
# these, as described under "GitOps" in the README:
    {{- if $wantsTokens }} {{ $name }}{{ end }}{{ if $wantsCertificate }} {{ $name }}-tls{{ end }}
  {{- end }}
{{- else }}
  {{- if and $wantsTokens (not (lookup "v1" "Secret" $namespace $name)) }}
    {{- if .Release.IsUpgrade }}{{ fail (printf $missing $name "secrets") }}{{ end }}
    {{- $data := dict "clients" (randAlphaNum 44) "operators" (randAlphaNum 44) "monitoring" (randAlphaNum 44) }}
    {{- include "ticketing.generatedSecret" (dict "root" . "name" $name "data" $data) }}
  {{- end }}

  {{- if $wantsCertificate }}
    {{- $current := lookup "v1" "Secret" $namespace (print $name "-tls") }}
    {{- $names := include "ticketing.certificateNames" . | fromYaml }}
    {{- $wanted := concat $names.dns $names.ip }}
    {{- $issued := dig "metadata" "annotations" (dict) $current }}
    {{- if or (not $current) (gt (int64 $tls.renewal) (int64 (get $issued "ticketing/renewal"))) }}
      {{- $stored := lookup "v1" "Secret" $namespace (print $name "-ca") }}
      {{- $ca := "" }}
      {{- if $stored }}
        {{- if and $current (ne (get $current.data "ca.crt") (get $stored.data "tls.crt")) }}
          {{- fail (printf "the ca.crt of the Secret %s-tls is not the CA in the Secret %s-ca: restore that CA" $name $name) }}
        {{- end }}
        {{- $ca = buildCustomCert (get $stored.data "tls.crt") (get $stored.data "tls.key") }}
      {{- else if or $current .Release.IsUpgrade }}
        {{- fail (printf $missing (print $name "-ca") "tls") }}
      {{- else }}
        {{- $ca = genCAWithKey (print $name " CA") 7300 (genPrivateKey "ecdsa") }}
        {{- $data := dict "tls.crt" $ca.Cert "tls.key" $ca.Key }}
        {{- include "ticketing.generatedSecret" (dict "root" . "name" (print $name "-ca") "data" $data) }}
      {{- end }}
      {{- $new := genSignedCertWithKey $name $names.ip $names.dns (int $tls.days) $ca (genPrivateKey "ecdsa") }}
      {{- $data := dict "tls.crt" $new.Cert "tls.key" $new.Key "ca.crt" $ca.Cert }}
      {{- $annotations := dict "ticketing/renewal" (toString (int64 $tls.renewal)) "ticketing/names" (join "," $wanted) }}
      {{- include "ticketing.generatedSecret"
        (dict "root" . "name" (print $name "-tls") "data" $data "annotations" $annotations "replace" (not (empty $current))) }}
    {{- else if hasKey $issued "ticketing/names" }}
      {{- range $wanted }}
        {{- if not (has . (splitList "," (get $issued "ticketing/names"))) }}
          {{- fail (printf "the certificate does not cover %s: renew it with --set tls.renewal=%d" . (add1 (get $issued "ticketing/renewal"))) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
