{{/* Templates with a list as their argument take the root context and the name of a component. */}}

{{- define "switchboard.labels" -}}
app.kubernetes.io/name: switchboard
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "switchboard.domain" -}}
{{- $root := first . -}}
{{ $root.Release.Name }}-{{ last . }}.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
{{- end }}

{{/* Takes the root context, the number of a zone from 1 to 3, and the index of a pod. */}}
{{- define "switchboard.storeAddress" -}}
{{ (first .).Release.Name }}-store-{{ index . 1 }}-{{ last . }}.{{ include "switchboard.domain" (list (first .) "store") }}:7400
{{- end }}

{{- define "switchboard.storeVariable" -}}
{{- $addresses := list }}
{{- range list 1 2 3 }}
{{- $addresses = append $addresses (include "switchboard.storeAddress" (list $ . 0)) }}
{{- end -}}
- { name: SWITCHBOARD_STORE, value: {{ join "," $addresses | quote }} }
{{- end }}

{{/* Takes the root context and the number of a zone. An upgrade must not lower the memory of a node. */}}
{{- define "switchboard.storeResources" -}}
{{- $root := first . -}}
{{- $resources := deepCopy ($root.Values.store.resources | default dict) -}}
{{- $limit := dig "requests" "memory" "" $resources -}}
{{- if $root.Release.IsUpgrade -}}
{{- $running := lookup "apps/v1" "StatefulSet" $root.Release.Namespace (printf "%s-store-%d" $root.Release.Name (last .)) -}}
{{- $container := dig "spec" "template" "spec" "containers" (list dict) $running | first -}}
{{- $limit = dig "resources" "limits" "memory" "" $container -}}
{{- end -}}
{{- if $limit -}}
{{- $resources = merge $resources (dict "limits" (dict "memory" $limit)) -}}
{{- end -}}
{{ toJson $resources }}
{{- end }}

{{- define "switchboard.certificateVariables" -}}
- { name: SWITCHBOARD_CLUSTER_CA, value: /run/switchboard/ca.pem }
- { name: SWITCHBOARD_CLUSTER_CERT, value: /run/switchboard/cluster.pem }
- { name: SWITCHBOARD_CLUSTER_KEY, value: /run/switchboard/cluster.key }
{{- end }}

{{/* It ends with the volumes, so that a pod can add its own. */}}
{{- define "switchboard.pod" -}}
{{- $root := first . -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson $root.Values.imagePullSecrets }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
volumes:
  - name: secrets
    secret: { secretName: {{ $root.Release.Name }}-{{ last . }}, defaultMode: 0440 }
  - name: config
    configMap: { name: {{ $root.Release.Name }}-config }
  - name: scratch
    emptyDir: {}
{{- end }}

{{/* It ends with the mounts, so that a container can add its own. */}}
{{- define "switchboard.container" -}}
image: {{ .Values.image | quote }}
workingDir: /tmp
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
volumeMounts:
  - { name: secrets, mountPath: /run/switchboard, readOnly: true }
  - { name: config, mountPath: /etc/switchboard, readOnly: true }
  - { name: scratch, mountPath: /tmp }
{{- end }}

{{/* The start may take half an hour, because a large store node reads its data first. */}}
{{- define "switchboard.probes" -}}
startupProbe:
  httpGet: { path: /healthz, port: http }
  periodSeconds: 2
  failureThreshold: 900
livenessProbe:
  httpGet: { path: /healthz, port: http }
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: { path: /readyz, port: http }
  periodSeconds: 5
  timeoutSeconds: 3
{{- end }}
