{{- /* Makes no object. Refuses an upgrade that could stop a group which still serves. With the policy Parallel, a rolling update
restarts the pod with the highest index although one with a lower index is not ready. That is safe only if replica 2 itself is the
missing one, because the update then waits for it. A group with fewer than two ready replicas has no majority to lose. Pods
without a StatefulSet, as while their disks grow, need the upgrade to get one. */ -}}
{{- if not .Values.broker.upgradeWhileDegraded }}
{{- range $group := until (int .Values.groups) }}
{{- $name := printf "%s-broker-%d" (include "trireme.name" $) $group }}
{{- $unready := list 0 1 2 }}
{{- range $replica := until 3 }}
{{- range (lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $replica) | dig "status" "conditions" list) }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $unready = without $unready $replica }}{{ end }}
{{- end }}
{{- end }}
{{- if and (eq (len $unready) 1) (not (has 2 $unready)) (lookup "apps/v1" "StatefulSet" $.Release.Namespace $name) }}
{{- fail (printf "the pod %s-%d is not ready, so broker-%d would take no message if this upgrade restarted another replica. Wait until it is ready. If it needs this upgrade, or no broker changes, add --set broker.upgradeWhileDegraded=true, and set it to false afterwards" $name (first $unready) $group) }}
{{- end }}
{{- end }}
{{- end }}
