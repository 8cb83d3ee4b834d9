{{- $labels := include "switchboard.labels" (list . "store") }}
{{- range $index, $zone := .Values.zones }}
{{- $number := add1 $index }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $.Release.Name }}-store-{{ $number }}
  labels: {{- $labels | nindent 4 }}
spec:
  serviceName: {{ $.Release.Name }}-store
  replicas: {{ $.Values.store.nodesPerZone }}
  # A node is ready only with a majority, so it must not wait for another one.
  podManagementPolicy: Parallel
  # Rolling updates ignore disruption budgets, and would stop a node in all three zones at once.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: {{- $labels | nindent 6 }}
      switchboard/zone: {{ $number | quote }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
        switchboard/zone: {{ $number | quote }}
    spec:
      {{- include "switchboard.pod" (list $ "store") | nindent 6 }}
      nodeSelector:
        topology.kubernetes.io/zone: {{ $zone | quote }}
      tolerations: {{ toJson $.Values.store.tolerations }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- $labels | nindent 18 }}
      containers:
        - name: store
          {{- include "switchboard.container" $ | nindent 10 }}
            - { name: data, mountPath: /var/lib/switchboard }
          args:
            - store
            - --config=/etc/switchboard/store.toml
            - --data=/var/lib/switchboard/data
            - --node-id={{ $number }}$(POD_INDEX)
            - --listen=0.0.0.0:7400
            - --advertise={{ include "switchboard.storeAddress" (list $ $number "$(POD_INDEX)") }}
            - --http=0.0.0.0:7401
            {{- if ($.Values.redis).enabled }}
            - --listen-resp=0.0.0.0:6379
            - --tls-resp-cert=/run/switchboard/redis.pem
            - --tls-resp-key=/run/switchboard/redis.key
            {{- end }}
            # For the HTTP port, which has no TLS. The gRPC port still demands certificates.
            - --insecure
          env:
            {{- include "switchboard.certificateVariables" $ | nindent 12 }}
            - name: POD_INDEX
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            {{- if and ($.Values.redis).enabled (not (contains "resp_password_file" $.Values.store.config)) }}
            # The Secret of an earlier release has no password.
            - name: SWITCHBOARD_RESP_PASSWORD
              valueFrom:
                secretKeyRef: { name: {{ $.Release.Name }}-store, key: redis-password, optional: true }
            {{- end }}
          ports:
            - { name: grpc, containerPort: 7400 }
            - { name: http, containerPort: 7401 }
            {{- if ($.Values.redis).enabled }}
            - { name: redis, containerPort: 6379 }
            {{- end }}
          resources: {{ include "switchboard.storeResources" (list $ $number) }}
          {{- include "switchboard.probes" $ | nindent 10 }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.store.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ $.Values.store.storage | quote }} }
{{- end }}
