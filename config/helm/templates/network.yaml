{{- if not .Values.restore }}
{{- $name := include "raftline.name" . }}
# Gives each pod a stable name.
apiVersion: v1
kind: Service
metadata:
  {{- include "raftline.metadata" (dict "root" $ "name" (print $name "-nodes")) | nindent 2 }}
spec:
  clusterIP: None
  # A pod becomes ready only after it has reached the others by name.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: {{ toYaml $name }}}
  ports:
    - {name: client, port: 7238}
    - {name: peer, port: 7239}
    - {name: admin, port: 7240}
---
# For clients: leads to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- $annotations := (.Values.service).annotations }}
  {{- include "raftline.metadata" (dict "root" $ "name" $name "annotations" $annotations) | nindent 2 }}
spec:
  {{- with (.Values.service).trafficDistribution }}
  trafficDistribution: {{ . }}
  {{- end }}
  selector: {app.kubernetes.io/name: {{ toYaml $name }}}
  ports:
    - {name: client, port: 7238}
---
# Only the nodes need the peer port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "raftline.metadata" (dict "root" $ "name" $name) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: {{ toYaml $name }}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7238}, {port: 7240}]
    - ports: [{port: 7239}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: {{ toYaml $name }}}
{{- end }}
