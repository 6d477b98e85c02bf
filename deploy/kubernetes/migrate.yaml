# Until migrations finish, nodes exit with status 6 and web servers are not ready. A Job is
# immutable, so this one deletes itself five minutes after it ends. To apply a new image or a change
# to config.env or secret.env sooner, first run:
#
#   kubectl -n distcron delete job distcron-migrate --ignore-not-found
apiVersion: batch/v1
kind: Job
metadata:
  name: distcron-migrate
spec:
  backoffLimit: 10
  ttlSecondsAfterFinished: 300
  template:
    metadata:
      labels: {app.kubernetes.io/name: distcron, app.kubernetes.io/component: migrate}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: migrate
          image: distcron
          args: [python, manage.py, migrate, --noinput]
          envFrom:
            - configMapRef: {name: distcron}
            - secretRef: {name: distcron}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {}}]
