{{- /* Rejects a harmful change before any object is touched. `lookup` finds nothing under `helm template`. */}}
{{- $name := .Release.Name }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" $name) }}
  {{- fail "the release's name must start with a letter, and have at most 40 letters, digits and hyphens" }}
{{- end }}

{{- if and .Values.restore .Release.IsUpgrade }}
  {{- fail "restore=true would stop all nodes; use it only with `helm template`" }}
{{- end }}

{{- $installed := omit (include "raftline.installed" . | fromJson) "cluster.name" | len }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- $installed = 1 }}
{{- end }}
{{- if and $installed (ne $installed (int .Values.shards)) }}
  {{- $remedy := "restore or import the data into a release with another name" }}
  {{- fail (printf "shards cannot change from %d to %v, as no key would move; %s" $installed .Values.shards $remedy) }}
{{- end }}

{{- range include "raftline.shards" . | fromYamlArray }}
  {{- $running := lookup "apps/v1" "StatefulSet" $.Release.Namespace .name | dig "spec" "replicas" 0 }}
  {{- if gt (sub $running $.Values.replicas) 1 }}
    {{- $remedy := "shrink by one at a time, after RAFT REMOVE" }}
    {{- fail (printf "%s has %d replicas, and %v may end its quorum; %s" .name $running $.Values.replicas $remedy) }}
  {{- end }}
{{- end }}
