{{- if (.Values.backup).claim }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
spec:
  schedule: {{ .Values.backup.schedule | default "17 3 * * *" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # Because of `Forbid`, a pod that is stuck would otherwise keep all later backups from starting.
      activeDeadlineSeconds: {{ .Values.backup.deadlineSeconds | default 21600 | int }}
      template:
        metadata:
          labels: {{- include "switchboard.labels" (list . "backup") | nindent 12 }}
        spec:
          {{- include "switchboard.pod" (list . "operator") | nindent 10 }}
            - name: backups
              persistentVolumeClaim: { claimName: {{ .Values.backup.claim | quote }} }
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "switchboard.container" . | nindent 14 }}
                - { name: backups, mountPath: /backup }
              args: [backup, create, /backup, --keep={{ .Values.backup.keep | default 7 }}]
              env:
                {{- include "switchboard.certificateVariables" . | nindent 16 }}
                {{- include "switchboard.storeVariable" . | nindent 16 }}
{{- end }}
