{{- if (.Values.proxy).enabled }}
{{- /* The proxy takes the place of the brokers' gRPC endpoints, so it has their settings for that. */}}
{{- $shared := list "authenticationEnabled" "authenticationWhitelist" "connectionsMax" "defaultTopicMessageType" "enableTopicMessageTypeCheck" "innerClientAuthenticationCredentials" "maxDelayTimeMills" "maxMessageSize" "openToAll" "proxyProtocolTrustedPeers" }}
{{- $config := deepCopy (.Values.proxy.config | default dict) }}
{{- $ofBrokers := deepCopy (.Values.broker.config | default dict) }}
{{- /* The brokers check a client's signature for the proxy, so it has one key for both kinds of users. */}}
{{- if eq (toString $ofBrokers.aclEnable) "true" }}{{ $_ := set $ofBrokers "authenticationEnabled" true }}{{ end }}
{{- range $key, $value := $ofBrokers }}
{{- if and (or (has $key $shared) (hasPrefix "tls." $key)) (not (hasKey $config $key)) }}{{ $_ := set $config $key $value }}{{ end }}
{{- end }}
{{- /* It cannot inherit their volumes, which may be claims of one node. */}}
{{- $readsTlsFiles := or (include "trireme.mountsTlsFile" .Values.broker) (regexMatch `tls\.\S+Path` (keys $config | join " ")) }}
{{- if and $readsTlsFiles .Values.broker.extraVolumeMounts (not .Values.proxy.extraVolumeMounts) }}
{{- fail "The proxy needs the TLS files of broker.extraVolumeMounts too. Add them to proxy.extraVolumes and proxy.extraVolumeMounts" }}
{{- end }}
{{- $proxy := merge (dict "config" $config "configSecret" .Values.broker.configSecret) (omit .Values.proxy "config") }}
{{- /* `helm upgrade --reuse-values` has no defaults for a release that is older than the proxy. */}}
{{- range $key, $default := include "trireme.proxyDefaults" . | fromYaml }}
{{- if not (hasKey $proxy $key) }}{{ $_ := set $proxy $key $default }}{{ end }}
{{- end }}
# A client's gRPC connection stays on its node. The proxy notices a broker that no longer responds, which stock clients do not.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "trireme.name" . }}-proxy
  labels:
    {{- include "trireme.labels" . | nindent 4 }}
    app.kubernetes.io/component: proxy
spec:
  # A node without a ready proxy drops its clients' connections, so the new pod starts before the old one stops.
  updateStrategy:
    rollingUpdate: { maxSurge: 25%, maxUnavailable: 0 }
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: proxy
  template:
    metadata: {{ include "trireme.podMetadata" (dict "root" . "values" $proxy "own" (dict "app.kubernetes.io/component" "proxy")) | nindent 6 }}
    spec:
      {{- include "trireme.podSpec" (dict "root" . "values" $proxy) | nindent 6 }}
      terminationGracePeriodSeconds: {{ add (dig "shutdownWaitTimeSeconds" 30 $config) 15 }}
      containers:
        - name: proxy
          image: {{ include "trireme.image" (dict "root" . "program" "broker") }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env: {{ include "trireme.env" (dict "root" . "values" $proxy) | nindent 12 }}
          command: [/bin/mqproxy]
          args:
            {{- if $proxy.configSecret }}
            - --configFile=/etc/trireme/broker.conf
            {{- end }}
            - --set=namesrvAddr={{ include "trireme.nameServers" . }}
            {{- include "trireme.settings" $config | nindent 12 }}
            {{- include "trireme.securityArguments" (dict "root" . "part" "proxy" "values" $proxy) | nindent 12 }}
            - --set=grpcServerPort=8081
          ports:
            - { name: grpc, containerPort: 8081 }
          readinessProbe:
            # A stopping proxy serves for 3 s more, until the node sends new connections to its successor.
            httpGet: { path: "/readyz?drain=3", port: grpc }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 10
          livenessProbe:
            httpGet: { path: /livez, port: grpc }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 4
            terminationGracePeriodSeconds: 1
          resources: {{ include "trireme.resources" (dict "root" . "values" $proxy) | nindent 12 }}
          securityContext: {{ include "trireme.replaced" (dict "defaults" (include "trireme.containerSecurity" .) "given" $proxy.securityContext) | nindent 12 }}
          volumeMounts: {{ include "trireme.mounts" (dict "root" . "values" $proxy) | nindent 12 }}
      volumes:
        - { name: data, emptyDir: {} }
        {{- include "trireme.volumes" (dict "root" . "values" $proxy) | nindent 8 }}
{{- end }}

{{- define "trireme.proxyDefaults" -}}
resources:
  requests: { cpu: 50m, memory: 64Mi }
nodeSelector: { kubernetes.io/os: linux }
tolerations: [{ operator: Exists }]
{{- end }}
