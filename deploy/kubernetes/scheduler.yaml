apiVersion: apps/v1
kind: Deployment
metadata:
  name: distcron-scheduler
spec:
  replicas: 3
  # An old pod is stopped only when a new one has passed its startup probe.
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app.kubernetes.io/name: distcron, app.kubernetes.io/component: scheduler}
  template:
    metadata:
      labels: {app.kubernetes.io/name: distcron, app.kubernetes.io/component: scheduler}
    spec:
      # After SIGTERM, a pod finishes its jobs beside its successor, and exits as soon as it is idle.
      # A stop waits up to 59 minutes for running jobs, or for DISTCRON["DRAIN_SECONDS"].
      # Allow at least 15 s more.
      terminationGracePeriodSeconds: 3600
      automountServiceAccountToken: false
      # Spread the nodes across machines, so that a machine failure takes down only one.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: distcron
                    app.kubernetes.io/component: scheduler
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: scheduler
          image: distcron
          args: [python, manage.py, runscheduler, --log, json]
          envFrom:
            - configMapRef: {name: distcron}
            - secretRef: {name: distcron}
          # The node's main loop touches this file every second, even during a drain, or a database
          # or Redis outage, which a restart would not fix.
          startupProbe:
            exec: {command: [sh, -c, "find /tmp/alive -mmin -1 | grep -q ."]}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            exec: {command: [sh, -c, "find /tmp/alive -mmin -1 | grep -q ."]}
            periodSeconds: 20
            # A hung node cannot drain, so it does not get the pod's hour.
            terminationGracePeriodSeconds: 45
          # Enough for an idle node of a small project (docs/performance.md). Add what your jobs need.
          # At the limit, Kubernetes 1.28 or later with cgroup v2 kills every job in the pod, so give
          # large jobs their own queue and Deployment.
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {}}]
---
# During cluster maintenance, evict one scheduler node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: distcron-scheduler
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: distcron, app.kubernetes.io/component: scheduler}
