{{- if (.Values.tls).existingSecret }}
{{- /* A Secret that does not exist yet is no error: cert-manager may be about to create it. */}}
{{- with (lookup "v1" "Secret" .Release.Namespace .Values.tls.existingSecret).data }}
{{- if not (and (hasKey . "tls.crt") (hasKey . "tls.key") (hasKey . "ca.crt")) }}
{{- fail (printf "tls.existingSecret needs the keys tls.crt, tls.key and ca.crt, but the Secret %s has %s. Add the missing keys: see \"Production settings\" in docs/kubernetes.md" $.Values.tls.existingSecret (keys . | sortAlpha | join ", ")) }}
{{- end }}
{{- end }}
# mqadmin and the probes read this file. The servers get the same settings as arguments.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "trireme.name" . }}-tls
  labels: {{ include "trireme.labels" . | nindent 4 }}
data:
  tls.properties: |
    {{- include "trireme.tlsSettings" . | replace ": " "=" | nindent 4 }}
{{- else if (.Values.tls).allowPlainClients }}
{{- fail "tls.allowPlainClients needs tls.existingSecret" }}
{{- end }}
