{{/*
The name that all objects and selectors derive from. An installed release must keep it, also where `lookup` finds
nothing, so it depends on the values alone. The chart of raftline 0.1.3 used the release's name, even as a dependency.
It rejected `enabled`, so a dependency with that value is newer, and can leave the release's name to the application.
*/}}
{{- define "raftline.name" }}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride }}
{{- else if or .Values.nameOverride (and (not .Chart.IsRoot) (hasKey .Values "enabled")) }}
{{- .Release.Name }}-{{ .Values.nameOverride | default (.Chart.Name | lower | replace "_" "-") }}
{{- else }}
{{- .Release.Name }}
{{- end }}
{{- end }}

{{/* Tells the dependencies of a release apart: the chart's name or alias, after those of any charts in between. */}}
{{- define "raftline.path" }}
{{- dir .Template.BasePath | splitList "/charts/" | rest | join "/" | default .Chart.Name }}
{{- end }}

{{/* The shards, as YAML. A single one has no number, because a StatefulSet's name and selector cannot change. */}}
{{- define "raftline.shards" }}
{{- $base := include "raftline.name" . }}
{{- $count := int .Values.shards }}
{{- range $index := until $count }}
{{- $name := eq $count 1 | ternary $base (printf "%s-s%d" $base $index) }}
- name: {{ quote $name }}
  labels: {app.kubernetes.io/name: {{ quote $base }}{{ if gt $count 1 }}, shard: s{{ $index }}{{ end }}}
  slots: "{{ div (mul 16384 $index) $count }}-{{ sub (div (mul 16384 (add1 $index)) $count) 1 }}"
  members:
  {{- range until (int (min 3 $.Values.replicas)) }}
    - {{ $name }}-{{ . }}.$(DOMAIN)
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes `root`, `name`, and optionally `labels` and `annotations`, to which it adds the common ones. */}}
{{- define "raftline.metadata" -}}
name: {{ toYaml .name }}
{{- with merge (dict) (.labels | default dict) (.root.Values.commonLabels | default dict) }}
labels: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with merge (dict) (.annotations | default dict) (.root.Values.commonAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
Takes the arguments of `lookup` as a list, and returns its result as JSON. That is empty under `helm template` and
Argo CD. The tests replace this definition.
*/}}
{{- define "raftline.lookup" }}
{{- lookup (index . 0) (index . 1) (index . 2) (index . 3) | toJson }}
{{- end }}

{{/* Not empty if `lookup` reaches a cluster, where even a list without items has fields. */}}
{{- define "raftline.isConnected" }}
{{- if include "raftline.lookup" (list "apps/v1" "StatefulSet" .Release.Namespace "") | fromJson }}true{{ end }}
{{- end }}

{{/* The data of the installed ConfigMap, as JSON. */}}
{{- define "raftline.installed" }}
{{- $name := print (include "raftline.name" .) "-slots" }}
{{- include "raftline.lookup" (list "v1" "ConfigMap" .Release.Namespace $name) | fromJson | dig "data" dict | toJson }}
{{- end }}

{{/*
The `cluster.name` for the ConfigMap, if any. A new sharded release gets its own, because pods reuse addresses. An
installed one keeps what it has, because nodes with different names reject each other. Without a cluster to ask, only a
name that the chart of raftline 0.1.3 could not give shows that the release is not from that chart.
*/}}
{{- define "raftline.clusterName" }}
{{- $name := include "raftline.name" . }}
{{- $installed := include "raftline.installed" . | fromJson }}
{{- if $installed }}
{{- get $installed "cluster.name" }}
{{- else if and (gt (int .Values.shards) 1) (not (hasKey .Values.env "RAFTLINE_CLUSTER__NAME")) }}
{{- if or (ne $name .Release.Name) (include "raftline.isConnected" .) }}
{{- $name }}-{{ sha256sum .Release.Namespace | trunc 8 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "raftline.env" -}}
- name: NAMESPACE
  valueFrom:
    fieldRef: {fieldPath: metadata.namespace}
- name: DOMAIN
  value: {{ include "raftline.name" . }}-nodes.$(NAMESPACE).svc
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
