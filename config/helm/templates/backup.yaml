{{- if and .Values.backup.schedule (not .Values.restore) }}
{{- range include "raftline.shards" . | fromYamlArray }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  # Without the nodes' label, by which their volumes are deleted before a restore.
  name: {{ .name }}-backup
  annotations: {helm.sh/resource-policy: keep}
spec:
  {{- $volume := dict "storage" $.Values.backup.storage "storageClass" $.Values.storageClass }}
  {{- include "raftline.claim" $volume | nindent 2 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .name }}-backup
spec:
  schedule: {{ quote $.Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A pod that cannot start would otherwise block all later backups.
      activeDeadlineSeconds: 21600
      template:
        spec:
          {{- include "raftline.pod" $ | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "raftline.container" $ | nindent 14 }}
              args: [backup, --dir, /backups, --keep, {{ quote $.Values.backup.keep }}]
              env:
                {{- include "raftline.env" $ | nindent 16 }}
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
              persistentVolumeClaim: {claimName: {{ .name }}-backup}
            - name: secrets
              secret: {secretName: {{ quote $.Values.secret }}, items: [{key: password, path: password}]}
            {{- with $.Values.tls.clientSecret }}
            - name: client-tls
              secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
            {{- end }}
{{- end }}
{{- end }}
