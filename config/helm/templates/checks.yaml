{{- /* Rejects a harmful change before any object is touched. `lookup` finds nothing under `helm template`. */}}
{{- $name := include "raftline.name" . }}
{{- $path := include "raftline.path" . }}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$" $name) }}
  {{- $rule := "must start with a letter, not end with a hyphen, and have at most 40 letters, digits and hyphens" }}
  {{- fail (printf "the name %q %s; set fullnameOverride, or rename the release" $name $rule) }}
{{- end }}

{{- /* `.Release` is the only value that the dependencies of one chart share. */}}
{{- $key := print "raftline/" $name }}
{{- with get .Release $key }}
  {{- $remedy := "set fullnameOverride for the new one" }}
  {{- fail (printf "the dependencies %s and %s are both named %s; %s" . $path $name $remedy) }}
{{- end }}
{{- $_ := set .Release $key $path }}

{{- range $value := list "commonLabels" "podLabels" }}
  {{- range $label := list "app.kubernetes.io/name" "shard" "restores" }}
    {{- if hasKey (get $.Values $value | default dict) $label }}
      {{- fail (printf "%s cannot set %s, by which the chart selects pods and volumes" $value $label) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if and (eq (toString .Values.redisMode) "sentinel") (gt (int .Values.shards) 1) }}
  {{- fail "redisMode=sentinel excludes shards, which need Cluster clients" }}
{{- end }}

{{- if and .Values.restore .Release.IsUpgrade }}
  {{- fail (printf "restore=%v would stop all nodes; use it only with `helm template`" .Values.restore) }}
{{- end }}

{{- $sets := dict }}
{{- range (include "raftline.lookup" (list "apps/v1" "StatefulSet" .Release.Namespace "") | fromJson).items }}
  {{- $_ := set $sets .metadata.name . }}
{{- end }}

{{- $installed := omit (include "raftline.installed" . | fromJson) "cluster.name" | len }}
{{- if hasKey $sets $name }}
  {{- $installed = 1 }}
{{- end }}
{{- if and $installed (ne $installed (int .Values.shards)) }}
  {{- $remedy := "restore or import the data into a release with another name" }}
  {{- fail (printf "shards cannot change from %d to %v, as no key would move; %s" $installed .Values.shards $remedy) }}
{{- end }}

{{- /* A chart from `helm create` takes the release's name too, if that contains its own. */}}
{{- $isDefault := and (eq $name .Release.Name) (not .Values.fullnameOverride) }}
{{- if and $isDefault (not $installed) (include "raftline.isConnected" .) }}
  {{- range $parent := splitList "/charts/" .Template.BasePath | initial }}
    {{- if contains $parent $name }}
      {{- $remedy := printf "set %s.enabled=true or %s.fullnameOverride" $.Chart.Name $.Chart.Name }}
      {{- fail (printf "the name %s may clash with the objects of the chart %s; %s" $name $parent $remedy) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* A StatefulSet from the chart of raftline 0.1.3 does not say which dependency it belongs to. */}}
{{- range $sets }}
  {{- $annotations := .metadata.annotations | default dict }}
  {{- $isNode := eq (first .spec.template.spec.containers).name "raftline" }}
  {{- $isInRelease := eq (get $annotations "meta.helm.sh/release-name") $.Release.Name }}
  {{- $chart := get $annotations "raftline/chart" | default (empty $installed | ternary $path "") }}
  {{- $current := .spec.serviceName | default "" | trimSuffix "-nodes" }}
  {{- if and $isNode $isInRelease (eq $chart $path) (ne $current $name) }}
    {{- $remedy := printf "set fullnameOverride=%s, or if this dependency is new, upgrade without it first" $current }}
    {{- fail (printf "the name cannot change from %s to %s, as no key would move; %s" $current $name $remedy) }}
  {{- end }}
{{- end }}

{{- range include "raftline.shards" . | fromYamlArray }}
  {{- $set := get $sets .name | default dict }}
  {{- $running := dig "spec" "replicas" 0 $set | int }}
  {{- if gt (sub $running $.Values.replicas) 1 }}
    {{- $remedy := "shrink by one at a time, after RAFT REMOVE" }}
    {{- fail (printf "%s has %d replicas, and %v may end its quorum; %s" .name $running $.Values.replicas $remedy) }}
  {{- end }}
  {{- /* The installed revision is the target of a rollback, and needs the hook of rollback.yaml. */}}
  {{- $hasHook := dig "metadata" "annotations" "raftline/chart" "" $set }}
  {{- if and $.Release.IsUpgrade $set (not $hasHook) (lt $running (int $.Values.replicas)) }}
    {{- $remedy := printf "upgrade with replicas=%d first, and then grow" $running }}
    {{- fail (printf "%s is from an earlier chart, and a rollback to it would stop the new voters; %s" .name $remedy) }}
  {{- end }}
{{- end }}
