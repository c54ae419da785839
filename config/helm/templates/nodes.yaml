{{- if not .Values.restore }}
{{- $name := include "raftline.name" . }}
{{- $shards := include "raftline.shards" . | fromYamlArray }}
{{- $isSharded := gt (len $shards) 1 }}
{{- $clusterName := include "raftline.clusterName" . }}
{{- $seeds := list }}
{{- range $shards }}
  {{- range .members }}
    {{- $seeds = append $seeds (print . ":7239") }}
  {{- end }}
{{- end }}
{{- $env := dict }}
{{- /* The clients of a single node cannot move, and the delay would keep its next pod from starting. */}}
{{- if and .Values.stopDelaySeconds (gt (int .Values.replicas) 1) }}
  {{- $_ := set $env "RAFTLINE_NODE__STOP_DELAY" (print .Values.stopDelaySeconds "s") }}
{{- end }}
{{- with .Values.redisMode }}
  {{- $_ := set $env "RAFTLINE_REDIS__MODE" . }}
{{- end }}
{{- with .Values.readMode }}
  {{- $_ := set $env "RAFTLINE_RAFT__READ_MODE" . }}
{{- end }}
{{- with .Values.delivery }}
  {{- $_ := set $env "RAFTLINE_CLUSTER__DELIVERY" . }}
{{- end }}
{{- with .Values.cacheDatabases }}
  {{- $_ := set $env "RAFTLINE_CLUSTER__CACHE_DATABASES" (join " " .) }}
{{- end }}
{{- $env = mergeOverwrite $env (.Values.env | default dict) }}
# The hash slots of each StatefulSet. One that is not listed cannot start, so it never serves in place of the data.
apiVersion: v1
kind: ConfigMap
metadata:
  # Kept, because it describes the volumes, which outlive the release too.
  {{- $map := dict "root" $ "name" (print $name "-slots") "labels" (dict "app.kubernetes.io/name" $name) }}
  {{- include "raftline.metadata" (set $map "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
immutable: true
data:
  {{- with $clusterName }}
  cluster.name: {{ quote . }}
  {{- end }}
  {{- range $shards }}
  {{ toYaml .name }}: {{ quote .slots }}
  {{- end }}
{{- range $shards }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- /* checks.yaml reads this annotation. */}}
  {{- $origin := dict "raftline/chart" (include "raftline.path" $) }}
  {{- include "raftline.metadata" (dict "root" $ "name" .name "annotations" $origin) | nindent 2 }}
spec:
  replicas: {{ $.Values.replicas }}
  serviceName: {{ $name }}-nodes
  # No pod is ready before the others have started, so the default, OrderedReady, would wait for ever.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- toYaml .labels | nindent 6 }}
  template:
    metadata:
      {{- $pod := dict "root" $ "labels" .labels }}
      {{- include "raftline.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "raftline.pod" $pod | nindent 6 }}
      {{- include "raftline.placement" $pod | nindent 6 }}
      terminationGracePeriodSeconds: {{ add 30 $.Values.stopDelaySeconds }}
      containers:
        - name: raftline
          {{- include "raftline.container" $ | nindent 10 }}
          args: [serve]
          env:
            {{- include "raftline.env" $ | nindent 12 }}
            # For an import from a Redis that has a password.
            - name: REDISCLI_AUTH
              valueFrom:
                secretKeyRef: {name: {{ quote $.Values.secret }}, key: redis-password, optional: true}
            # The initial members. The list does not grow beyond three.
            - name: RAFTLINE_CLUSTER__MEMBERS
              value: {{ join "," .members }}
            - name: RAFTLINE_CLUSTER__AUTO_JOIN
              value: "true"
            - name: RAFTLINE_CLUSTER__SECRET_FILE
              value: /etc/raftline/join
            - name: RAFTLINE_AUTH__PASSWORD_FILE
              value: /etc/raftline/password
            - name: {{ $isSharded | ternary "RAFTLINE_SHARD__SLOTS" "SLOTS" }}
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-slots, key: {{ toYaml .name }}}
            {{- if and (or $clusterName $isSharded) (not (hasKey $.Values.env "RAFTLINE_CLUSTER__NAME")) }}
            # Optional, so that the pods keep their name whether or not the installed, immutable ConfigMap has one.
            - name: RAFTLINE_CLUSTER__NAME
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-slots, key: cluster.name, optional: true}
            {{- end }}
            {{- if $isSharded }}
            - name: RAFTLINE_SHARD__SEEDS
              value: {{ join "," $seeds }}
            {{- end }}
            {{- if $.Values.tls.clientSecret }}
            - name: RAFTLINE_TLS__CLIENT
              value: '{ cert = "/tls/client/tls.crt", key = "/tls/client/tls.key" }'
            # The tools need a name that the certificate has.
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RAFTLINE_ADDR
              value: $(POD).$(DOMAIN)
            {{- end }}
            {{- if $.Values.tls.peerSecret }}
            - name: RAFTLINE_TLS__PEER
              value: '{ cert = "/tls/peer/tls.crt", key = "/tls/peer/tls.key", ca = "/tls/peer/ca.crt" }'
            {{- end }}
            {{- range $variable, $value := $env }}
            - name: {{ quote $variable }}
              {{- /* Helm reads numbers as floats, and `quote` alone would print a million as 1e+06. */}}
              value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
            {{- end }}
          ports:
            - {name: client, containerPort: 7238}
            - {name: peer, containerPort: 7239}
            - {name: admin, containerPort: 7240}
          # Does not depend on a quorum, which a restart would not bring back. Passes while the data is loading.
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftline}
            - {name: secrets, mountPath: /etc/raftline, readOnly: true}
            {{- if $.Values.tls.clientSecret }}
            - {name: client-tls, mountPath: /tls/client, readOnly: true}
            {{- end }}
            {{- if $.Values.tls.peerSecret }}
            - {name: peer-tls, mountPath: /tls/peer, readOnly: true}
            {{- end }}
      volumes:
        - name: secrets
          secret: {secretName: {{ quote $.Values.secret }}}
        {{- with $.Values.tls.clientSecret }}
        - name: client-tls
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- with $.Values.tls.peerSecret }}
        - name: peer-tls
          secret: {secretName: {{ quote . }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "raftline.claim" $.Values | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "raftline.metadata" (dict "root" $ "name" .name) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- toYaml .labels | nindent 6 }}
{{- end }}
{{- end }}
