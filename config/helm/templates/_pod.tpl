{{/*
What all pods share. `helm upgrade --reuse-values` takes the defaults from the installed chart, so any value that the
schema does not require may be missing.
*/}}

{{/* Takes `root` and `labels`. */}}
{{- define "raftline.podMetadata" -}}
{{- $values := .root.Values -}}
{{- $labels := merge (dict) .labels ($values.podLabels | default dict) ($values.commonLabels | default dict) -}}
labels: {{- toYaml $labels | nindent 2 }}
{{- with merge (dict) ($values.podAnnotations | default dict) ($values.commonAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The name of the pods' ServiceAccount, if any. */}}
{{- define "raftline.account" }}
{{- with .Values.serviceAccount }}
{{- .name | default (.create | default false | ternary (include "raftline.name" $) "") }}
{{- end }}
{{- end }}

{{/* Takes `root`, and optionally an `account` to use in place of the release's. */}}
{{- define "raftline.pod" -}}
{{- $values := .root.Values -}}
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
{{- $secrets := list }}
{{- /* The schema leaves `global` to the parent chart, and some charts put a single secret there. */}}
{{- $global := ($values.global).imagePullSecrets | default list }}
{{- range concat (kindIs "slice" $global | ternary $global (list $global)) ($values.imagePullSecrets | default list) }}
  {{- $secrets = append $secrets (kindIs "string" . | ternary (dict "name" .) .) }}
{{- end }}
{{- $fields := pick $values "nodeSelector" "tolerations" "priorityClassName" }}
{{- $_ := set $fields "imagePullSecrets" (uniq $secrets) }}
{{- $_ := set $fields "serviceAccountName" (.account | default (include "raftline.account" .root)) }}
{{- /* The API server fills this alias, and restores the name from it. Helm removes it only if it has set it too. */}}
{{- $_ := set $fields "serviceAccount" $fields.serviceAccountName }}
{{- range $field, $value := $fields }}
{{- if $value }}
{{ dict $field $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Takes `root`, and the `labels` of the pods to keep apart, which each rule without a `labelSelector` gets. With `isJob`,
it omits the anti-affinity, which could leave no machine for the pod once each has a node.
*/}}
{{- define "raftline.placement" -}}
{{- $affinity := .root.Values.affinity | default dict | deepCopy }}
{{- $host := dict "weight" 100 "podAffinityTerm" (dict "topologyKey" "kubernetes.io/hostname") }}
{{- $default := dict "preferredDuringSchedulingIgnoredDuringExecution" (list $host) }}
{{- $apart := $affinity.podAntiAffinity | default $default }}
{{- $spread := .root.Values.topologySpreadConstraints | default list | deepCopy }}
{{- $rules := concat $spread ($apart.requiredDuringSchedulingIgnoredDuringExecution | default list) }}
{{- range $apart.preferredDuringSchedulingIgnoredDuringExecution }}
  {{- $rules = append $rules .podAffinityTerm }}
{{- end }}
{{- range $rules }}
  {{- $_ := set . "labelSelector" (.labelSelector | default (dict "matchLabels" $.labels)) }}
{{- end }}
{{- $_ := set $affinity "podAntiAffinity" $apart }}
{{- if .isJob }}
  {{- $affinity = omit $affinity "podAntiAffinity" }}
{{- end }}
{{- dict "affinity" $affinity "topologySpreadConstraints" $spread | toYaml }}
{{- end }}

{{/* Takes `root` and `image`. As in Docker, a first component is a registry if it has a dot or a port. */}}
{{- define "raftline.image" }}
{{- $registry := .root.Values.imageRegistry | default (.root.Values.global).imageRegistry }}
{{- if and $registry (not (regexMatch "^([^/]*[.:][^/]*|localhost)/" .image)) }}
{{- trimSuffix "/" $registry }}/
{{- end }}
{{- .image }}
{{- end }}

{{- define "raftline.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "raftline.container" -}}
{{- $image := .Values.image | default (print "raftline:" (.Chart.AppVersion | default "local")) -}}
image: {{ include "raftline.image" (dict "root" . "image" $image) | quote }}
{{- with .Values.imagePullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
# Writes that add data get OOM at 80% of the memory limit. A CPU limit would delay heartbeats.
resources:
  requests: {cpu: {{ .Values.cpu }}, memory: {{ .Values.memory }}}
  limits: {memory: {{ .Values.memory }}}
{{ include "raftline.containerSecurity" . }}
{{- end }}
