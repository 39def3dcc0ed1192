{{- /* Rejects what the schema cannot: contradictory values, and values that do not fit what is installed. */}}
{{- $name := include "ticketing.name" . }}
{{- $tls := .Values.tls }}

{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $name) }}
  {{- fail (printf "%q cannot name a StatefulSet and a Service: use a shorter release name that starts with a letter and has no dots" $name) }}
{{- end }}
{{- if and $tls.existingSecret $tls.certManager.enabled }}
  {{- fail "set only one of tls.existingSecret and tls.certManager.enabled" }}
{{- end }}
{{- if and $tls.certManager.issuerRef (not $tls.certManager.enabled) }}
  {{- fail "tls.certManager.issuerRef needs tls.certManager.enabled=true" }}
{{- end }}
{{- if and $tls.renewal (or $tls.existingSecret $tls.certManager.enabled) }}
  {{- fail "tls.renewal renews only a certificate that Helm generated: set it to 0, and renew the certificate where it was issued" }}
{{- end }}
{{- if and $tls.clientSecret (not $tls.clients) }}
  {{- fail "tls.clientSecret needs tls.clients=true" }}
{{- end }}
{{- if and .Values.http.enabled (not $tls.clients) (not .Values.http.allowPlaintext) }}
  {{- fail "with tls.clients=false, HTTP clients would send their secret unencrypted: set http.enabled=false or http.allowPlaintext=true" }}
{{- end }}
{{- if and .Values.serviceMonitor.enabled (not .Values.secrets.monitoring) }}
  {{- fail "serviceMonitor.enabled needs the read-only token: set secrets.monitoring=true" }}
{{- end }}
{{- range $key, $_ := include "ticketing.labels" . | fromYaml }}
  {{- if hasKey ($.Values.podLabels | default (dict)) $key }}
    {{- fail (printf "the chart sets the label %s: remove it from podLabels" $key) }}
  {{- end }}
{{- end }}

{{- /* The StatefulSet would be accepted, and fail only when it replaces a pod. */}}
{{- $volumes := list "state" "cluster" "peers" "secrets" "tls" }}
{{- range .Values.extraVolumes }}
  {{- if has .name $volumes }}
    {{- fail (printf "the volume name %q is taken: choose another in extraVolumes" .name) }}
  {{- end }}
  {{- $volumes = append $volumes .name }}
{{- end }}
{{- range .Values.extraVolumeMounts }}
  {{- if not (has .name (slice $volumes 5)) }}
    {{- fail (printf "extraVolumeMounts names the volume %q: add it to extraVolumes" .name) }}
  {{- end }}
  {{- if regexMatch "^/var/lib/ticketing(/state(/|$)|$)" (clean .mountPath) }}
    {{- fail (printf "a volume at %s would hide the node's state: choose another mountPath" .mountPath) }}
  {{- end }}
{{- end }}

{{- range $pod, $id := .Values.nodeIds }}
  {{- if gt (int $pod) (int $.Values.replicas) }}
    {{- fail (printf "nodeIds names pod %s, but there are only %v replicas" $pod $.Values.replicas) }}
  {{- end }}
{{- end }}
{{- $ids := regexFindAll "(?m)^id = [0-9]+" (include "ticketing.clusterFile" .) -1 }}
{{- if ne (len $ids) (len (uniq $ids)) }}
  {{- fail (printf "two nodes have the same id (%s): set an unused one in nodeIds" (join ", " $ids)) }}
{{- end }}

{{- /* A node does not start with another id or cluster name than its volume has. */}}
{{- $installed := dig "data" "cluster.toml" "" (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- range $index, $line := regexFindAll "(?m)^id = [0-9]+" $installed (int .Values.replicas) }}
  {{- $pod := toString (add1 $index) }}
  {{- $id := trimPrefix "id = " $line }}
  {{- if and (ne $id $pod) (not (hasKey $.Values.nodeIds $pod)) }}
    {{- fail (printf "pod %s-%s has the node id %s: set nodeIds.%s=%s" $name $pod $id $pod $id) }}
  {{- end }}
{{- end }}
{{- if $installed }}
  {{- if and .Release.IsInstall (not (and .Values.secrets.existingSecret $tls.existingSecret)) }}
    {{- fail (printf "%s is already installed without this release, and must keep its Secrets: set secrets.existingSecret and tls.existingSecret" $name) }}
  {{- end }}
  {{- if not (contains (printf "cluster = %q" .Values.clusterName) $installed) }}
    {{- fail (printf "the installed cluster file has %s: set clusterName to that name" (regexFind "cluster = .*" $installed)) }}
  {{- end }}
{{- end }}

{{- if $tls.certManager.enabled }}
  {{- if dig "metadata" "annotations" "ticketing/names" "" (lookup "v1" "Secret" .Release.Namespace (print $name "-tls")) }}
    {{- fail (printf "cert-manager would overwrite the Secret %s-tls, whose CA clients trust: set tls.certManager.enabled=false, or delete that Secret" $name) }}
  {{- end }}
{{- end }}

{{- /* A Secret that does not exist yet may still come from a controller. */}}
{{- $keys := list "tls.crt" "tls.key" "ca.crt" }}
{{- range list
  (list (include "ticketing.secret" .) (compact (list "clients" "operators" (ternary "monitoring" "" .Values.secrets.monitoring))))
  (list $tls.existingSecret $keys)
  (list $tls.clientSecret $keys) }}
  {{- $secret := and (first .) (lookup "v1" "Secret" $.Release.Namespace (first .)) }}
  {{- range last . }}
    {{- if and $secret (not (dig "data" . "" $secret)) }}
      {{- fail (printf "the Secret %s has no key %q: add it" $secret.metadata.name .) }}
    {{- end }}
  {{- end }}
{{- end }}
