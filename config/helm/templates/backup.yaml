{{- /* Takes `root`, `labels` and `claim`. A pod that only mounts the claim. */}}
{{- define "raftline.bindPod" -}}
metadata:
  {{- include "raftline.podMetadata" . | nindent 2 }}
spec:
  {{- include "raftline.pod" . | nindent 2 }}
  {{- include "raftline.placement" . | nindent 2 }}
  restartPolicy: OnFailure
  containers:
    - name: bind
      {{- include "raftline.container" .root | nindent 6 }}
      args: [--version]
      volumeMounts:
        - {name: backups, mountPath: /backups}
  volumes:
    - name: backups
      persistentVolumeClaim: {claimName: {{ .claim }}}
{{- end }}

{{- /* Takes `root` and `shard`. The user's container, with the chart's defaults for the fields that it lacks. */}}
{{- define "raftline.afterBackup" }}
{{- $after := deepCopy .root.Values.backup.after }}
{{- $security := (include "raftline.containerSecurity" . | fromYaml).securityContext }}
{{- range $field, $value := $after.securityContext }}
  {{- $_ := set $security $field $value }}
{{- end }}
{{- $mounts := list (dict "name" "backups" "mountPath" "/backups" "readOnly" true) }}
{{- $mounts = append $mounts (dict "name" "tmp" "mountPath" "/tmp") }}
{{- $_ := set $after "name" ($after.name | default "after") }}
{{- $_ := set $after "image" (include "raftline.image" (dict "root" .root "image" $after.image)) }}
{{- $_ := set $after "securityContext" $security }}
{{- $_ := set $after "env" (prepend ($after.env | default list) (dict "name" "SHARD" "value" .shard)) }}
{{- $_ := set $after "volumeMounts" (concat $mounts ($after.volumeMounts | default list)) }}
{{- list $after | toYaml }}
{{- end }}

{{- if and .Values.backup.schedule (not .Values.restore) }}
{{- $after := .Values.backup.after }}
{{- range include "raftline.shards" . | fromYamlArray }}
{{- $name := print .name "-backup" }}
{{- $pod := dict "root" $ "labels" (dict "app.kubernetes.io/name" $name) "isJob" true "claim" $name }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  # Without the nodes' label, by which their volumes are deleted before a restore.
  {{- $keep := dict "helm.sh/resource-policy" "keep" }}
  {{- include "raftline.metadata" (dict "root" $ "name" $name "annotations" $keep) | nindent 2 }}
spec:
  {{- $volume := dict "storage" $.Values.backup.storage "storageClass" $.Values.storageClass }}
  {{- include "raftline.claim" $volume | nindent 2 }}
{{- $claim := include "raftline.lookup" (list "v1" "PersistentVolumeClaim" $.Release.Namespace $name) | fromJson }}
{{- if ne (dig "status" "phase" "" $claim) "Bound" }}
{{- $template := include "raftline.bindPod" $pod }}
---
# With WaitForFirstConsumer, the claim is bound only when a pod uses it. `helm --wait` and Argo CD wait for that.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job's pod cannot change, so another pod needs another name.
  {{- $job := printf "%s-bind-%s" .name (sha256sum $template | trunc 8) }}
  {{- include "raftline.metadata" (dict "root" $ "name" $job) | nindent 2 }}
spec:
  template:
    {{- $template | nindent 4 }}
{{- end }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "raftline.metadata" (dict "root" $ "name" $name) | nindent 2 }}
spec:
  schedule: {{ quote $.Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A pod that cannot start would otherwise block all later backups.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          {{- include "raftline.podMetadata" $pod | nindent 10 }}
        spec:
          {{- include "raftline.pod" $pod | nindent 10 }}
          {{- include "raftline.placement" $pod | nindent 10 }}
          {{- if $after }}
          # Retries only the container that failed. A new pod would take another backup, which displaces an older one.
          restartPolicy: OnFailure
          containers:
            {{- include "raftline.afterBackup" (dict "root" $ "shard" .name) | nindent 12 }}
          initContainers:
          {{- else }}
          restartPolicy: Never
          containers:
          {{- end }}
            - name: backup
              {{- include "raftline.container" $ | nindent 14 }}
              args: [backup, --dir, /backups, --keep, {{ quote $.Values.backup.keep }}]
              env:
                {{- include "raftline.env" $ | nindent 16 }}
                # Each shard has a job of its own. Unlike --slots, this also works with the image of a rollback.
                - name: RAFTLINE_BACKUP_SLOTS
                  value: {{ quote .slots }}
                - name: RAFTLINE_ADDR
                  value: {{ join "," .members }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: secrets, mountPath: /etc/raftline, readOnly: true}
                {{- if $.Values.tls.clientSecret }}
                - {name: client-tls, mountPath: /tls/client, readOnly: true}
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: {{ $name }}}
            - name: secrets
              secret: {secretName: {{ quote $.Values.secret }}, items: [{key: password, path: password}]}
            {{- with $.Values.tls.clientSecret }}
            - name: client-tls
              secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
            {{- end }}
            {{- if $after }}
            - {name: tmp, emptyDir: {}}
            {{- with $.Values.backup.volumes }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            {{- end }}
{{- end }}
{{- end }}
