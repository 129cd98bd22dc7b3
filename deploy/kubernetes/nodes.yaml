apiVersion: v1
kind: Namespace
metadata:
  name: quorate
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: Service
metadata: {name: quorate}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # nodes become ready only after they have found each other
  selector: {app.kubernetes.io/name: quorate}
  ports:
    - {name: redis, port: 6380}
    - {name: peer, port: 7100}
    - {name: https, port: 7180}
    - {name: postgresql, port: 5432}
    - {name: replication, port: 7280}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: quorate}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: quorate}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: quorate}
spec:
  serviceName: quorate
  replicas: 3  # changing this does not change the members
  podManagementPolicy: Parallel  # the first pod cannot become ready alone
  minReadySeconds: 15
  selector:
    matchLabels: {app.kubernetes.io/name: quorate}
  template:
    metadata:
      labels: {app.kubernetes.io/name: quorate}
    spec:
      terminationGracePeriodSeconds: 600  # a large PostgreSQL writes its pages first
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # otherwise each start walks all files of PostgreSQL
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: quorate}
      containers:
        - name: quorate
          image: quorate
          args: [serve, --log-json, --config, /etc/quorate/$(POD_NAME).toml]
          envFrom:
            - configMapRef: {name: quorate-client}  # for kubectl exec
            - secretRef: {name: quorate-backup}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: QUORATE_BACKUP_KEY, value: /etc/quorate/backup-key}
          ports:
            - {name: redis, containerPort: 6380}
            - {name: peer, containerPort: 7100}
            - {name: https, containerPort: 7180}
            - {name: postgresql, containerPort: 5432}
            - {name: replication, containerPort: 7280}
          # /live does not depend on a quorum, because a restart cannot restore one.
          startupProbe: {httpGet: {scheme: HTTPS, port: https, path: /live}, periodSeconds: 2, failureThreshold: 300}
          livenessProbe: {httpGet: {scheme: HTTPS, port: https, path: /live}, timeoutSeconds: 5, failureThreshold: 6}
          # An update or a drain stops the next pod only when this pod's copy of PostgreSQL counts again.
          readinessProbe: {httpGet: {scheme: HTTPS, port: https, path: /in-sync}, timeoutSeconds: 3, periodSeconds: 5}
          resources:  # no CPU limit: throttling causes elections
            requests: {cpu: "1", memory: 4Gi}
            limits: {memory: 4Gi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: notes, mountPath: /var/cache/quorate}
            - {name: config, mountPath: /etc/quorate, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: shared-memory, mountPath: /dev/shm}
      volumes:
        - {name: config, secret: {secretName: quorate-nodes, defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
        - {name: shared-memory, emptyDir: {medium: Memory, sizeLimit: 1Gi}}  # for parallel queries
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}  # a restore test needs room for a second copy of the data
    - metadata: {name: notes}  # keeps pods that have all lost their data from founding an empty cluster
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
