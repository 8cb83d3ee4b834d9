{{- $peers := list }}
{{- range list 1 2 3 }}
{{- $peers = append $peers (printf "%d0=%s" . (include "switchboard.storeAddress" (list $ . 0))) }}
{{- end -}}
# Creates the cluster with one node of each zone, then adds all nodes with their zones. It is not a
# hook: `helm install --wait` runs those when the nodes are ready, which needs this job.
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot be changed, so other values give another job.
  name: {{ .Release.Name }}-init-{{ list .Values .Chart.Version | toJson | sha256sum | trunc 8 }}
spec:
  activeDeadlineSeconds: 3600
  template:
    metadata:
      labels: {{- include "switchboard.labels" (list . "init") | nindent 8 }}
    spec:
      {{- include "switchboard.pod" (list . "operator") | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: init
          {{- include "switchboard.container" . | nindent 10 }}
          env:
            {{- include "switchboard.certificateVariables" . | nindent 12 }}
            {{- include "switchboard.storeVariable" . | nindent 12 }}
          command: [bash, -euc]
          args:
            - |
              # Up to release 0.7.0, a repeated `cluster init` raises the format and prevents a rollback.
              switchboard node list || until switchboard cluster init --shards {{ .Values.shards }} \
                --store {{ include "switchboard.storeAddress" (list . 1 0) }} \
                --peers {{ join "," $peers }}; do sleep 1; done
              add() { until switchboard node add "$1" "$2" --zone "$3"; do sleep 1; done; }
              {{- range $pod := until (int .Values.store.nodesPerZone) }}
              {{- range $index, $zone := $.Values.zones }}
              add {{ add1 $index }}{{ $pod }} {{ include "switchboard.storeAddress" (list $ (add1 $index) $pod) }} {{ $zone | replace "'" "'\\''" | squote }}
              {{- end }}
              {{- end }}
