{{- if and (.Values.serviceAccount).create (not .Values.restore) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $account := dict "root" $ "name" (include "raftline.account" .) }}
  {{- include "raftline.metadata" (set $account "annotations" .Values.serviceAccount.annotations) | nindent 2 }}
{{- end }}
