{{- if .Values.console.enabled }}
{{- $name := printf "%s-console" (include "trireme.name" .) }}
{{- $metricsPort := include "trireme.metricsPort" (dict "root" . "component" "console") }}
{{- $hosts := append .Values.console.hostNames $name }}
{{- if .Values.console.ingress.host }}{{ $hosts = append $hosts .Values.console.ingress.host }}{{ end }}
{{- $hasTls := (.Values.tls).existingSecret }}
{{- $secret := include "trireme.consoleUsersSecret" . }}
{{- if and $secret (ne $secret (toString .Values.console.usersSecret)) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{ include "trireme.labels" . | nindent 4 }}
data:
  {{- $first := printf "admin=%s,1\n" (randAlphaNum 32) | b64enc }}
  users.properties: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "users.properties" $first }}
---
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "trireme.labels" . | nindent 4 }}
    app.kubernetes.io/component: console
spec:
  selector:
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: console
  ports:
    - { name: http, port: 80, targetPort: http{{ if $hasTls }}, appProtocol: https{{ end }} }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "trireme.labels" . | nindent 4 }}
    app.kubernetes.io/component: console
spec:
  # Sign-ins are kept in memory.
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: console
  template:
    metadata: {{ include "trireme.podMetadata" (dict "root" . "values" .Values.console "own" (dict "app.kubernetes.io/component" "console")) | nindent 6 }}
    spec:
      {{- include "trireme.podSpec" (dict "root" . "values" .Values.console) | nindent 6 }}
      containers:
        - name: console
          image: {{ include "trireme.image" (dict "root" . "program" "console") }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env: {{ include "trireme.env" (dict "root" . "values" .Values.console) | nindent 12 }}
          args:
            - --set=namesrvAddr={{ include "trireme.nameServers" . }}
            {{- if .Values.console.configSecret }}
            - --configFile=/etc/trireme/config/console.conf
            {{- end }}
            {{- include "trireme.securityArguments" (dict "root" . "part" "console") | nindent 12 }}
            {{- if $secret }}
            - --set=usersFile=/etc/trireme/users/users.properties
            {{- else }}
            - --set=usersFile=/data/users.properties
            - --set=makeUsersFile=true
            - --set=printGeneratedPassword=false
            {{- end }}
            - --set=readOnly={{ .Values.console.readOnly }}
            {{- if .Values.console.probe }}
            - --set=probeEnable=true
            {{- $hasGrpc := or (.Values.proxy).enabled (ne (dig "grpcServerPort" 8081 (.Values.broker.config | default dict) | toString) "0") }}
            {{- /* On unless it is false: `helm upgrade --reuse-values` has no default for it. */}}
            {{- if and $hasGrpc (ne (toString .Values.console.probeGrpc) "false") }}
            - --set=probeGrpcAddress={{ include "trireme.name" . }}-grpc.{{ .Release.Namespace }}.svc:8081
            {{- end }}
            {{- end }}
            - --set=hostNames={{ join ";" $hosts }}
            {{- with $metricsPort }}
            {{- include "trireme.metricsSettings" . | nindent 12 }}
            {{- end }}
          ports:
            - { name: http, containerPort: 8088 }
            {{- with $metricsPort }}
            - { name: metrics, containerPort: {{ . }} }
            {{- end }}
          readinessProbe:
            exec:
              command:
                - /bin/mqconsole
                - --health
                {{- if .Values.console.configSecret }}
                # It may enforce TLS.
                - --configFile=/etc/trireme/config/console.conf
                {{- end }}
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe:
            tcpSocket: { port: http }
            periodSeconds: 10
          resources: {{ include "trireme.resources" (dict "root" . "values" .Values.console) | nindent 12 }}
          securityContext: {{ include "trireme.replaced" (dict "defaults" (include "trireme.containerSecurity" .) "given" .Values.console.securityContext) | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- include "trireme.securityMounts" . | nindent 12 }}
            {{- if $secret }}
            - { name: users, mountPath: /etc/trireme/users, readOnly: true }
            {{- end }}
            {{- if .Values.console.configSecret }}
            - { name: config, mountPath: /etc/trireme/config, readOnly: true }
            {{- end }}
            {{- with .Values.console.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- include "trireme.securityVolumes" . | nindent 8 }}
        - name: data
          emptyDir: {}
        {{- with $secret }}
        - name: users
          secret: { secretName: {{ . }} }
        {{- end }}
        {{- with .Values.console.configSecret }}
        - name: config
          secret: { secretName: {{ . }} }
        {{- end }}
        {{- with .Values.console.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- if .Values.console.ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  labels: {{ include "trireme.labels" . | nindent 4 }}
  {{- if $hasTls }}
  annotations:
    nginx.ingress.kubernetes.io/backend-protocol: HTTPS
  {{- end }}
spec:
  {{- with .Values.console.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  rules:
    - host: {{ required "console.ingress.host is needed" .Values.console.ingress.host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: { service: { name: {{ $name }}, port: { name: http } } }
  {{- with .Values.console.ingress.tlsSecret }}
  tls:
    - hosts: [{{ $.Values.console.ingress.host }}]
      secretName: {{ . }}
  {{- end }}
{{- end }}
{{- end }}
