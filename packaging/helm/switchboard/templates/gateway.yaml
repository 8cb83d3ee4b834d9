{{- $labels := include "switchboard.labels" (list . "gateway") -}}
{{- $identity := .Values.attachments.s3.webIdentity | default dict -}}
{{- $isInConfig := regexMatch "(?m)^\\s*auth_(audience|keys|secret_file)\\s*=" (toString .Values.gateway.config) -}}
{{- if and .Values.gateway.authIssuer (not .Values.gateway.authAudience) (not $isInConfig) -}}
{{- fail "gateway.authAudience is missing: set it to the `aud` of your application's login tokens" -}}
{{- end -}}
# A gateway keeps its name over restarts, so that the sessions of its old process end at once.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-gateway
  labels: {{- $labels | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-gateway
  replicas: {{ .Values.gateway.replicas }}
  podManagementPolicy: Parallel
  # The devices of one gateway reconnect before the next gateway stops.
  minReadySeconds: 30
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations:
        checksum/config: {{ list .Values.gateway.config .Values.gateway.chatConfig | toJson | sha256sum | quote }}
    spec:
      {{- include "switchboard.pod" (list . "gateway") | nindent 6 }}
        {{- with .Values.attachments.claim }}
        - name: attachments
          persistentVolumeClaim: { claimName: {{ quote . }} }
        {{- end }}
      {{- if $identity.roleArn }}
        - name: s3-identity
          projected:
            sources:
              - serviceAccountToken: { path: token, audience: {{ quote $identity.audience }} }
      serviceAccountName: {{ quote $identity.serviceAccount }}
      {{- end }}
      tolerations: {{ toJson .Values.gateway.tolerations }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      containers:
        - name: gateway
          {{- include "switchboard.container" . | nindent 10 }}
            {{- if .Values.attachments.claim }}
            - { name: attachments, mountPath: /var/lib/switchboard }
            {{- end }}
            {{- if $identity.roleArn }}
            - { name: s3-identity, mountPath: /run/s3-identity, readOnly: true }
            {{- end }}
          args:
            - gateway
            - --config=/etc/switchboard/gateway.toml
            - --with-chat
            - --chat-config=/etc/switchboard/chat.toml
            - --name=$(POD_NAME)
            - --listen=0.0.0.0:7415
            - --advertise=$(POD_NAME).{{ include "switchboard.domain" (list . "gateway") }}:7415
            - --listen-tls=0.0.0.0:7411
            - --listen-quic=0.0.0.0:7413
            - --tls-cert=/run/switchboard/devices.pem
            - --tls-key=/run/switchboard/devices.key
            {{- with .Values.gateway.authIssuer }}
            - {{ print "--auth-issuer=" . | quote }}
            {{- else }}
            - --auth-keys=/run/switchboard/login-key.pub
            {{- end }}
            {{- with .Values.gateway.authAudience }}
            - {{ print "--auth-audience=" . | quote }}
            {{- end }}
            - --http=0.0.0.0:7416
            # For the HTTP port, which has no TLS. Certificates and login tokens are still checked.
            - --insecure
          env:
            {{- include "switchboard.certificateVariables" . | nindent 12 }}
            {{- include "switchboard.storeVariable" . | nindent 12 }}
            {{- with .Values.attachments }}
            {{- if .s3.url }}
            - { name: SWITCHBOARD_ATTACHMENTS__S3_URL, value: {{ quote .s3.url }} }
            - { name: SWITCHBOARD_ATTACHMENTS__S3_BUCKET, value: {{ quote .s3.bucket }} }
            - { name: SWITCHBOARD_ATTACHMENTS__S3_REGION, value: {{ quote .s3.region }} }
            {{- if $identity.roleArn }}
            - { name: SWITCHBOARD_ATTACHMENTS__S3_WEB_IDENTITY_FILE, value: /run/s3-identity/token }
            - { name: SWITCHBOARD_ATTACHMENTS__S3_ROLE_ARN, value: {{ quote $identity.roleArn }} }
            - { name: SWITCHBOARD_ATTACHMENTS__S3_STS_URL, value: {{ quote $identity.stsUrl }} }
            {{- else if .s3.credentialsFile }}
            - { name: SWITCHBOARD_ATTACHMENTS__S3_CREDENTIALS_FILE, value: /run/switchboard/s3-credentials }
            {{- else }}
            - { name: SWITCHBOARD_ATTACHMENTS__S3_ACCESS_KEY_ID, value: {{ quote .s3.accessKeyId }} }
            - { name: SWITCHBOARD_ATTACHMENTS__S3_SECRET_FILE, value: /run/switchboard/s3-secret }
            {{- end }}
            {{- else if .claim }}
            - { name: SWITCHBOARD_ATTACHMENTS__DIRECTORY, value: /var/lib/switchboard/attachments }
            {{- else }}
            - { name: SWITCHBOARD_ATTACHMENTS__QUOTA_BYTES, value: "0" }
            {{- end }}
            {{- end }}
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
          ports:
            - { name: tls, containerPort: 7411 }
            - { name: quic, containerPort: 7413, protocol: UDP }
            - { name: grpc, containerPort: 7415 }
            - { name: http, containerPort: 7416 }
            - { name: chat, containerPort: 7420 }
          resources: {{ toJson .Values.gateway.resources }}
          {{- include "switchboard.probes" . | nindent 10 }}
