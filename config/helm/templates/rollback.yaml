{{- /*
Rejects a rollback to fewer replicas. A rollback renders no template, but it runs the hooks of the revision that it
returns to. A revision with N replicas has an immutable ConfigMap for each smaller number. Its hook writes other data to
the ConfigMap for N, which fails exactly if the release has grown since. This needs no pod, image or quorum.

Output that Helm does not install itself has no rollbacks, and `kubectl apply` would take the hook for a plain object.
*/}}
{{- if and (include "raftline.isConnected" .) (not .Values.restore) }}
{{- $name := include "raftline.name" . }}
{{- $replicas := int .Values.replicas }}
{{- range $count := untilStep 1 (int (add1 $replicas)) 1 }}
{{- $isHook := eq $count $replicas }}
{{- $map := dict "root" $ "name" (printf "%s-has-more-replicas-than-%d" $name $count) }}
{{- $_ := set $map "labels" (dict "app.kubernetes.io/name" $name) }}
{{- if $isHook }}
  {{- /* The default policy would delete the ConfigMap that the hook must conflict with. */}}
  {{- $_ := set $map "annotations" (dict "helm.sh/hook" "pre-rollback" "helm.sh/hook-delete-policy" "hook-succeeded") }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "raftline.metadata" $map | nindent 2 }}
immutable: true
data:
  rollback: {{ $isHook | ternary "allowed" "rejected" }}
{{- end }}
{{- end }}
