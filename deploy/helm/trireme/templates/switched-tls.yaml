{{- /* Makes no object. Refuses an upgrade that turns TLS on or off by a rolling update. The first new replica could not join the others,
so the update would stop there, while the updated name servers list none of the old replicas. */ -}}
{{- $name := printf "%s-broker-0" (include "trireme.name" .) }}
{{- with (lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec }}
{{- $mounts := (first .template.spec.containers).volumeMounts }}
{{- $hadSecret := false }}
{{- range $mounts }}{{ if eq .name "trireme-tls" }}{{ $hadSecret = true }}{{ end }}{{ end }}
{{- $hasSecret := ($.Values.tls).existingSecret }}
{{- $turnsOn := and $hasSecret (not (include "trireme.mountsTlsFile" (dict "extraVolumeMounts" $mounts))) }}
{{- $turnsOff := and $hadSecret (not $hasSecret) (not (include "trireme.mountsTlsFile" $.Values.broker)) }}
{{- if or $turnsOn $turnsOff }}
{{- fail (printf "this upgrade %s tls.existingSecret, and replicas with and without TLS cannot form a Raft group. If you intend that change, first stop the servers, which keeps their volumes: kubectl -n %s delete statefulset -l app.kubernetes.io/instance=%s --cascade=foreground" (ternary "removes" "adds" $hadSecret) $.Release.Namespace $.Release.Name) }}
{{- end }}
{{- end }}
