{{- /*
The pods that restore do not mount the claim with the scheduled backups. It attaches to one machine in one zone, so all
new volumes would be created there. Another pod mounts it, and the file passes through kubectl.
*/}}
{{- if .Values.restore }}
{{- $task := kindIs "bool" .Values.restore | ternary "restore" "fetch" }}
{{- range $shard := include "raftline.shards" . | fromYamlArray }}
{{- $labels := dict "app.kubernetes.io/name" (print (include "raftline.name" $) "-" $task) "restores" $shard.name }}
{{- $pod := dict "root" $ "labels" $labels }}
{{- if ($.Values.serviceAccount).create }}
{{- $_ := set $pod "account" (print $task "-" $shard.name) }}
---
# The release's own account may not exist yet, and Helm would not adopt it.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $account := dict "root" $ "name" $pod.account "labels" $labels }}
  {{- include "raftline.metadata" (set $account "annotations" $.Values.serviceAccount.annotations) | nindent 2 }}
{{- end }}
{{- if eq $task "fetch" }}
---
apiVersion: v1
kind: Pod
metadata:
  name: fetch-{{ $shard.name }}
  {{- include "raftline.podMetadata" $pod | nindent 2 }}
spec:
  {{- include "raftline.pod" $pod | nindent 2 }}
  {{- include "raftline.placement" (set $pod "isJob" true) | nindent 2 }}
  restartPolicy: Never
  # As process 1, sleep ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  containers:
    - name: fetch
      image: {{ include "raftline.image" (dict "root" $ "image" $.Values.backup.fetchImage) | quote }}
      # A forgotten pod must release the claim, or no backup could run on another machine.
      command: [sleep]
      args: ["21600"]
      resources:
        requests: {cpu: 100m, memory: 64Mi}
        limits: {memory: 64Mi}
      {{- include "raftline.containerSecurity" $ | nindent 6 }}
      volumeMounts:
        - {name: backups, mountPath: /backups, readOnly: true}
  volumes:
    - name: backups
      persistentVolumeClaim: {claimName: {{ $shard.name }}-backup}
{{- else }}
{{- range $ordinal := until (len $shard.members) }}
---
# The StatefulSet finds this claim by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- $claim := dict "root" $ "name" (printf "data-%s-%d" $shard.name $ordinal) }}
  {{- $_ := set $claim "labels" (merge (dict "restores" $shard.name) $shard.labels) }}
  {{- include "raftline.metadata" (set $claim "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
spec:
  {{- include "raftline.claim" $.Values | nindent 2 }}
---
# Waits for a backup from `kubectl attach -i`.
apiVersion: v1
kind: Pod
metadata:
  name: restore-{{ $shard.name }}-{{ $ordinal }}
  {{- include "raftline.podMetadata" $pod | nindent 2 }}
spec:
  {{- include "raftline.pod" $pod | nindent 2 }}
  # These pods decide where the volumes are, and so where the nodes will run.
  {{- include "raftline.placement" $pod | nindent 2 }}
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
      persistentVolumeClaim: {claimName: {{ $claim.name }}}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
