{{/* The shards, as YAML. A single one has no number, because a StatefulSet's name and selector cannot change. */}}
{{- define "raftline.shards" }}
{{- $count := int .Values.shards }}
{{- range $index := until $count }}
{{- $name := eq $count 1 | ternary $.Release.Name (printf "%s-s%d" $.Release.Name $index) }}
- name: {{ $name }}
  labels: "{app.kubernetes.io/name: {{ $.Release.Name }}{{ if gt $count 1 }}, shard: s{{ $index }}{{ end }}}"
  slots: "{{ div (mul 16384 $index) $count }}-{{ sub (div (mul 16384 (add1 $index)) $count) 1 }}"
  members:
  {{- range until (int (min 3 $.Values.replicas)) }}
    - {{ $name }}-{{ . }}.$(DOMAIN)
  {{- end }}
{{- end }}
{{- end }}

{{/* The data of the installed ConfigMap, as JSON. `lookup` finds nothing under `helm template`. */}}
{{- define "raftline.installed" }}
{{- lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-slots") | dig "data" dict | toJson }}
{{- end }}

{{/*
The `cluster.name` for the ConfigMap, if any. A new sharded release gets its own, because pods reuse addresses. An
installed one keeps what it has, because nodes with different names reject each other.
*/}}
{{- define "raftline.clusterName" }}
{{- $installed := include "raftline.installed" . | fromJson }}
{{- if $installed }}
{{- get $installed "cluster.name" }}
{{- else if and (gt (int .Values.shards) 1) (not (hasKey .Values.env "RAFTLINE_CLUSTER__NAME")) }}
{{- .Release.Name }}-{{ sha256sum .Release.Namespace | trunc 8 }}
{{- end }}
{{- end }}

{{- define "raftline.pod" -}}
automountServiceAccountToken: false
# The variables of a Service would have raftline's own prefix.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* Takes the labels of the pods to keep apart. */}}
{{- define "raftline.affinity" -}}
# Two nodes on one machine fail together. Make this a requirement if you have enough machines.
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{ . }}
{{- end }}

{{- define "raftline.container" -}}
image: {{ quote .Values.image }}
# Writes that add data get OOM at 80% of the memory limit. A CPU limit would delay heartbeats.
resources:
  requests: {cpu: {{ .Values.cpu }}, memory: {{ .Values.memory }}}
  limits: {memory: {{ .Values.memory }}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "raftline.env" -}}
- name: NAMESPACE
  valueFrom:
    fieldRef: {fieldPath: metadata.namespace}
- name: DOMAIN
  value: {{ .Release.Name }}-nodes.$(NAMESPACE).svc
# For the tools.
- name: RAFTLINE_PASSWORD_FILE
  value: /etc/raftline/password
{{- if .Values.tls.clientSecret }}
- name: RAFTLINE_CA
  value: /tls/client/ca.crt
{{- end }}
{{- end }}

{{/* Takes `storage` and `storageClass`. */}}
{{- define "raftline.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ .storage }}}
{{- end }}
