{{- /* After each change of the release: wait for the brokers, give new groups the cluster's resources, and apply `resources`. */ -}}
{{- $name := include "trireme.name" . }}
{{- $waits := list }}
{{- $added := list }}
{{- range $group := until (int .Values.groups) }}
{{- $brokerName := printf "broker-%d" $group }}
{{- /* This succeeds once the name servers list the group, and the group has a leader and the administrator. */}}
{{- $waits = append $waits (dict "name" $brokerName "args" (list "listUser" "-b" $brokerName)) }}
{{- if include "trireme.isAddedByHook" (dict "root" $ "group" $group) }}{{ $added = append $added $brokerName }}{{ end }}
{{- end }}

{{- if or $added .Values.resources }}
---
{{ include "trireme.hook" (dict "root" . "name" "wait" "weight" 0 "logPolicy" "hook-failed" "restartPolicy" "OnFailure" "retries" (mul 10 (len $waits)) "containers" $waits) }}
{{- end }}

{{- range $weight, $brokerName := $added }}
{{- $add := dict "name" "add-broker" "args" (list "addBroker" "-b" $brokerName "--ifNew" "--keepOrder") }}
---
{{ include "trireme.hook" (dict "root" $ "name" (print "add-" $brokerName) "weight" (add1 $weight) "restartPolicy" "Never" "retries" 2 "containers" (list $add)) }}
{{- end }}

{{- with .Values.resources }}
{{- $text := kindIs "string" . | ternary . (toYaml .) }}
{{- if regexMatch `(?m)^([^#\n]*[\s"'{,])?password["']?\s*:\s` $text }}
{{- fail "resources has a key `password`, and is stored in a ConfigMap. Use passwordEnv, with a Secret in applyResources.secrets" }}
{{- end }}
{{- $options := $.Values.applyResources | default dict }}
{{- $args := list "applyResources" "-c" $.Values.clusterName "-f" "/etc/trireme-resources/resources.yaml" }}
{{- if $options.prune }}{{ $args = append $args "--prune" }}{{ end }}
{{- if $options.force }}{{ $args = append $args "--force" }}{{ end }}
{{- $sources := list (dict "configMap" (dict "name" (print $name "-resources"))) }}
{{- range $options.secrets }}{{ $sources = append $sources (dict "secret" (dict "name" .)) }}{{ end }}
{{- $volume := dict "name" "trireme-resources" "projected" (dict "sources" $sources) }}
{{- $mount := dict "name" "trireme-resources" "mountPath" "/etc/trireme-resources" "readOnly" true }}
{{- $apply := dict "name" "apply-resources" "args" $args "secrets" $options.secrets "mounts" (list $mount) "sizedAs" $.Values.console }}
---
# Not a hook, so that Argo CD notices a changed file.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-resources
  labels: {{ include "trireme.labels" $ | nindent 4 }}
data:
  resources.yaml: {{ quote $text }}
---
{{ include "trireme.hook" (dict "root" $ "name" "resources" "weight" (add1 (len $added)) "restartPolicy" "Never" "retries" 2 "containers" (list $apply) "volumes" (list $volume)) }}
{{- end }}
