# An application with a proxy in each pod, for the nodes of kubernetes.yaml. Needs Kubernetes 1.29 or later.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: app}
  template:
    metadata:
      labels: {app.kubernetes.io/name: app}
    spec:
      # The proxy serves its remaining clients for up to 30 s, and then waits up to 5 s for the replies in flight.
      terminationGracePeriodSeconds: 40
      initContainers:
        - name: raftline-proxy
          # Makes it a sidecar, which starts before the application and stops after it.
          restartPolicy: Always
          image: raftline:local
          # Both ports accept IPv4 and IPv6.
          args: [proxy, "--listen=127.0.0.1:6379", "--admin=[::]:7240"]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: NODES
              value: raftline-nodes.$(NAMESPACE).svc
            - name: RAFTLINE_ADDR
              value: raftline-0.$(NODES),raftline-1.$(NODES),raftline-2.$(NODES)
          # There is no readiness probe, because an outage would take every pod of the application out of service.
          startupProbe:
            httpGet: {path: /healthz, port: 7240}
            periodSeconds: 1
            failureThreshold: 30
          resources:
            requests: {cpu: 50m, memory: 32Mi}
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      containers:
        - name: app
          image: your-application
          env:
            - name: REDIS_URL
              value: redis://127.0.0.1:6379
            - name: REDIS_PASSWORD
              valueFrom: {secretKeyRef: {name: raftline, key: password}}
