{{- if .Values.restore }}
{{- range $shard := include "raftline.shards" . | fromYamlArray }}
{{- $labels := printf "{app.kubernetes.io/name: %s-restore, restores: %s}" $.Release.Name $shard.name }}
{{- range $ordinal := until (len $shard.members) }}
---
# The StatefulSet finds this claim by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $shard.name }}-{{ $ordinal }}
  labels: {{ dict "restores" $shard.name | merge (fromYaml $shard.labels) | toJson }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  {{- include "raftline.claim" $.Values | nindent 2 }}
---
# Waits for a backup from `kubectl attach -i`.
apiVersion: v1
kind: Pod
metadata:
  name: restore-{{ $shard.name }}-{{ $ordinal }}
  labels: {{ $labels }}
spec:
  {{- include "raftline.pod" $ | nindent 2 }}
  {{- include "raftline.affinity" $labels | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: restore
      {{- include "raftline.container" $ | nindent 6 }}
      args:
        - restore
        - "-"
        - --data-dir=/var/lib/raftline
        {{- if gt (int $.Values.shards) 1 }}
        - --slots={{ $shard.slots }}
        {{- end }}
      stdin: true
      stdinOnce: true
      volumeMounts:
        - {name: data, mountPath: /var/lib/raftline}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-{{ $shard.name }}-{{ $ordinal }}}
{{- end }}
{{- end }}
{{- end }}
