{{- if .Values.operator.enabled }}
{{- $labels := include "switchboard.labels" (list . "operator") -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-operator
  labels: {{- $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "switchboard.pod" (list . "operator") | nindent 6 }}
      terminationGracePeriodSeconds: 1
      containers:
        - name: operator
          {{- include "switchboard.container" . | nindent 10 }}
          command: [sleep, infinity]
          env:
            {{- include "switchboard.certificateVariables" . | nindent 12 }}
            {{- include "switchboard.storeVariable" . | nindent 12 }}
{{- end }}
