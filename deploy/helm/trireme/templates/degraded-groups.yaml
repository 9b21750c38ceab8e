{{- /* Makes no object. Refuses an upgrade that could stop a group which still serves. With the policy Parallel, a rolling update
restarts the pod with the highest index although one with a lower index is not ready. That is safe only if replica 2 itself is the
missing one, because the update then waits for it. A group with fewer than two ready replicas has no majority to lose. */ -}}
{{- if not .Values.broker.upgradeWhileDegraded }}
{{- range $group := until (int .Values.groups) }}
{{- $name := printf "%s-broker-%d" (include "trireme.name" $) $group }}
{{- $unready := list 0 1 2 }}
{{- range $replica := until 3 }}
{{- range (lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $replica) | dig "status" "conditions" list) }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $unready = without $unready $replica }}{{ end }}
{{- end }}
{{- end }}
{{- if and (eq (len $unready) 1) (not (has 2 $unready)) }}
{{- fail (printf "the pod %s-%d is not ready, so broker-%d would take no message while a rolling update restarts another replica. Wait until it is ready. If it needs this upgrade, accept the pause with --set broker.upgradeWhileDegraded=true, and set it to false afterwards" $name (first $unready) $group) }}
{{- end }}
{{- end }}
{{- end }}
