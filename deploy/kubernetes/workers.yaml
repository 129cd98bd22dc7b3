# Scales your workers of the queue `mail` with its depth.
# Needs KEDA, and a Prometheus that scrapes the nodes with the secret quorate-monitor.
apiVersion: apps/v1
kind: Deployment
metadata: {name: mail-worker}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: mail-worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mail-worker, quorate-client: "true"}
    spec:
      terminationGracePeriodSeconds: 60  # longer than the grace of worker.stop()
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker
          image: example.invalid/mail-worker:1  # your program; it passes these variables to quorate.connect
          # The secret has the user and the password that `quorate security login` has printed.
          envFrom: [{configMapRef: {name: quorate-client}}, {secretRef: {name: mail-login}}]
          resources:
            requests: {cpu: 250m, memory: 256Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: login, mountPath: /etc/quorate, readOnly: true}, {name: tmp, mountPath: /tmp}]
      volumes:
        - {name: login, secret: {secretName: quorate-client, defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: mail-worker}
spec:
  scaleTargetRef: {name: mail-worker}
  minReplicaCount: 1
  maxReplicaCount: 20
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        # Every node reports the same queue. Running jobs count too, so that busy workers are not removed.
        query: sum(max by (state) (quorate_queue_jobs{queue="mail",state=~"ready|running"}))
        threshold: "20"  # jobs per pod
        ignoreNullValues: "false"  # missing metrics must not look like an empty queue
