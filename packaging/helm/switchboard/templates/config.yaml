apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
data:
  store.toml: {{ .Values.store.config | quote }}
  gateway.toml: {{ .Values.gateway.config | quote }}
  chat.toml: {{ .Values.gateway.chatConfig | quote }}
