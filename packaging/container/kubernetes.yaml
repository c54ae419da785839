# Three nodes. docs/operations/kubernetes.md explains how to build the image and create the Secret.
# make-manifest generates this file from config/helm. Set the image and the replicas in a copy of your own.
---
# Only the nodes need the peer port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: raftline
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: raftline}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7238}, {port: 7240}]
    - ports: [{port: 7239}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: raftline}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftline
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: raftline
---
# The hash slots of each StatefulSet. One that is not listed cannot start, so it never serves in place of the data.
apiVersion: v1
kind: ConfigMap
metadata:
  # Kept, because it describes the volumes, which outlive the release too.
  name: raftline-slots
  labels:
    app.kubernetes.io/name: raftline
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data:
  raftline: "0-16383"
---
# Gives each pod a stable name.
apiVersion: v1
kind: Service
metadata:
  name: raftline-nodes
spec:
  clusterIP: None
  # A pod becomes ready only after it has reached the others by name.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: raftline}
  ports:
    - {name: client, port: 7238}
    - {name: peer, port: 7239}
    - {name: admin, port: 7240}
---
# For clients: leads to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: raftline
spec:
  selector: {app.kubernetes.io/name: raftline}
  ports:
    - {name: client, port: 7238}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftline
  annotations:
    raftline/chart: raftline
spec:
  replicas: 3
  serviceName: raftline-nodes
  # No pod is ready before the others have started, so the default, OrderedReady, would wait for ever.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: raftline
  template:
    metadata:
      labels:
        app.kubernetes.io/name: raftline
    spec:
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
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: raftline
              topologyKey: kubernetes.io/hostname
            weight: 100
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/name: raftline
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      terminationGracePeriodSeconds: 40
      containers:
        - name: raftline
          image: "raftline:local"
          # Writes that add data get OOM at 80% of the memory limit. A CPU limit would delay heartbeats.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args: [serve]
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: DOMAIN
              value: raftline-nodes.$(NAMESPACE).svc
            # For the tools.
            - name: RAFTLINE_PASSWORD_FILE
              value: /etc/raftline/password
            # For an import from a Redis that has a password.
            - name: REDISCLI_AUTH
              valueFrom:
                secretKeyRef: {name: "raftline", key: redis-password, optional: true}
            # The initial members. The list does not grow beyond three.
            - name: RAFTLINE_CLUSTER__MEMBERS
              value: raftline-0.$(DOMAIN),raftline-1.$(DOMAIN),raftline-2.$(DOMAIN)
            - name: RAFTLINE_CLUSTER__AUTO_JOIN
              value: "true"
            - name: RAFTLINE_CLUSTER__SECRET_FILE
              value: /etc/raftline/join
            - name: RAFTLINE_AUTH__PASSWORD_FILE
              value: /etc/raftline/password
            - name: SLOTS
              valueFrom:
                configMapKeyRef: {name: raftline-slots, key: raftline}
            - name: "RAFTLINE_NODE__STOP_DELAY"
              value: "10s"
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
      volumes:
        - name: secrets
          secret: {secretName: "raftline"}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
