{{- range $component, $port := dict "store" 7400 "gateway" 7415 }}
---
# Gives each pod a name. Processes must reach each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $component }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "switchboard.labels" (list $ $component) | nindent 4 }}
  ports:
    - { name: grpc, port: {{ $port }}, targetPort: grpc }
{{- end }}
---
# The HTTP API and the console.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-api
spec:
  selector: {{- include "switchboard.labels" (list . "store") | nindent 4 }}
  ports:
    - { name: http, port: 7401, targetPort: http }
{{- if (.Values.redis).enabled }}
---
# Every store node answers for every key.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-redis
spec:
  selector: {{- include "switchboard.labels" (list . "store") | nindent 4 }}
  ports:
    - { name: redis, port: 6379, targetPort: redis }
{{- end }}
{{- with .Values.gateway.service }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-devices
  annotations: {{ toJson .annotations }}
spec:
  type: {{ .type }}
  {{- if ne .type "ClusterIP" }}
  # Keeps the addresses of devices, by which a gateway limits connections.
  externalTrafficPolicy: Local
  {{- end }}
  selector: {{- include "switchboard.labels" (list $ "gateway") | nindent 4 }}
  ports:
    - { name: tls, port: {{ .port }}, targetPort: tls }
    {{- if .quic }}
    - { name: quic, port: {{ .port }}, targetPort: quic, protocol: UDP }
    {{- end }}
{{- end }}
